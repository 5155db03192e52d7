// Runs both example services against a real broker: writer.js produces messages, and reader.js forwards them.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";

import { freePorts, startBroker } from "../../real-broker.js";
import { Altair } from "../src/index.js";
import { NodeSocket } from "../src/node-socket.js";

const options = { timeout: 120_000 };
/** @type {import("../../real-broker.js").RealBroker} */
let broker;
/** @type {import("node:child_process").ChildProcess[]} */
const services = [];

before(async () => {
  broker = await startBroker();
}, options);

after(async () => {
  for (const service of services) service.kill();
  await broker?.stop();
}, options);

/**
 * Starts an example service, waits for its first output, and returns its address.
 * @param {string} name
 * @param {string[]} args
 */
async function startExample(name, ...args) {
  const [port] = await freePorts(1);
  const file = fileURLToPath(new URL(`../examples/${name}`, import.meta.url));
  const env = { ...process.env, PORT: String(port), ALTAIR_HTTP: broker.address };
  const service = spawn(process.execPath, [file, ...args], { env, stdio: ["ignore", "pipe", "inherit"] });
  services.push(service);
  await new Promise((resolve, reject) => {
    service.stdout.once("data", resolve);
    service.once("exit", () => reject(new Error(`${name} exited during startup`)));
  });
  return `localhost:${port}`;
}

test("the reader example forwards the messages that are posted to the writer example", options, async () => {
  await new Altair(broker.address).request("POST", "/topics", { name: "orders", partitions: 1 });
  const writer = await startExample("writer.js");
  const reader = await startExample("reader.js", "orders");
  /** @type {string[]} */
  const received = [];
  await new Promise((resolve) => listen(reader, received, resolve));
  const post = async (/** @type {unknown} */ body) => {
    const response = await fetch(`http://${writer}/orders`, { method: "POST", body: JSON.stringify(body) });
    return { status: response.status, body: await response.json() };
  };
  assert.equal((await post({ key: "7", value: { cakes: 1 } })).status, 200);
  assert.equal((await post([{ value: "two coffees" }])).body.written, 1);
  while (received.length < 2) await new Promise((resolve) => setTimeout(resolve, 20));
  assert.deepEqual(
    received.map((text) => JSON.parse(text).value),
    ['{"cakes":1}', "two coffees"],
  );
  const recentMessages = await (await fetch(`http://${reader}`)).json();
  assert.deepEqual(
    recentMessages.map((/** @type {{ offset: number }} */ message) => message.offset),
    [0, 1],
  );
  const unknownTopic = await fetch(`http://${writer}/nothing`, { method: "POST", body: '{"value":"x"}' });
  assert.deepEqual([unknownTopic.status, (await unknownTopic.json()).code], [404, "ALT-2001"]);
});

/** @param {string} address @param {string[]} received @param {(value?: unknown) => void} onOpen */
function listen(address, received, onOpen) {
  const socketOptions = { heartbeatInterval: 60_000, sessionTimeout: 60_000 };
  const socket = new NodeSocket(
    `ws://${address}`,
    { onOpen, onMessage: (text) => received.push(text), onClose: () => {} },
    socketOptions,
  );
  after(() => socket.close());
}
