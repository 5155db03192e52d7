// Tests of shared requests that the conformance suite cannot express, against a real broker.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { after, before, test } from "node:test";

import { context, propagation, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { W3CTraceContextPropagator } from "@opentelemetry/core";

import { startBroker } from "../../real-broker.js";
import { Altair } from "../src/index.js";

const options = { timeout: 120_000 };
/** @type {Awaited<ReturnType<typeof startBroker>>} */
let broker;

before(async () => {
  broker = await startBroker();
});
after(() => broker.stop());

/** @param {string} topic */
async function connect(topic) {
  await new Altair(broker.address).createTopic({ name: topic, partitions: 1 });
  return new Altair(broker.address);
}

/** @param {Altair} altair @param {string} topic @returns {Promise<any[]>} */
const read = async (altair, topic) => (await altair.request("GET", `/topics/${topic}/messages`)).messages;

test("each call of a shared request has its own OpenTelemetry context", options, async () => {
  context.setGlobalContextManager(new AsyncLocalStorageContextManager());
  propagation.setGlobalPropagator(new W3CTraceContextPropagator());
  const altair = await connect("traced");
  const produce = () => altair.produce({ topic: "traced", value: 1 });
  const spans = ["1", "2"].map((digit) => ({ traceId: digit.repeat(32), spanId: digit.repeat(16), traceFlags: 1 }));
  await Promise.all([
    ...spans.map((span) => context.with(trace.setSpanContext(context.active(), span), produce)),
    produce(),
  ]);
  assert.equal(altair.metrics().requests, 1);
  assert.deepEqual(
    (await read(altair, "traced")).map(({ headers }) => headers[0]?.value),
    [...spans.map((span) => `00-${span.traceId}-${span.spanId}-01`), undefined],
  );
});

test("a library that replaces fetch can trace lone calls, but not those of others", options, async (t) => {
  const [altair, original] = [await connect("patched"), fetch];
  t.mock.method(globalThis, "fetch", (/** @type {Request} */ request) => {
    request.headers.set("traceparent", `00-${"1".repeat(32)}-${"1".repeat(16)}-01`);
    return original(request);
  });
  const produce = () => altair.produce({ topic: "patched", value: 1 });
  await produce();
  await produce();
  await Promise.all([produce(), produce()]);
  assert.deepEqual(
    (await read(altair, "patched")).map(({ headers }) => headers.length),
    [1, 1, 0, 0],
  );
});

test("requests use the dispatcher of fetch, and decode text that spans several reads", options, async (t) => {
  const [altair, value] = [await connect("text"), "€".repeat(300_000)];
  const dispatch = t.mock.method(Reflect.get(globalThis, Symbol.for("undici.globalDispatcher.1")), "dispatch");
  await altair.produce({ topic: "text", value });
  assert.ok((await read(altair, "text"))[0].value === value);
  assert.ok(dispatch.mock.callCount() >= 2);
});

test("messages with a delay of 0 keep the order of their key across a retry", options, async (t) => {
  const [altair, original] = [await connect("undelayed"), fetch];
  const mocked = t.mock.method(globalThis, "fetch", original);
  const produce = (/** @type {string | number} */ delay) =>
    altair.produce({ topic: "undelayed", key: "k", value: String(delay), delay });
  for (const delay of [0, "0s"]) {
    const hasFailed = new Promise((resolve) => {
      mocked.mock.mockImplementationOnce(async () => {
        resolve(undefined);
        throw new TypeError("fetch failed");
      });
    });
    await Promise.all([produce(delay), hasFailed.then(() => produce("0ms"))]);
  }
  assert.deepEqual(
    (await read(altair, "undelayed")).map(({ value }) => value),
    ["0", "0ms", "0s", "0ms"],
  );
});

test("calls share a request only if the token source gives them the same token", options, async (t) => {
  await connect("tenants");
  const [tenant, original] = [new AsyncLocalStorage(), fetch];
  /** @type {string[]} */
  const requests = [];
  t.mock.method(globalThis, "fetch", async (/** @type {Request} */ request) => {
    if (request.method !== "POST") return original(request);
    const values = (await request.clone().json()).messages.map((/** @type {any} */ message) => message.value);
    requests.push(`${request.headers.get("authorization")}: ${values}`);
    request.headers.delete("authorization");
    return original(request);
  });
  const altair = new Altair(broker.address, { tokenSource: () => String(tenant.getStore()) });
  for (const key of [null, "k"])
    await Promise.all(
      ["a", "b", "a"].map((value) => tenant.run(value, () => altair.produce({ topic: "tenants", key, value }))),
    );
  assert.deepEqual(requests.sort(), ["Bearer a: a", "Bearer a: a", "Bearer a: a,a", "Bearer b: b", "Bearer b: b"]);
});
