import assert from "node:assert/strict";
import { afterEach, beforeEach, test } from "node:test";

import { Brokers } from "../src/broker-pool.js";
import { Altair, AltairError } from "../src/index.js";
import { FakeBroker } from "./fake-broker.js";

/** @type {FakeBroker} */
let broker;
let address = "";
/** @type {Altair} */
let altair;
/** Resources to close after each test. @type {{ close: () => void }[]} */
let resources = [];

beforeEach(async () => {
  broker = new FakeBroker();
  address = await broker.start();
  altair = new Altair(address);
  resources = [];
});

afterEach(() => {
  for (const resource of resources) resource.close();
  broker.stop();
});

/** @param {import("../src/subscription.js").SubscribeOptions} options */
function subscribe(options) {
  const subscription = altair.subscribe(options);
  resources.push(subscription);
  return subscription;
}

/** @param {AsyncIterable<import("../src/index.js").Message>} source @param {number} count */
async function take(source, count) {
  const messages = [];
  for await (const message of source) {
    messages.push(message);
    if (messages.length === count) return messages;
  }
  return messages;
}

/** Polls until the condition is true. @param {() => boolean} condition */
async function waitUntil(condition) {
  while (!condition()) await new Promise((resolve) => setTimeout(resolve, 5));
}

test("a retry after a lost response does not create a duplicate", { timeout: 60_000 }, async () => {
  broker.faults = ["no-leader", "lost-response", "no-leader"];
  const receipt = await altair.produce({ topic: "orders", key: "7", value: { cakes: 1 } });
  assert.deepEqual([receipt.offset, receipt.duplicate], [0, true]);
  assert.equal(broker.log.length, 1);
  assert.equal(broker.idempotencyKeys.length, 4);
  assert.equal(new Set(broker.idempotencyKeys).size, 1);
});

test("metrics count requests, retries, failovers and messages", { timeout: 60_000 }, async () => {
  const notReady = new FakeBroker();
  resources.push({ close: () => notReady.stop() });
  notReady.isNotReady = true;
  altair = new Altair([await notReady.start(), address]);
  const initial = altair.metrics();
  await altair.produce({ topic: "orders", value: "a" });
  await altair.produceBatch({ topic: "orders", messages: [{ value: "b" }, { value: "too large" }] });
  await assert.rejects(altair.produce({ topic: "nothing", value: "c" }), AltairError);
  const subscription = subscribe({ topics: "orders", from: "earliest" });
  const messages = subscription[Symbol.asyncIterator]();
  await Promise.all([messages.next(), messages.next()]);
  // The fake broker also refuses the first shared request.
  const requests = { requests: 5, retries: 1, requestErrors: 3, failovers: 1, disconnects: 0 };
  assert.deepEqual(altair.metrics(), { ...requests, messagesProduced: 2, messagesFailed: 2, messagesConsumed: 2 });
  await new Promise((resolve) => {
    subscription.on("disconnect", () => resolve(undefined));
    broker.disconnect();
  });
  assert.deepEqual([altair.metrics().disconnects, initial.requests], [1, 0]);
  await new Promise((resolve) => subscription.on("connect", () => resolve(undefined)));
});

test("the token source is called for each request, and its errors reach the caller", { timeout: 60_000 }, async () => {
  const tokens = ["a", "b"];
  altair = new Altair(address, { tokenSource: () => tokens[0] ?? assert.fail("no token") });
  for (; tokens.length > 0; tokens.shift()) await altair.produce({ topic: "orders", value: 1 });
  assert.deepEqual(broker.authorizations.filter(Boolean), ["Bearer a", "Bearer b"]);
  await assert.rejects(altair.produce({ topic: "orders", value: 3 }), /no token/);
  await assert.rejects(take(subscribe({ topics: "orders" }), 1), /no token/);
});

test("discovery ignores known addresses, and loopback addresses of a remote cluster", () => {
  const brokers = new Brokers("https://one.example:8080", { token: "t" });
  for (const host of ["one.example", "localhost", "127.0.0.2", "[::1]", "0.0.0.0", "two.example"])
    brokers.add(`${host}:8080`);
  assert.deepEqual(
    [brokers.count, brokers.addressAt(1)],
    [2, { url: "https://two.example:8080", authorization: "Bearer t" }],
  );
});

test("the constructor rejects an address without http://", () => {
  for (const invalid of ["localhost:8080", "127.0.0.1:8080", ""])
    assert.throws(() => new Altair([address, invalid]), /http:/);
});

test("a permanent error has a code and a hint, and is not retried", { timeout: 60_000 }, async () => {
  const error = await altair.produce({ topic: "nothing", value: "x" }).catch((error) => error);
  assert.ok(error instanceof AltairError);
  assert.deepEqual(
    [error.code, error.hint, error.status, broker.idempotencyKeys.length],
    ["ALT-2001", "create it", 404, 1],
  );
});

test("the client fails over to the next address when a broker is down", { timeout: 60_000 }, async () => {
  const stoppedBroker = new FakeBroker();
  const deadAddress = await stoppedBroker.start();
  stoppedBroker.stop();
  const client = new Altair([deadAddress, address]);
  assert.equal((await client.produce({ topic: "orders", value: "x" })).offset, 0);
  const error = await new Altair(deadAddress, { timeout: 300 })
    .produce({ topic: "orders", value: "x" })
    .catch((error) => error);
  assert.match(error.message, /no response from http/);
  assert.match(error.hint, /HTTP port/);
});

test("all requests fail over immediately from a broker that is not ready", {
  timeout: 60_000,
}, async () => {
  const notReady = new FakeBroker();
  resources.push({ close: () => notReady.stop() });
  notReady.isNotReady = true;
  const client = new Altair([await notReady.start(), address]);
  const startTime = Date.now();
  const write = (/** @type {number} */ value) => client.produce({ topic: "orders", value });
  await Promise.all([1, 2, 3, 4].map(write));
  for (let count = 0; count < 20; count += 1) await write(count);
  assert.deepEqual(
    [broker.log.length, notReady.idempotencyKeys.length],
    [24, 4],
    "only the first four requests go to the broker that is not ready",
  );
  assert.ok(Date.now() - startTime < 5000);
});

test("idempotent and non-idempotent requests fail over from a hung broker", { timeout: 60_000 }, async () => {
  const hungBroker = new FakeBroker();
  resources.push({ close: () => hungBroker.stop() });
  hungBroker.isUnresponsive = true;
  const deadAddress = await hungBroker.start();
  const message = { topic: "orders", value: "x" };
  assert.equal((await new Altair([deadAddress, address]).produce(message)).offset, 0);
  // A non-idempotent request is sent only to a broker that passes the liveness check.
  assert.equal((await new Altair([deadAddress, address]).request("POST", "/messages", message)).offset, 1);
});

test("a request that cannot be retried waits for the only broker", { timeout: 60_000 }, async () => {
  broker.isUnresponsive = true;
  const request = new Altair(address, { timeout: 2500 }).request("POST", "/messages", {});
  // The liveness check would report 2000 ms.
  await assert.rejects(request, { reason: /^timed out after (?!2000 )/ });
});

test("every request has credentials, and errors never contain the password", {
  timeout: 60_000,
}, async () => {
  const message = { topic: "orders", value: "x" };
  const addressWithCredentials = address.replace("//", "//us%C3%A9r:pass%40word@");
  const basic = `Basic ${Buffer.from("usér:pass@word").toString("base64")}`;
  for (const [client, authorization] of /** @type {[Altair, string][]} */ ([
    [new Altair(address, { user: "usér", password: "pass@word" }), basic],
    [new Altair(addressWithCredentials), basic],
    [new Altair(address, { token: "key\n" }), "Bearer key"],
    [new Altair(address, { tokenSource: () => "current" }), "Bearer current"],
  ])) {
    broker.authorizations = [];
    await client.produce(message);
    await take(client.subscribe({ topics: "orders", from: "earliest" }), 1);
    assert.deepEqual(broker.authorizations, [authorization, authorization]);
  }
  broker.stop();
  const error = await new Altair(addressWithCredentials, { timeout: 100 }).produce(message).catch((error) => error);
  assert.match(error.reason, /ECONNREFUSED|hang up|closed/);
  assert.doesNotMatch(`${error.stack} ${error.cause.stack}`, /pass/);
  for (const invalid of [{ user: "a" }, { token: "a", user: "a", password: "b" }, { token: "a b" }, { tokn: "a" }])
    assert.throws(() => new Altair(address, invalid), TypeError);
  assert.throws(() => new Altair(address, /** @type {any} */ ({ timeout: "5s" })), /number of milliseconds/);
});

test("a retry that is due after the deadline does not hide the previous error", { timeout: 60_000 }, async () => {
  const client = new Altair(address, { timeout: 1000 });
  const realFetch = globalThis.fetch;
  let attempts = 0;
  globalThis.fetch = (request) => {
    attempts += 1;
    // Block the event loop during the backoff, until the deadline has passed.
    return realFetch(request).finally(() =>
      setTimeout(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1000)),
    );
  };
  broker.stop();
  const error = await client.produce({ topic: "orders", value: "x" }).catch((error) => error);
  globalThis.fetch = realFetch;
  assert.match(error.reason, /ECONNREFUSED|hang up|closed/);
  assert.equal(attempts, 1);
});

test("messages with the same key are written in call order", { timeout: 60_000 }, async () => {
  const write = (/** @type {number} */ value) => altair.produce({ topic: "orders", key: "7", value });
  broker.faults = ["slow", "no-leader"];
  const first = write(0);
  await waitUntil(() => broker.idempotencyKeys.length === 1);
  const others = [1, 2, 3].map(write);
  const batch = altair.produceBatch({ topic: "orders", messages: [{ key: "7", value: 4 }] });
  const oversized = altair.produce({ topic: "orders", key: "7", value: "too large" }).catch((error) => error);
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
  assert.equal((await oversized).code, "ALT-3003");
});

test("produceBatch returns a result for each message", { timeout: 60_000 }, async () => {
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

test("retrying a partially written batch writes only the missing messages", { timeout: 60_000 }, async () => {
  broker.faults = ["partial-batch"];
  const messages = [{ value: "a" }, { value: "b" }, { value: "c" }];
  const { results } = await altair.produceBatch({ topic: "orders", messages });
  assert.deepEqual(
    results.map((result) => "offset" in result && result.offset),
    [0, 1, 2],
  );
  assert.deepEqual([broker.log.length, broker.idempotencyKeys.length], [3, 2]);
});

test("keys, values and headers survive a round trip", { timeout: 60_000 }, async () => {
  const bytes = Uint8Array.from([0, 255, 128]);
  const long = "é".repeat(100_000);
  for (const value of ["two coffees", { cakes: 1 }, null, bytes, long])
    await altair.produce({ topic: "orders", key: bytes, value, headers: { via: "test" } });
  const [text, json, tombstone, raw, large] = await take(subscribe({ topics: "orders", fromBeginning: true }), 5);
  assert.equal(text?.value, "two coffees");
  assert.deepEqual(json?.json(), { cakes: 1 });
  assert.equal(tombstone?.value, null);
  assert.deepEqual([raw?.value, raw?.key], [bytes, bytes]);
  assert.equal(large?.value, long);
  assert.deepEqual(text?.headers, { via: "test" });
});

test("messages are either serialized without loss or rejected with a TypeError", { timeout: 60_000 }, async () => {
  const bytes = new TextEncoder().encode("-hello-");
  for (const value of [bytes.slice(1, 6).buffer, new DataView(bytes.buffer, 1, 5), Buffer.from("hello")])
    await altair.produce({ topic: "orders", key: bytes.buffer, value });
  for (const { value_base64: value } of broker.log) assert.equal(atob(value ?? ""), "hello");
  const time = new Date("2026-12-24T18:00Z");
  const headers = { via: "test", raw: bytes, none: null };
  await altair.produce({ topic: "orders", value: 1, delay: "10m", ttl: 1500, headers });
  await altair.produceBatch({ topic: "orders", messages: [{ value: 1, deliver_at: time, timestamp: time }] });
  const [delayed, scheduled] = broker.bodies.slice(-2).map((body) => JSON.parse(body));
  assert.deepEqual([delayed.delay, delayed.ttl], ["10m", "1500ms"]);
  assert.deepEqual(delayed.headers, [
    { key: "via", value: "test" },
    { key: "raw", value_base64: btoa("-hello-") },
    { key: "none", value: null },
  ]);
  assert.deepEqual(
    [scheduled.messages[0].deliver_at, scheduled.messages[0].timestamp_ms],
    [time.toISOString(), time.getTime()],
  );
  const requestCount = broker.idempotencyKeys.length;
  const invalidDate = new Date(Number.NaN);
  const invalidValues = [
    Number.NaN,
    { a: [Infinity] },
    undefined,
    () => 1,
    new Map([[1, 2]]),
    { a: bytes },
    [undefined],
    1n,
    invalidDate,
  ];
  for (const value of invalidValues) await assert.rejects(altair.produce({ topic: "orders", value }), TypeError);
  const invalidFields = [
    { dealy: "10m" },
    { timestamp: invalidDate },
    { delay: -1 },
    { key: 7 },
    { headers: { a: 1 } },
  ];
  for (const fields of invalidFields)
    await assert.rejects(altair.produce(/** @type {any} */ ({ topic: "orders", value: 1, ...fields })), TypeError);
  const batch = /** @type {any} */ ({ topic: "orders", messages: [{ value: 1 }], ack: "all" });
  await assert.rejects(
    altair.produceBatch(batch),
    /unknown field "ack" in the batch; expected topic, messages, acks, atomic, idempotencyKey$/,
  );
  for (const method of ["produce", "produceBatch", "subscribe", "createTopic", "ensureTopic"]) {
    await assert.rejects(async () => /** @type {any} */ (altair)[method]("orders"), /must be an object/, method);
  }
  assert.equal(broker.idempotencyKeys.length, requestCount, "invalid messages are not sent");
  const [first] = await take(subscribe({ topics: "orders", from: "earliest" }), 1);
  await altair.produce({ .../** @type {any} */ (first), topic: "orders" });
  assert.deepEqual(broker.log.at(-1)?.value, broker.log[0]?.value, "a consumed message can be produced again");
});

test("a subscription resumes after the last message when it reconnects", { timeout: 60_000 }, async () => {
  broker.write({ value: "a" });
  const subscription = subscribe({ topics: ["orders"], from: "earliest" });
  const missed = new Promise((resolve) => subscription.on("missed", resolve));
  const messages = subscription[Symbol.asyncIterator]();
  assert.equal((await messages.next()).value?.value, "a");
  broker.missed = { topic: "orders", partition: 0, from: 1, to: 4 };
  broker.disconnect();
  broker.write({ value: "b" });
  assert.equal((await messages.next()).value?.value, "b");
  assert.match(broker.socketUrls[1] ?? "", /last_event_id=1/);
  assert.deepEqual(await missed, broker.missed);
});

test("a subscription that reconnects before its first message misses no messages", { timeout: 60_000 }, async () => {
  const subscription = subscribe({ topics: "orders" });
  await new Promise((resolve) => subscription.on("caughtUp", () => resolve(undefined)));
  broker.disconnect();
  broker.write({ value: "a" });
  const [first] = await take(subscription, 1);
  assert.equal(first?.value, "a");
});

test("a subscription disconnects from an unresponsive broker", { timeout: 60_000 }, async () => {
  const subscription = subscribe({ topics: "orders", sessionTimeout: 60, heartbeatInterval: 20 });
  await waitUntil(() => broker.socketUrls.length === 1);
  broker.isUnresponsive = true;
  await new Promise((resolve) => subscription.on("disconnect", () => resolve(undefined)));
});

test("a slow consumer applies backpressure and loses no messages", { timeout: 60_000 }, async () => {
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

test("a group commits only the messages that were handled successfully", { timeout: 60_000 }, async () => {
  for (const value of ["a", "b", "c"]) broker.write({ value });
  const handled = /** @type {unknown[]} */ ([]);
  const subscription = subscribe({ topics: "orders", groupId: "billing", from: "earliest", autoCommitInterval: 1 });
  const failed = new Promise((resolve) => subscription.on("error", resolve));
  subscription.on("message", async ({ value }) => {
    await Promise.resolve();
    if (value === "c") throw new Error("handler failed");
    handled.push(value);
  });
  assert.equal((await failed).message, "handler failed");
  await waitUntil(() => broker.acks.length > 0);
  assert.deepEqual([handled, broker.acks.at(-1)], [["a", "b"], "orders/0@1"]);
});

test("without autoCommit, offsets are committed only by commit()", { timeout: 60_000 }, async () => {
  for (const value of ["a", "b"]) broker.write({ value });
  const subscription = subscribe({ topics: "orders", group: "billing", from: "earliest", autoCommit: false });
  const [first] = await take(subscription, 2);
  assert.deepEqual(broker.acks, []);
  const secondSubscription = subscribe({ topics: "orders", group: "billing", from: "earliest", autoCommit: false });
  for await (const message of secondSubscription) {
    secondSubscription.commit(message);
    break;
  }
  await waitUntil(() => broker.acks.length > 0);
  assert.deepEqual(broker.acks, [`orders/0@${first?.offset}`]);
});

test("subscribing to an unknown topic fails with the broker's error", { timeout: 60_000 }, async () => {
  const error = await take(subscribe({ topics: "nothing" }), 1).catch((error) => error);
  assert.deepEqual([error.code, error.hint], ["ALT-2001", "create it"]);
});

test("a failed subscription emits error before close", { timeout: 60_000 }, async () => {
  broker.write({ value: "a" });
  for (const topics of ["nothing", "orders"]) {
    const events = /** @type {string[]} */ ([]);
    const subscription = subscribe({ topics, from: "earliest" });
    const closed = new Promise((resolve) => subscription.on("close", () => resolve(events.push("close"))));
    subscription.on("error", () => events.push("error"));
    subscription.on("message", () => {
      throw new Error("handler failed");
    });
    await closed;
    assert.deepEqual(events, ["error", "close"], topics);
  }
});

test("broker warnings are logged once", async (t) => {
  const headers = { "altair-warning": "in the header" };
  t.mock.method(globalThis, "fetch", async () => Response.json({ warnings: ["in the body"] }, { headers }));
  const warn = t.mock.method(console, "warn", () => {});
  await altair.request("POST", "/queues", {});
  await altair.request("POST", "/queues", {});
  const logged = warn.mock.calls.map((call) => call.arguments[1]);
  assert.deepEqual(logged, ["in the header", "in the body"]);
});
