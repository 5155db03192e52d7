// Writes and reads with kafkajs.
import kafkajs from "kafkajs";
import { PARTITIONS, tell } from "./scenario.js";

await tell(async (story) => {
  const { topic, group: groupId } = story;
  // With its own five tries it gives up before a new leader is known.
  const retry = { retries: 30, maxRetryTime: 2000 };
  const kafka = new kafkajs.Kafka({ brokers: story.brokers, logLevel: kafkajs.logLevel.NOTHING, retry });
  const admin = kafka.admin();
  const producer = kafka.producer({ idempotent: true, maxInFlightRequests: 1 });
  const plain = kafka.producer();
  const consumer = kafka.consumer({ groupId });
  await Promise.all([admin.connect(), producer.connect(), plain.connect(), consumer.connect()]);
  await plain.send({ topic: `${topic}-plain`, messages: [{ value: "as the client comes" }] });
  await plain.disconnect();
  await admin.createTopics({ topics: [{ topic, numPartitions: PARTITIONS }] });
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({
    autoCommit: false,
    eachMessage: async ({ partition, message }) =>
      story.saw(partition, Number(message.offset), message.key?.toString(), message.value?.toString()),
  });
  await story.play(
    (messages) => producer.send({ topic, messages, compression: kafkajs.CompressionTypes.GZIP }),
    (offsets) =>
      consumer.commitOffsets([...offsets].map(([partition, offset]) => ({ topic, partition, offset: String(offset) }))),
  );
  const [stored] = await admin.fetchOffsets({ groupId, topics: [topic] });
  story.finish((stored?.partitions ?? []).map(({ partition, offset }) => [partition, Math.max(Number(offset), 0)]));
  await Promise.all([consumer.disconnect(), producer.disconnect(), admin.disconnect()]);
});
