// Runs the produce and consume scenario with @platformatic/kafka.
import { setTimeout as sleep } from "node:timers/promises";
import { Admin, Consumer, Producer, stringDeserializers, stringSerializers } from "@platformatic/kafka";
import { PARTITIONS, runMain } from "./scenario.js";

await runMain(async (scenario) => {
  const { topic, group: groupId } = scenario;
  const baseConfig = { clientId: "altair-test", bootstrapBrokers: scenario.brokers, retryDelay: 250 };
  const admin = new Admin(baseConfig);
  await admin.createTopics({ topics: [topic], partitions: PARTITIONS, replicas: -1 });
  const defaultProducer = new Producer({ ...baseConfig, serializers: stringSerializers, autocreateTopics: true });
  await defaultProducer.send({ messages: [{ topic: `${topic}-plain`, value: "default settings" }] });
  await defaultProducer.close();
  const producer = new Producer({
    ...baseConfig,
    serializers: stringSerializers,
    idempotent: true,
    compression: "lz4",
  });
  const consumer = new Consumer({ ...baseConfig, groupId, deserializers: stringDeserializers });
  const consuming = consume(scenario, consumer).catch((error) => scenario.fail(error));
  await scenario.run(
    (records) => produce(scenario, producer, records),
    (offsets) =>
      consumer.commit({
        offsets: [...offsets].map(([partition, offset]) => ({
          topic,
          partition,
          offset: BigInt(offset),
          leaderEpoch: -1,
        })),
      }),
  );
  const partitions = Array.from({ length: PARTITIONS }, (_, partition) => partition);
  const committed = await consumer.listCommittedOffsets({ topics: [{ topic, partitions }] });
  scenario.verifyOffsets(
    (committed.get(topic) ?? []).map((offset, partition) => [partition, Math.max(Number(offset), 0)]),
  );
  await consumer.close(true);
  await Promise.all([consuming, producer.close(), admin.close()]);
});

/**
 * Retries until the records are acknowledged; they keep their sequence numbers. The client keeps sending to a
 * dead leader until its metadata is cleared, and may wait forever for a response.
 * @param {import("./scenario.js").Scenario} scenario
 * @param {Producer<string, string, string, string>} producer
 * @param {{ key: string, value: string }[]} records
 */
async function produce(scenario, producer, records) {
  const messages = records.map((record) => ({ topic: scenario.topic, ...record }));
  for (;;) {
    try {
      await Promise.race([producer.send({ messages }), responseTimeout()]);
      return;
    } catch (error) {
      scenario.throwUnlessRetriable(error);
      producer.clearMetadata();
    }
  }
}

async function responseTimeout() {
  await sleep(10_000, undefined, { ref: false });
  throw new Error("no response within 10 seconds");
}

/**
 * Consumes until the consumer is closed. A stream ends when a leader dies, and the next stream resumes from
 * the committed offsets.
 * @param {import("./scenario.js").Scenario} scenario
 * @param {Consumer<string, string, string, string>} consumer
 */
async function consume(scenario, consumer) {
  while (!consumer.closed) {
    try {
      const stream = await consumer.consume({
        topics: [scenario.topic],
        autocommit: false,
        mode: "committed",
        fallbackMode: "earliest",
      });
      for await (const { partition, offset, key, value } of stream)
        scenario.onRecord(partition, Number(offset), key, value);
    } catch (error) {
      scenario.throwUnlessRetriable(error);
      consumer.clearMetadata();
    }
  }
}
