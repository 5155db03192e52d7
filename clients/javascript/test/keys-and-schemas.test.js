// Tests key lookup, conditional and idempotent writes, job actions, discovery and schemas against a real broker.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { after, before, test } from "node:test";

import { freePorts, startBroker } from "../../real-broker.js";
import { Altair } from "../src/index.js";

const options = { timeout: 120_000 };
/** @type {import("../../real-broker.js").RealBroker} */
let broker;
/** @type {Altair} */
let altair;

before(async () => {
  broker = await startBroker();
  altair = new Altair(broker.address);
  const config = { cleanup_policy: "compact", key_index: "true" };
  await altair.request("POST", "/topics", { name: "table", partitions: 3, config });
  await altair.request("POST", "/topics", { name: "orders", partitions: 1 });
}, options);

after(() => broker?.stop(), options);

/**
 * Returns a client whose first request gets no response. A proxy forwards that request only if `isApplied` is true.
 * @param {import("node:test").TestContext} context
 * @param {boolean} isApplied
 */
async function clientThatLosesAResponse(context, isApplied) {
  let isFirst = true;
  const proxy = http.createServer((request, response) => {
    const isLost = isFirst;
    isFirst = false;
    if (isLost && !isApplied) return void response.destroy();
    const { method, headers, url } = request;
    const forwarded = http.request(`${broker.address}${url}`, { method, headers }, (upstream) => {
      if (isLost) upstream.resume().once("end", () => response.destroy());
      else upstream.pipe(response.writeHead(upstream.statusCode ?? 502, upstream.headers));
    });
    request.pipe(forwarded);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  context.after(() => proxy.close().closeAllConnections());
  return new Altair(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (proxy.address()).port}`);
}

/** @param {string} subject @param {unknown} schema */
async function registerAvro(subject, schema) {
  const body = JSON.stringify({ schema: JSON.stringify(schema) });
  const request = { method: "POST", headers: { "content-type": "application/json" }, body };
  return (await (await fetch(`${broker.address}/subjects/${subject}/versions`, request)).json()).id;
}

test("any key and value can be written, read and deleted", options, async () => {
  const bytes = Uint8Array.from([0, 251, 255, 254]);
  for (const [key, value, stored] of /** @type {[string | Uint8Array, unknown, unknown][]} */ ([
    ["a/b?c#d%é", "1.20", "1.20"],
    ["..", { cakes: 1 }, '{"cakes":1}'],
    [bytes, bytes, bytes],
    ["k".repeat(4000), "", ""],
  ])) {
    assert.equal(await altair.get("table", key), null);
    const { partition, offset } = await altair.put("table", key, value);
    const message = await altair.get("table", key, { minOffset: offset, partition });
    assert.deepEqual([message?.key, message?.value, message?.offset], [key, stored, offset]);
    await altair.delete("table", key);
    assert.equal(await altair.get("table", key), null);
  }
});

test("keys are listed by prefix across pages, without deleted keys", options, async () => {
  const names = Array.from({ length: 9 }, (_, index) => `é+/&${index}`);
  const binary = Uint8Array.of(255, 254, 1);
  await altair.produceBatch({ topic: "table", messages: [...names, binary, "é"].map((key) => ({ key, value: "v" })) });
  await altair.delete("table", String(names.pop()));
  const list = async (/** @type {any} */ settings) => {
    const keys = [];
    for await (const { key } of altair.keys("table", settings)) keys.push(key);
    return keys.sort();
  };
  assert.deepEqual(await list({ prefix: "é+/&", pageSize: 2 }), names);
  assert.deepEqual(await list({ prefix: binary.subarray(0, 2) }), [binary]);
  assert.ok((await list(undefined)).includes("é"));
  for (const invalid of ["é", { prefix: null }, { limit: 1 }]) await assert.rejects(list(invalid), TypeError);
});

test("a lock with a TTL can be acquired again after it expires", options, async () => {
  await altair.put("table", "expiring", "ann", { ifAbsent: true, ttl: 50 });
  while (await altair.get("table", "expiring")) await new Promise((resolve) => setTimeout(resolve, 20));
  await altair.put("table", "expiring", "bob", { ifAbsent: true, ttl: "1h" });
  assert.equal((await altair.get("table", "expiring"))?.value, "bob");
});

test(
  "an idempotency key deduplicates calls, and an atomic batch is written entirely or not at all",
  options,
  async () => {
    const produce = () => altair.produce({ topic: "table", key: "paid", value: "v", idempotencyKey: "payment-1" });
    const [first, second] = await Promise.all([produce(), produce()]);
    assert.deepEqual([second.offset, second.duplicate], [first.offset, true]);
    const batch = { topic: "table", atomic: true, messages: [{ key: "cart", value: "v" }] };
    await assert.rejects(
      altair.produceBatch({ ...batch, messages: [...batch.messages, { key: "k", value: "v", partition: 9 }] }),
    );
    assert.equal(await altair.get("table", "cart"), null);
    await altair.produceBatch({ ...batch, idempotencyKey: "cart-1" });
    const changed = { ...batch, messages: [{ key: "cart", value: "w" }] };
    await assert.rejects(altair.produceBatch({ ...changed, idempotencyKey: "cart-1" }), { code: "ALT-3011" });
    await assert.rejects(altair.produceBatch({ ...batch, idempotencyKey: "" }), TypeError);
  },
);

test("ensureTopic accepts an existing topic, and createTopic does not", options, async () => {
  const topic = { name: "ensured", partitions: 1, replicationFactor: 1 };
  await Promise.all([altair.ensureTopic(topic), altair.ensureTopic(topic)]);
  await altair.ensureTopic(topic);
  await assert.rejects(altair.createTopic(topic), { code: "ALT-2101" });
});

test("a client fails over to a discovered address", options, async (context) => {
  let client = altair;
  // The proxy closes at the end of the subtest.
  await context.test("discovery through a proxy", async (subtest) => {
    client = await clientThatLosesAResponse(subtest, false);
    await client.discover();
  });
  await client.put("table", "discovered", "v");
  assert.ok(client.metrics().failovers > 0);
});

test("a missing topic or index is an error, not an absent key", options, async () => {
  await assert.rejects(altair.get("nothing", "milk"), { code: "ALT-2001" });
  await assert.rejects(altair.get("orders", "milk"), { code: "ALT-4004" });
});

test("a write whose condition fails has no effect", options, async () => {
  const failed = { code: "ALT-3016", status: 412, definite: true };
  const first = await altair.put("table", "lock", "ann", { ifAbsent: true });
  await assert.rejects(altair.put("table", "lock", "bob", { ifAbsent: true }), failed);
  const second = await altair.put("table", "lock", "cat", { ifOffset: first.offset });
  await assert.rejects(altair.delete("table", "lock", { ifOffset: first.offset }), failed);
  assert.equal((await altair.get("table", "lock"))?.value, "cat");
  await altair.delete("table", "lock", { ifOffset: second.offset });
  await assert.rejects(altair.delete("table", "lock", { ifExists: true }), failed);
  await altair.put("table", "lock", "bob", { ifAbsent: true });
  await altair.delete("table", "lock", { ifExists: true });
});

test("invalid keys, values and conditions are rejected before they are sent", options, async () => {
  const { requests } = altair.metrics();
  const put = (/** @type {any[]} */ ...args) => Reflect.apply(altair.put, altair, ["table", ...args]);
  for (const condition of [{ ifOffset: undefined }, { ifOffset: -1 }, { ifOffset: 1, ifAbsent: true }, { ifMatch: 1 }])
    await assert.rejects(put("k", "v", condition), TypeError);
  for (const args of [["", "v"], [7, "v"], ["k"], ["k", Number.NaN], ["k", null, { ifAbsent: true }]])
    await assert.rejects(put(...args), TypeError);
  await assert.rejects(altair.get("..", "k"), TypeError);
  assert.equal(altair.metrics().requests, requests);
});

test("concurrent conditional increments lose no update", options, async () => {
  const increment = async (/** @type {Altair} */ client) => {
    for (;;) {
      const current = await client.get("table", "visits");
      const condition = current ? { ifOffset: current.offset } : { ifAbsent: true };
      try {
        return await client.put("table", "visits", (current?.json() ?? 0) + 1, condition);
      } catch (error) {
        if (/** @type {any} */ (error).code !== "ALT-3016") throw error;
      }
    }
  };
  await Promise.all(Array.from({ length: 12 }, () => increment(new Altair(broker.address))));
  assert.equal((await altair.get("table", "visits"))?.value, "12");
});

test("put, delete and produce of one key are written in call order", options, async (context) => {
  const client = await clientThatLosesAResponse(context, false);
  const receipts = await Promise.all([
    client.put("table", "ordered", "a"),
    client.produce({ topic: "table", key: "ordered", value: "b" }),
    client.delete("table", "ordered"),
    client.put("table", "ordered", "c", { ifAbsent: true }),
  ]);
  assert.deepEqual(
    receipts.map(({ offset }) => Number(offset) - receipts[0].offset),
    [0, 1, 2, 3],
  );
});

test("a conditional write whose response is lost succeeds exactly once", options, async (context) => {
  const client = await clientThatLosesAResponse(context, true);
  const { duplicate, offset } = await client.put("table", "once", "v", { ifAbsent: true });
  assert.deepEqual([duplicate, offset], [true, (await altair.get("table", "once"))?.offset]);
});

test("a failed condition is definite only if no earlier attempt can still apply", options, async (context) => {
  const { offset } = await altair.put("table", "taken", "v");
  const putThrough = async (/** @type {Altair} */ client, /** @type {object} */ condition) => {
    const { code, definite } = await client.put("table", "taken", "w", condition).catch((error) => error);
    return [code, definite];
  };
  const lossy = () => clientThatLosesAResponse(context, false);
  assert.deepEqual(await putThrough(await lossy(), { ifAbsent: true }), ["ALT-3006", false]);
  assert.deepEqual(await putThrough(await lossy(), { ifOffset: offset + 1 }), ["ALT-3016", true]);
  await assert.rejects((await lossy()).put("table", "absent", "w", { ifExists: true }), { code: "ALT-3006" });
  const withStoppedBroker = new Altair([`http://127.0.0.1:${(await freePorts(1))[0]}`, broker.address]);
  assert.deepEqual(await putThrough(withStoppedBroker, { ifAbsent: true }), ["ALT-3016", true]);
});

test("receipts and /health report storage in memory", options, async () => {
  const { results } = await altair.produceBatch({ topic: "table", messages: [{ key: "memory", value: "v" }] });
  const receipts = [...results, await altair.produce({ topic: "table", key: "memory", value: "v" })];
  for (const receipt of [...receipts, await altair.put("table", "memory", "v")])
    assert.equal(Reflect.get(receipt, "in_memory"), true);
  assert.match((await (await fetch(`${broker.address}/health`)).json()).storage, /^memory/);
});

test("the broker encodes keys and values with a schema, and decodes them on request", options, async () => {
  const schema = { type: "record", name: "Order", fields: [{ name: "cakes", type: "int" }] };
  const [schemaId, keySchemaId] = [await registerAvro("orders-value", schema), await registerAvro("orders-key", "int")];
  const message = { topic: "orders", schema: "orders-value", keySchema: "orders-key", key: 7 };
  // The messages are sent as one batch, and the invalid one must not fail the others.
  const outcomes = await Promise.all(
    [1, "two", 3].map((cakes) => altair.produce({ ...message, value: { cakes } }).catch((error) => error)),
  );
  assert.deepEqual(
    outcomes.map(({ offset, code }) => code ?? offset),
    [0, "ALT-3014", 1],
  );
  assert.match(`${outcomes[1].message} ${outcomes[1].reason}`, /cakes/);
  await assert.rejects(altair.produce({ ...message, value: Uint8Array.of(1) }), TypeError);

  const first = async (/** @type {boolean} */ decode) => {
    for await (const consumed of altair.subscribe({ topics: "orders", from: "earliest", decode })) return consumed;
    throw new Error("the subscription ended");
  };
  const [decoded, raw] = [await first(true), await first(false)];
  assert.deepEqual(decoded.decodedKey, { schemaId: keySchemaId, json: 7 });
  assert.deepEqual([decoded.decodedValue?.schemaId, decoded.json()], [schemaId, { cakes: 1 }]);
  assert.deepEqual([raw.decodedValue, raw.value], [undefined, decoded.value]);

  await altair.produce({ .../** @type {any} */ (decoded), topic: "table", key: "copy", partition: undefined });
  assert.deepEqual((await altair.get("table", "copy", { decode: true }))?.json(), { cakes: 1 });

  await altair.request("POST", "/queues", { name: "billing", topics: ["orders"], from: "earliest" });
  const stop = new AbortController();
  await altair.work({ queue: "billing", decode: true, signal: stop.signal }, (job) => stop.abort(job.decodedValue));
  assert.deepEqual(stop.signal.reason, decoded.decodedValue);
});

test("a job is retried and cancelled by its receipt, and never twice by one call", options, async (context) => {
  await altair.createTopic({ name: "jobs", partitions: 1 });
  await altair.request("POST", "/queues", { name: "mail", topics: ["jobs"], lease: "1h" });
  const receive = async () => (await altair.request("POST", "/queues/mail/receive", { wait: "20s" })).messages[0];
  const job = await altair.produce({ topic: "jobs", value: "job" });
  await altair.request("POST", "/queues/mail/settle", { release: [(await receive()).lease], after: "1h" });
  assert.equal(await altair.retryJob("mail", job), "retried");
  assert.equal(await altair.cancelJob("mail", await receive()), true);
  assert.equal(await altair.cancelJob("mail", "jobs/0@0"), false);
  assert.equal(await altair.retryJob("mail", job, { unfinishedOnly: true }), "finished");
  assert.equal(await altair.retryJob("mail", job), "redelivered");
  assert.equal((await receive()).value, "job");
  await assert.rejects(altair.cancelJob("mail", "jobs/0@99"), { code: "ALT-4001" });

  const lossy = await clientThatLosesAResponse(context, true);
  await assert.rejects(lossy.retryJob("mail", job), { definite: false });
  assert.equal((await altair.request("GET", "/topics/jobs/messages")).messages.length, 3);
});

test("only a job that has not started is cancelled, also by the receipt of a delayed message", options, async () => {
  await altair.createTopic({ name: "parcels", partitions: 1 });
  await altair.request("POST", "/queues", { name: "packing", topics: ["parcels"], lease: "1h" });
  const running = await altair.produce({ topic: "parcels", value: "running", delay: "1ms" });
  await altair.request("POST", "/queues/packing/receive", { wait: "20s" });
  assert.equal(await altair.cancelWaitingJob("packing", running), "running");
  for (const fields of [{}, { delay: "1ms" }, { delay: "1h" }]) {
    const job = await altair.produce({ topic: "parcels", value: "waiting", ...fields });
    assert.equal(await altair.cancelWaitingJob("packing", job), "cancelled");
  }
  assert.equal(await altair.cancelJob("packing", String(running.schedule_id)), true);
  assert.equal(await altair.cancelWaitingJob("packing", "parcels/0@0"), "finished");
});

test("a delayed message is cancelled once, and a lost response does not report it as due", options, async (context) => {
  const schedule = () => altair.produce({ topic: "orders", value: "reminder", delay: "1h" });
  const reminder = await schedule();
  await assert.rejects(altair.retryJob("mail", reminder), /no position/);
  await assert.rejects(altair.cancelDelayed({}), /cancelJob/);
  assert.equal(await altair.cancelDelayed(reminder), true);
  assert.equal(await altair.cancelDelayed(String(reminder.schedule_id)), false);

  const lossy = await clientThatLosesAResponse(context, true);
  await assert.rejects(lossy.cancelDelayed(await schedule()), { definite: false });
});
