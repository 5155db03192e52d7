// Writes and reads with @platformatic/kafka.
import { setTimeout as sleep } from "node:timers/promises";
import { Admin, Consumer, Producer, stringDeserializers, stringSerializers } from "@platformatic/kafka";
import { PARTITIONS, tell } from "./scenario.js";

await tell(async (story) => {
  const { topic, group: groupId } = story;
  const client = { clientId: "altair-test", bootstrapBrokers: story.brokers, retryDelay: 250 };
  const admin = new Admin(client);
  await admin.createTopics({ topics: [topic], partitions: PARTITIONS, replicas: -1 });
  const plain = new Producer({ ...client, serializers: stringSerializers, autocreateTopics: true });
  await plain.send({ messages: [{ topic: `${topic}-plain`, value: "as the client comes" }] });
  await plain.close();
  const producer = new Producer({ ...client, serializers: stringSerializers, idempotent: true, compression: "lz4" });
  const consumer = new Consumer({ ...client, groupId, deserializers: stringDeserializers });
  const reading = read(story, consumer).catch((error) => story.fail(error));
  await story.play(
    (records) => write(story, producer, records),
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
  const stored = await consumer.listCommittedOffsets({ topics: [{ topic, partitions }] });
  story.finish((stored.get(topic) ?? []).map((offset, partition) => [partition, Math.max(Number(offset), 0)]));
  await consumer.close(true);
  await Promise.all([reading, producer.close(), admin.close()]);
});

/** Sends records until the brokers have them; they keep their sequence numbers. The client goes on asking a dead leader until it is told to forget
 * who leads, and may wait for its answer for ever.
 * @param {import("./scenario.js").Story} story
 * @param {Producer<string, string, string, string>} producer
 * @param {{ key: string, value: string }[]} records
 */
async function write(story, producer, records) {
  const messages = records.map((record) => ({ topic: story.topic, ...record }));
  for (;;) {
    try {
      await Promise.race([producer.send({ messages }), silence()]);
      return;
    } catch (error) {
      story.forgive(error);
      producer.clearMetadata();
    }
  }
}

async function silence() {
  await sleep(10_000, undefined, { ref: false });
  throw new Error("no answer for ten seconds");
}

/** Reads until the consumer is closed. A stream ends when a leader dies; the next one goes on after what is committed.
 * @param {import("./scenario.js").Story} story
 * @param {Consumer<string, string, string, string>} consumer
 */
async function read(story, consumer) {
  while (!consumer.closed) {
    try {
      const stream = await consumer.consume({
        topics: [story.topic],
        autocommit: false,
        mode: "committed",
        fallbackMode: "earliest",
      });
      for await (const { partition, offset, key, value } of stream) story.saw(partition, Number(offset), key, value);
    } catch (error) {
      story.forgive(error);
      consumer.clearMetadata();
    }
  }
}
