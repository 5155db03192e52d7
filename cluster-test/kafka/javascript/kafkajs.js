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
    (messages) => producer.send({ topic, messages, compression: kafkajs.CompressionTypes.GZIP }),
    (offsets) =>
      consumer.commitOffsets([...offsets].map(([partition, offset]) => ({ topic, partition, offset: String(offset) }))),
  );
  const [committed] = await admin.fetchOffsets({ groupId, topics: [topic] });
  scenario.verifyOffsets(
    (committed?.partitions ?? []).map(({ partition, offset }) => [partition, Math.max(Number(offset), 0)]),
  );
  await Promise.all([consumer.disconnect(), producer.disconnect(), admin.disconnect()]);
});
