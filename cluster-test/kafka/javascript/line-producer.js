// The KafkaJS and Platformatic producers that deduplication.py drives. Their retries have new timestamps.
import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import kafkajs from "kafkajs";

/** @typedef {(topic: string, message: { value: string, key?: string }) => Promise<unknown>} SendRecord */

const [client, bootstrap = "", codec] = process.argv.slice(2);
const brokers = bootstrap.split(",");

/** @returns {Promise<SendRecord>} */
async function connectKafkaJs() {
  const compression = codec === "gzip" ? kafkajs.CompressionTypes.GZIP : kafkajs.CompressionTypes.None;
  const kafka = new kafkajs.Kafka({ brokers, logLevel: kafkajs.logLevel.NOTHING });
  const producer = kafka.producer({ idempotent: true, allowAutoTopicCreation: false });
  await producer.connect();
  return async (topic, message) => (await producer.send({ topic, messages: [message], compression }))[0]?.baseOffset;
}

/**
 * Each line is one transaction, which sends the characters of its value concurrently.
 * @returns {Promise<SendRecord>}
 */
async function connectTransactionalKafkaJs() {
  const kafka = new kafkajs.Kafka({ brokers, logLevel: kafkajs.logLevel.NOTHING });
  const producer = kafka.producer({ idempotent: true, transactionalId: randomUUID() });
  await producer.connect();
  return async (topic, message) => {
    const transaction = await producer.transaction();
    const sends = [...message.value].map((value) => transaction.send({ topic, messages: [{ value }] }));
    const hasFailed = (await Promise.allSettled(sends)).some(({ status }) => status === "rejected");
    await (hasFailed ? transaction.abort() : transaction.commit());
    return hasFailed ? "aborted" : "committed";
  };
}

/** @returns {Promise<SendRecord>} */
async function connectPlatformatic() {
  const { Producer, stringSerializers: serializers } = await import("@platformatic/kafka");
  const producer = new Producer({ clientId: "lines", bootstrapBrokers: brokers, serializers, idempotent: true });
  // The client keeps sending to a dead leader until its metadata is cleared, and can wait forever for a response.
  return async (topic, message) => {
    const timeout = sleep(5000).then(() => Promise.reject(new Error("no response")));
    try {
      return (await Promise.race([producer.send({ messages: [{ topic, ...message }] }), timeout])).offsets?.[0]?.offset;
    } catch (error) {
      producer.clearMetadata();
      throw error;
    }
  };
}

const connect = client === "kafkajs" ? connectKafkaJs : connectTransactionalKafkaJs;
const send = await (client === "platformatic" ? connectPlatformatic() : connect());
for await (const line of createInterface({ input: process.stdin })) {
  const [topic = "", value = "", key] = line.split(" ");
  const reported = send(topic, key ? { value, key } : { value })
    .catch((error) => `${value} ${error.type ?? error.message}`)
    .then((result) => process.stdout.write(`${result}\n`));
  if (!process.env.CONCURRENT) await reported;
}
process.exit();
