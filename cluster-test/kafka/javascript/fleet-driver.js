// Runs the fleet's clients of KafkaJS or of the JavaScript SDK. cluster-test/fleet/driver.py describes the protocol.
// Usage: node fleet-driver.js kafkajs|js-sdk
import { Console } from "node:console";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import kafkajs from "kafkajs";
import { Altair } from "../../../clients/javascript/src/index.js";

/** @typedef {{ send?: (partition: number, value: string) => Promise<unknown>, stop?: () => unknown }} Client */
/** @typedef {(name: string, role: string, topic: string, addresses: string[]) => Client} StartClient */

// The libraries log to the console, and stdout is reserved for events.
globalThis.console = new Console(process.stderr);

// Node reads the certificate authority from NODE_EXTRA_CA_CERTS.
const { FLEET_USER: user, FLEET_PASSWORD: password = "" } = process.env;

/** @param {string} event @param {string} name @param {unknown} detail */
function report(event, name, detail) {
  process.stdout.write(`${event} ${name} ${detail}\n`);
}

/** @param {string} name @param {any} error */
function reportError(name, error) {
  console.error(new Date().toISOString(), name, String(error));
  report("error", name, error.type || error.code || error.name);
}

/**
 * KafkaJS leaves it to the application to repeat a failed start.
 * @param {string} name @param {() => Promise<void>} action
 */
async function retry(name, action) {
  for (;;) {
    try {
      return await action();
    } catch (error) {
      reportError(name, error);
      await sleep(1000);
    }
  }
}

/** @type {StartClient} */
function startKafkaJs(name, role, topic, brokers) {
  // On a loaded machine, a TLS handshake can exceed the default timeout of one second.
  const tls = { ssl: true, connectionTimeout: 10_000 };
  const kafka = new kafkajs.Kafka(
    user ? { brokers, ...tls, sasl: { mechanism: "plain", username: user, password } } : { brokers },
  );
  if (role === "producer") {
    const producer = kafka.producer();
    const connected = retry(name, () => producer.connect());
    return {
      send: (partition, value) => connected.then(() => producer.send({ topic, messages: [{ partition, value }] })),
      stop: () => producer.disconnect(),
    };
  }
  const consumer = kafka.consumer({ groupId: name });
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    reportError(name, payload.error);
    if (!payload.restart) report("error", name, "fatal");
  });
  retry(name, async () => {
    await consumer.connect();
    await consumer.subscribe({ topics: [topic], fromBeginning: true });
    await consumer.run({ eachMessage: async ({ message }) => report("done", name, message.value) });
  });
  return { stop: () => consumer.disconnect() };
}

/** @type {StartClient} */
function startSdk(name, role, topic, addresses) {
  const altair = new Altair(addresses, user ? { user, password } : {});
  const onError = (/** @type {unknown} */ error) => reportError(name, error);
  const handle = (/** @type {{ value: unknown }} */ message) => report("done", name, message.value);
  if (role === "producer") return { send: (partition, value) => altair.produce({ topic, partition, value }) };
  if (role === "worker") {
    const controller = new AbortController();
    altair.work({ queue: name, signal: controller.signal, onError }, handle).catch(onError);
    return { stop: () => controller.abort() };
  }
  const subscription = altair.subscribe({ topics: [topic], group: name });
  subscription.on("message", handle);
  subscription.on("error", onError);
  subscription.on("disconnect", () => report("error", name, "disconnect"));
  return { stop: () => subscription.close() };
}

const start = process.argv[2] === "kafkajs" ? startKafkaJs : startSdk;
/** @type {Map<string, Client>} */
const clients = new Map();
const input = createInterface({ input: process.stdin });
input.on("close", () => process.exit());
input.on("line", async (line) => {
  const [command, name = "", ...fields] = line.split(" ");
  try {
    if (command === "start") {
      const [role = "", topic = "", addresses = ""] = fields;
      clients.set(name, start(name, role, topic, addresses.split(",")));
    } else if (command === "send") {
      const [partition, value = ""] = fields;
      await clients.get(name)?.send?.(Number(partition), value);
      report("done", name, value);
    } else {
      await clients.get(name)?.stop?.();
      clients.delete(name);
    }
  } catch (error) {
    reportError(name, error);
    if (command === "send") report("failed", name, fields[1]);
  }
});
