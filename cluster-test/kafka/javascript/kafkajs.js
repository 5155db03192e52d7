// Runs the produce and consume scenario with kafkajs.
import kafkajs from "kafkajs";
import { PARTITIONS, runMain } from "./scenario.js";

await runMain(async (scenario) => {
  const { topic, group: groupId } = scenario;
  // With its default of five retries, the client gives up before a new leader is elected.
  const retry = { retries: 30, maxRetryTime: 2000 };
  const kafka = new kafkajs.Kafka({ brokers: scenario.brokers, logLevel: kafkajs.logLevel.NOTHING, retry });
  const admin = kafka.admin();
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1 });
  const defaultProducer = kafka.producer();
  const consumer = kafka.consumer({ groupId });
  await Promise.all([admin.connect(), producer.connect(), defaultProducer.connect(), consumer.connect()]);
  await defaultProducer.send({ topic: `${topic}-plain`, messages: [{ value: "default settings" }] });
  await defaultProducer.disconnect();
  await admin.createTopics({ topics: [{ topic, numPartitions: PARTITIONS }] });
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({
    autoCommit: false,
    eachMessage: async ({ partition, message }) =>
      scenario.onRecord(partition, Number(message.offset), message.key?.toString(), message.value?.toString()),
  });
  await scenario.run(
    (messages) => produce(producer, topic, messages),
    (offsets) => commit(scenario, consumer, offsets),
  );
  const [committed] = await admin.fetchOffsets({ groupId, topics: [topic] });
  scenario.verifyOffsets(
    (committed?.partitions ?? []).map(({ partition, offset }) => [partition, Math.max(Number(offset), 0)]),
  );
  await Promise.all([consumer.disconnect(), producer.disconnect(), admin.disconnect()]);
});

/**
 * Sends the records until every partition has acknowledged its own. If a partition moves to a broker that has already
 * responded for other partitions of the call, the client omits it from its retry and from the result. It does the same
 * with Apache Kafka.
 * @param {import("kafkajs").Producer} producer
 * @param {string} topic
 * @param {{ key: string, value: string }[]} records
 */
async function produce(producer, topic, records) {
  let messages = records.map((record) => ({ ...record, partition: Number(record.key.split("-")[1]) % PARTITIONS }));
  while (messages.length > 0) {
    const results = await producer.send({ topic, messages, compression: kafkajs.CompressionTypes.GZIP });
    messages = messages.filter(({ partition }) => !results.some((result) => result.partition === partition));
  }
}

/**
 * Commits until the client succeeds. It sends commits to a dead coordinator until it restarts its consumer, and
 * leaves that error to the application.
 * @param {import("./scenario.js").Scenario} scenario
 * @param {import("kafkajs").Consumer} consumer
 * @param {Map<number, number>} offsets
 */
async function commit(scenario, consumer, offsets) {
  const { topic } = scenario;
  const commits = [...offsets].map(([partition, offset]) => ({ topic, partition, offset: String(offset) }));
  for (;;) {
    try {
      return await consumer.commitOffsets(commits);
    } catch (error) {
      if (!(error instanceof kafkajs.KafkaJSNumberOfRetriesExceeded)) throw error;
      scenario.throwUnlessRetriable(error);
    }
  }
}
