import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";

import { Altair, AltairError } from "../src/index.js";
import { Broker } from "./fake-broker.js";

/** @type {Broker} */
let broker;
let address = "";
/** @type {Altair} */
let altair;
/** What must end for the test to end. @type {{ close: () => void }[]} */
let open = [];

beforeEach(async () => {
  broker = new Broker();
  address = await broker.start();
  altair = new Altair(address);
  open = [];
});

afterEach(() => {
  for (const one of open) one.close();
  broker.stop();
});

/** @param {import("../src/subscription.js").SubscribeOptions} options */
function subscribe(options) {
  const subscription = altair.subscribe(options);
  open.push(subscription);
  return subscription;
}

/** @param {AsyncIterable<import("../src/index.js").Message>} from @param {number} count */
async function take(from, count) {
  const found = [];
  for await (const message of from) {
    found.push(message);
    if (found.length === count) return found;
  }
  return found;
}

/** Waits for a condition that a broker or a client brings about. @param {() => boolean} holds */
async function until(holds) {
  while (!holds()) await new Promise((resolve) => setTimeout(resolve, 5));
}

test("a message whose receipt was lost is written once", { timeout: 60_000 }, async () => {
  broker.faults = ["busy", "lost", "busy"];
  const receipt = await altair.produce({ topic: "orders", key: "7", value: { cakes: 1 } });
  assert.deepEqual([receipt.offset, receipt.duplicate], [0, true]);
  assert.equal(broker.log.length, 1);
  assert.equal(broker.keys.length, 4);
  assert.equal(new Set(broker.keys).size, 1);
});

test("an address without http:// is refused at once", () => {
  for (const wrong of ["localhost:8080", "127.0.0.1:8080", ""])
    assert.throws(() => new Altair([address, wrong]), /http:/);
});

test("a refusal says its code and what helps, and is not tried again", { timeout: 60_000 }, async () => {
  const refused = await altair.produce({ topic: "nothing", value: "x" }).catch((error) => error);
  assert.ok(refused instanceof AltairError);
  assert.deepEqual([refused.code, refused.hint, refused.status, broker.keys.length], ["ALT-2001", "create it", 404, 1]);
});

test("the next address is asked when one does not answer", { timeout: 60_000 }, async () => {
  const gone = new Broker();
  const silent = await gone.start();
  gone.stop();
  const both = new Altair([silent, address]);
  assert.equal((await both.produce({ topic: "orders", value: "x" })).offset, 0);
  const alone = await new Altair(silent, { timeout: 300 })
    .produce({ topic: "orders", value: "x" })
    .catch((error) => error);
  assert.match(alone.message, /no answer from http/);
});

test("a broker that has not joined its cluster is left at once, by everybody", { timeout: 60_000 }, async () => {
  const lost = new Broker();
  open.push({ close: () => lost.stop() });
  lost.isLost = true;
  const both = new Altair([await lost.start(), address]);
  const begun = Date.now();
  const write = (/** @type {number} */ value) => both.produce({ topic: "orders", value });
  await Promise.all([1, 2, 3, 4].map(write));
  for (let count = 0; count < 20; count += 1) await write(count);
  assert.deepEqual([broker.log.length, lost.keys.length], [24, 4], "after the first calls nobody asks it");
  assert.ok(Date.now() - begun < 5000);
});

test("a broker that stands still is left, whatever it was asked", { timeout: 60_000 }, async () => {
  const still = new Broker();
  open.push({ close: () => still.stop() });
  still.isDeaf = true;
  const silent = await still.start();
  const write = { topic: "orders", value: "x" };
  assert.equal((await new Altair([silent, address]).produce(write)).offset, 0);
  // What cannot be sent again goes to a broker that lives.
  assert.equal((await new Altair([silent, address]).request("POST", "/messages", write)).offset, 1);
});

test("who asks is said with every request, and no error shows the password", { timeout: 60_000 }, async () => {
  const write = { topic: "orders", value: "x" };
  const inAddress = address.replace("//", "//us%C3%A9r:pass%40word@");
  const basic = `Basic ${Buffer.from("usér:pass@word").toString("base64")}`;
  for (const [client, login] of /** @type {[Altair, string][]} */ ([
    [new Altair(address, { user: "usér", password: "pass@word" }), basic],
    [new Altair(inAddress), basic],
    [new Altair(address, { token: "key\n" }), "Bearer key"],
  ])) {
    broker.logins = [];
    await client.produce(write);
    await take(client.subscribe({ topics: "orders", from: "earliest" }), 1);
    assert.deepEqual(broker.logins, [login, login]);
  }
  broker.stop();
  const error = await new Altair(inAddress, { timeout: 100 }).produce(write).catch((error) => error);
  assert.match(error.reason, /ECONNREFUSED|hang up|closed/);
  assert.doesNotMatch(`${error.stack} ${error.cause.stack}`, /pass/);
  for (const wrong of [{ user: "a" }, { token: "a", user: "a", password: "b" }, { token: "a b" }, { tokn: "a" }])
    assert.throws(() => new Altair(address, wrong), TypeError);
});

test("messages of one key keep the order of the calls", { timeout: 60_000 }, async () => {
  const write = (/** @type {number} */ value) => altair.produce({ topic: "orders", key: "7", value });
  broker.faults = ["slow", "busy"];
  const first = write(0);
  await until(() => broker.keys.length === 1);
  const others = [1, 2, 3].map(write);
  const batch = altair.produceBatch({ topic: "orders", messages: [{ key: "7", value: 4 }] });
  const wrong = altair.produce({ topic: "orders", key: "7", value: "too large" }).catch((error) => error);
  const last = write(5);
  const receipts = await Promise.all([first, ...others, last]);
  await batch;
  assert.deepEqual(
    broker.log.map(({ value }) => value),
    ["0", "1", "2", "3", "4", "5"],
  );
  assert.deepEqual(
    receipts.map(({ topic, offset }) => [topic, offset]),
    [0, 1, 2, 3, 5].map((offset) => ["orders", offset]),
  );
  assert.equal((await wrong).code, "ALT-3003");
});

test("a batch tells of each message what became of it", { timeout: 60_000 }, async () => {
  const { results } = await altair.produceBatch({
    topic: "orders",
    messages: [{ value: "a" }, { value: "too large" }, { value: "b" }],
  });
  const [first, second, third] = results;
  assert.deepEqual(
    [first, third],
    [
      { partition: 0, offset: 0 },
      { partition: 0, offset: 1 },
    ],
  );
  assert.ok(second && "error" in second && second.error.code === "ALT-3003");
});

test("what is missing of a batch is written without the rest", { timeout: 60_000 }, async () => {
  broker.faults = ["half"];
  const messages = [{ value: "a" }, { value: "b" }, { value: "c" }];
  const { results } = await altair.produceBatch({ topic: "orders", messages });
  assert.deepEqual(
    results.map((one) => "offset" in one && one.offset),
    [0, 1, 2],
  );
  assert.deepEqual([broker.log.length, broker.keys.length], [3, 2]);
});

test("values and keys come back as they were written", { timeout: 60_000 }, async () => {
  const bytes = Uint8Array.from([0, 255, 128]);
  const long = "é".repeat(100_000);
  for (const value of ["two coffees", { cakes: 1 }, null, bytes, long])
    await altair.produce({ topic: "orders", key: bytes, value, headers: { via: "test" } });
  const [text, json, nothing, raw, large] = await take(subscribe({ topics: "orders", fromBeginning: true }), 5);
  assert.equal(text?.value, "two coffees");
  assert.deepEqual(json?.json(), { cakes: 1 });
  assert.equal(nothing?.value, null);
  assert.deepEqual([raw?.value, raw?.key], [bytes, bytes]);
  assert.equal(large?.value, long);
  assert.deepEqual(text?.headers, { via: "test" });
});

test("what is written is what was given, or an error", { timeout: 60_000 }, async () => {
  const bytes = new TextEncoder().encode("-hello-");
  for (const value of [bytes.slice(1, 6).buffer, new DataView(bytes.buffer, 1, 5), Buffer.from("hello")])
    await altair.produce({ topic: "orders", key: bytes.buffer, value });
  for (const { value_base64: value } of broker.log) assert.equal(atob(value ?? ""), "hello");
  const time = new Date("2026-12-24T18:00Z");
  const headers = { via: "test", raw: bytes, none: null };
  await altair.produce({ topic: "orders", value: 1, delay: "10m", ttl: 1500, headers });
  await altair.produceBatch({ topic: "orders", messages: [{ value: 1, deliver_at: time, timestamp: time }] });
  const [delayed, at] = broker.bodies.slice(-2).map((body) => JSON.parse(body));
  assert.deepEqual([delayed.delay, delayed.ttl], ["10m", "1500ms"]);
  assert.deepEqual(delayed.headers, [
    { key: "via", value: "test" },
    { key: "raw", value_base64: btoa("-hello-") },
    { key: "none", value: null },
  ]);
  assert.deepEqual([at.messages[0].deliver_at, at.messages[0].timestamp_ms], [time.toISOString(), time.getTime()]);
  const written = broker.keys.length;
  const never = new Date(Number.NaN);
  const wrong = [
    Number.NaN,
    { a: [Infinity] },
    undefined,
    () => 1,
    new Map([[1, 2]]),
    { a: bytes },
    [undefined],
    1n,
    never,
  ];
  for (const value of wrong) await assert.rejects(altair.produce({ topic: "orders", value }), TypeError);
  const more = [{ dealy: "10m" }, { timestamp: never }, { delay: -1 }, { key: 7 }, { headers: { a: 1 } }];
  for (const one of more)
    await assert.rejects(altair.produce(/** @type {any} */ ({ topic: "orders", value: 1, ...one })), TypeError);
  const batch = /** @type {any} */ ({ topic: "orders", messages: [{ value: 1 }], ack: "all" });
  await assert.rejects(altair.produceBatch(batch), /no "ack"; it takes topic, messages, acks$/);
  assert.equal(broker.keys.length, written, "nothing of it is sent");
  const [first] = await take(subscribe({ topics: "orders", from: "earliest" }), 1);
  await altair.produce({ .../** @type {any} */ (first), topic: "orders" });
  assert.deepEqual(broker.log.at(-1)?.value, broker.log[0]?.value, "a message that was read can be written again");
});

test("a reader goes on behind the last message after its connection broke", { timeout: 60_000 }, async () => {
  broker.write({ value: "a" });
  const subscription = subscribe({ topics: ["orders"], from: "earliest" });
  const missed = new Promise((resolve) => subscription.on("missed", resolve));
  const messages = subscription[Symbol.asyncIterator]();
  assert.equal((await messages.next()).value?.value, "a");
  broker.missed = { topic: "orders", partition: 0, from: 1, to: 4 };
  broker.disconnect();
  broker.write({ value: "b" });
  assert.equal((await messages.next()).value?.value, "b");
  assert.match(broker.opened[1] ?? "", /last_event_id=1/);
  assert.deepEqual(await missed, broker.missed);
});

test("a reader whose connection broke before the first message misses none", { timeout: 60_000 }, async () => {
  const subscription = subscribe({ topics: "orders" });
  await new Promise((resolve) => subscription.on("caughtUp", () => resolve(undefined)));
  broker.disconnect();
  broker.write({ value: "a" });
  const [first] = await take(subscription, 1);
  assert.equal(first?.value, "a");
});

test("a broker that says nothing more is left", { timeout: 60_000 }, async () => {
  const subscription = subscribe({ topics: "orders", sessionTimeout: 60, heartbeatInterval: 20 });
  await until(() => broker.opened.length === 1);
  broker.isDeaf = true;
  await new Promise((resolve) => subscription.on("disconnect", () => resolve(undefined)));
});

test("messages that are not handled yet hold up the broker, and none is lost", { timeout: 60_000 }, async () => {
  const value = "x".repeat(1000);
  for (let count = 0; count < 5000; count += 1) broker.write({ value });
  let handled = 0;
  for await (const { offset } of subscribe({ topics: "orders", from: "earliest" })) {
    assert.equal(offset, handled);
    handled += 1;
    if (handled % 1000 === 0) await new Promise((resolve) => setImmediate(resolve));
    if (handled === 5000) break;
  }
  assert.equal(handled, 5000);
});

test("a group commits what was handled", { timeout: 60_000 }, async () => {
  for (const value of ["a", "b", "c"]) broker.write({ value });
  const handled = /** @type {unknown[]} */ ([]);
  const subscription = subscribe({ topics: "orders", groupId: "billing", from: "earliest", autoCommitInterval: 1 });
  const failed = new Promise((resolve) => subscription.on("error", resolve));
  subscription.on("message", async ({ value }) => {
    await Promise.resolve();
    if (value === "c") throw new Error("no more cakes");
    handled.push(value);
  });
  assert.equal((await failed).message, "no more cakes");
  await until(() => broker.acks.length > 0);
  assert.deepEqual([handled, broker.acks.at(-1)], [["a", "b"], "orders/0@1"]);
});

test("without autoCommit only commit() commits", { timeout: 60_000 }, async () => {
  for (const value of ["a", "b"]) broker.write({ value });
  const subscription = subscribe({ topics: "orders", group: "billing", from: "earliest", autoCommit: false });
  const [first] = await take(subscription, 2);
  assert.deepEqual(broker.acks, []);
  const again = subscribe({ topics: "orders", group: "billing", from: "earliest", autoCommit: false });
  for await (const message of again) {
    again.commit(message);
    break;
  }
  await until(() => broker.acks.length > 0);
  assert.deepEqual(broker.acks, [`orders/0@${first?.offset}`]);
});

test("a topic that is not there ends the subscription with the broker's reason", { timeout: 60_000 }, async () => {
  const error = await take(subscribe({ topics: "nothing" }), 1).catch((error) => error);
  assert.deepEqual([error.code, error.hint], ["ALT-2001", "create it"]);
});

test("who hears that a subscription has ended knows why by then", { timeout: 60_000 }, async () => {
  broker.write({ value: "a" });
  for (const topics of ["nothing", "orders"]) {
    const told = /** @type {string[]} */ ([]);
    const subscription = subscribe({ topics, from: "earliest" });
    const closed = new Promise((resolve) => subscription.on("close", () => resolve(told.push("close"))));
    subscription.on("error", () => told.push("error"));
    subscription.on("message", () => {
      throw new Error("no more cakes");
    });
    await closed;
    assert.deepEqual(told, ["error", "close"], topics);
  }
});
