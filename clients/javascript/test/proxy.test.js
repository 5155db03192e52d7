// Tests the client against responses that a proxy or a gateway sends in place of a broker.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Altair } from "../src/index.js";
import { FakeBroker } from "./fake-broker.js";

const options = { timeout: 60_000 };
const MESSAGE = { topic: "orders", value: "x" };

/** @param {import("node:test").TestContext} context @param {http.RequestListener} listener */
async function serve(context, listener) {
  const server = http.createServer(listener);
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;
}

/** @type {((altair: Altair) => Promise<unknown>)[]} */
const CALLS = [
  (altair) => altair.produce(MESSAGE),
  (altair) => altair.produce({ ...MESSAGE, idempotencyKey: "once" }),
  (altair) => altair.produceBatch({ topic: "orders", messages: [{ value: "x" }] }),
  (altair) => altair.put("orders", "k", "x"),
  (altair) => altair.delete("orders", "k"),
  (altair) => altair.get("orders", "k"),
  (altair) => altair.keys("orders").next(),
  (altair) => altair.createTopic({ name: "orders" }),
  (altair) => altair.ensureTopic({ name: "orders" }),
  (altair) => altair.discover(),
  (altair) => altair.work({ queue: "orders" }, () => {}),
];

test("a response that no broker sent is an unknown outcome of every call", options, async (context) => {
  for (const [status, body] of /** @type {[number, string][]} */ ([
    [200, "{}"],
    [200, ""],
    [200, "null"],
    [200, '{"results": []}'],
    [200, "<html>"],
    [404, '{"code": "NoRoute", "definite": true}'],
  ])) {
    const altair = new Altair(await serve(context, (_, response) => response.writeHead(status).end(body)));
    for (const call of CALLS)
      await assert.rejects(call(altair), { name: "AltairError", code: "", status, definite: false }, `${call} ${body}`);
  }
});

test("no call follows a redirect", options, async (context) => {
  const address = await serve(context, (request, response) =>
    request.url === "/login" ? response.end("{}") : response.writeHead(302, { location: "/login" }).end(),
  );
  for (const call of [...CALLS, (/** @type {Altair} */ altair) => altair.request("POST", "/topics", {})])
    await assert.rejects(call(new Altair(address)), { status: 302, reason: /redirect/ }, String(call));
});

test("a write tries the next address after a proxy's error", options, async (context) => {
  const broker = new FakeBroker();
  const address = await broker.start();
  context.after(() => broker.stop());
  for (const status of [200, 302, 404, 408, 503]) {
    const proxy = await serve(context, (_, response) => response.writeHead(status).end('{"message": "no upstream"}'));
    await new Altair([proxy, address]).produce(MESSAGE);
  }
  assert.equal(broker.log.length, 5);
});

/** Records the path of each request. @param {import("node:test").TestContext} context */
async function serveBroker(context, { isImpaired = true, status = 200 } = {}) {
  /** @type {unknown[]} */
  const paths = [];
  const url = await serve(context, (request, response) => {
    paths.push(request.url);
    response.writeHead(status, isImpaired ? { "altair-impaired": "true" } : {});
    response.end(status === 404 ? '{"code": "ALT-2001", "detail": "no topic", "retriable": false}' : "{}");
  });
  return { url, paths };
}

test("concurrent responses of an impaired broker move the client once", options, async (context) => {
  for (const status of [200, 404]) {
    const settings = [{ status }, {}, { isImpaired: false, status: 502 }, { isImpaired: false }, { isImpaired: false }];
    const brokers = await Promise.all(settings.map((setting) => serveBroker(context, setting)));
    const altair = new Altair(brokers.map(({ url }) => url));
    await Promise.allSettled(Array.from({ length: 20 }, () => altair.request("GET", "/topics")));
    while (!altair.metrics().failovers) await sleep(10, undefined, { signal: context.signal });
    await altair.request("GET", "/brokers");
    assert.deepEqual(brokers[3]?.paths, ["/health/live", "/api/v1/brokers"]);
    const { failovers, retries, requestErrors } = altair.metrics();
    assert.deepEqual([failovers, retries, requestErrors], [1, 0, status === 200 ? 0 : 20]);
  }
});

test("the client stays on an impaired broker without a healthy alternative", options, async (context) => {
  const [first, other] = [await serveBroker(context), await serveBroker(context)];
  const altair = new Altair([first.url, other.url, await serve(context, () => {})]);
  for (let count = 0; count < 20; count += 1) {
    await altair.request("GET", "/topics");
    while (other.paths.length === 0) await sleep(10, undefined, { signal: context.signal });
  }
  assert.deepEqual([other.paths, altair.metrics().failovers], [["/health/live"], 0]);
});
