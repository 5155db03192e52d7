// The KafkaJS producer that deduplication.py drives. Its retries have new timestamps.
import { createInterface } from "node:readline";
import kafkajs from "kafkajs";

const [bootstrap = "", codec] = process.argv.slice(2);
const compression = codec === "gzip" ? kafkajs.CompressionTypes.GZIP : kafkajs.CompressionTypes.None;
const kafka = new kafkajs.Kafka({ brokers: [bootstrap], logLevel: kafkajs.logLevel.NOTHING });
const producer = kafka.producer({ idempotent: true, allowAutoTopicCreation: false });
await producer.connect();
for await (const line of createInterface({ input: process.stdin })) {
  const [topic = "", value = ""] = line.split(" ");
  const result = await producer.send({ topic, messages: [{ value }], compression }).then(
    ([record]) => record?.baseOffset,
    (error) => error.type ?? error.message,
  );
  process.stdout.write(`${result}\n`);
}
await producer.disconnect();
