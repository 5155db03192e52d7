// The KafkaJS consumer that received_records.py and subscription_forms.py drive.
// With the policy `rewind`, it only resets its group.
import { text } from "node:stream/consumers";
import kafkajs from "kafkajs";

const [bootstrap = "", groupId = "", reset, ...topics] = process.argv.slice(2);
const kafka = new kafkajs.Kafka({ brokers: bootstrap.split(","), logLevel: kafkajs.logLevel.NOTHING });
if (reset === "rewind") {
  const admin = kafka.admin();
  await admin.connect();
  for (const topic of topics) {
    await admin.resetOffsets({ groupId, topic, earliest: true });
  }
  await admin.fetchOffsets({ groupId, topics, resolveOffsets: true });
} else {
  const consumer = kafka.consumer({ groupId, allowAutoTopicCreation: false, maxWaitTimeInMs: 200 });
  await consumer.connect();
  const namesAndPatterns = topics.map((topic) => (topic.startsWith("^") ? new RegExp(topic) : topic));
  await consumer.subscribe({ topics: namesAndPatterns, fromBeginning: reset === "earliest" });
  await consumer.run({
    eachMessage: async ({ message }) => {
      process.stdout.write(`${message.value}\n`);
    },
  });
  await text(process.stdin);
  await consumer.disconnect();
}
process.exit();
