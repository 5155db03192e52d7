// Tests the orders of events that a real broker cannot be made to produce on demand.

import assert from "node:assert/strict";
import { EventEmitter, on, once } from "node:events";
import { test } from "node:test";

import { Altair, AltairError } from "../src/index.js";
import { CrashIsolation } from "../src/worker/crash-isolation.js";
import { LeaseKeeper } from "../src/worker/lease-keeper.js";

const options = { timeout: 120_000 };
const HOUR_MS = 3_600_000;
const SETTLED = { settled: 1, refused: [] };

/** @param {string} lease */
const leased = (lease, offset = 0) => ({ topic: "t", partition: 0, offset, timestamp_ms: 1, headers: [], lease });

/**
 * Starts a worker whose requests and handler calls wait until the test takes them with `next` and responds.
 * @param {import("node:test").TestContext} context
 */
function startScriptedWorker(context, settings = {}) {
  const events = new EventEmitter();
  const streams = { receive: on(events, "receive"), settle: on(events, "settle"), job: on(events, "job") };
  const stop = new AbortController();
  const stopped = once(stop.signal, "abort").then(() => ({ messages: [], ...SETTLED }));
  const emit = (/** @type {string} */ name, /** @type {object} */ fields) =>
    Promise.race([stopped, new Promise((respond) => events.emit(name, { ...fields, respond }))]);
  context.mock.method(globalThis, "fetch", async (/** @type {Request} */ request) => {
    if (request.method === "GET") return Response.json({ mode: "queue", settings: { lease_ms: HOUR_MS } });
    const fields = { ...(await request.json()), status: request.headers.get("altair-worker") };
    return Response.json(await emit(fields.max ? "receive" : "settle", fields));
  });
  const client = new Altair(["http://a.invalid", "http://b.invalid"]);
  const defaults = { queue: "q", signal: stop.signal, onError: () => {} };
  const finished = client.work({ ...defaults, ...settings }, (message) => emit("job", { message }));
  context.after(() => {
    stop.abort();
    return finished;
  });
  const next = async (/** @type {keyof typeof streams} */ name) => (await streams[name].next()).value?.[0];
  /** Responds to the next request in this state, after any `isolating` ones. @param {string} state */
  const respond = async (state, response = {}) => {
    let request = await next("receive");
    for (; state !== "isolating" && request.status.includes("=isolating"); request = await next("receive"))
      request.respond({ messages: [] });
    assert.match(
      request.status,
      new RegExp(`^id=[\\w.-]*${process.pid}-[0-9a-f]{8}, state=${state}, oldest_job_ms=\\d+$`),
    );
    if (state !== "working") assert.deepEqual([request.max, request.wait], [1, "0ms"]);
    request.respond({ messages: [], ...response });
    return request.status;
  };
  return { client, next, respond };
}

test("a worker requests a suspect only after its outcomes are confirmed", options, async (context) => {
  const { client, next, respond } = startScriptedWorker(context, { concurrency: 2 });
  await respond("working", { messages: [leased("ordinary")] });
  const job = await next("job");
  await respond("working", { isolate_ms: HOUR_MS });
  await respond("isolating");
  assert.doesNotMatch(await respond("isolating"), /oldest_job_ms=0/);
  job.respond();
  const outcome = await next("settle");
  await respond("isolating");
  outcome.respond(SETTLED);
  await respond("empty", { messages: [leased("suspect", 1)], isolate_ms: HOUR_MS });
  const renewal = await next("settle");
  assert.deepEqual(renewal.extend, ["suspect"]);
  renewal.respond(SETTLED);
  (await next("job")).respond();
  (await next("settle")).respond(SETTLED);
  await respond("empty");
  assert.match((await next("receive")).status, /state=working/);
  assert.equal(client.metrics().failovers, 0);
});

test("an isolation covers all queues, and does not end during an `empty` request", () => {
  const isolation = new CrashIsolation();
  const states = (/** @type {number} */ now) => ["a", "b"].map((queue) => isolation.selectState(queue, true, now));
  for (const queue of ["a", "b"]) isolation.recordRequest(queue, "working", 0);
  isolation.recordResponse("a", "working", 2000, 0);
  assert.equal(states(0)[0], "isolating");
  isolation.recordResponse("b", "working", HOUR_MS, 0);
  assert.deepEqual(states(0), ["empty", "isolating"]);
  isolation.recordRequest("a", "empty", 0);
  isolation.recordRequest("b", "isolating", 0);
  isolation.recordResponse("b", "isolating", undefined, 0);
  assert.deepEqual([states(999)[1], states(5000)[1]], [undefined, "isolating"]);
  isolation.recordResponse("a", "empty", 2000, 5000);
  assert.deepEqual([states(6999)[1], states(7000)[1]], ["isolating", "working"]);
});

test("a running job adopts the lease of its redelivery", options, async (context) => {
  const { next, respond } = startScriptedWorker(context, { concurrency: 3 });
  await respond("working", { messages: [leased("old")] });
  const job = await next("job");
  await respond("working", { messages: [leased("new"), leased("other", 1)] });
  assert.deepEqual([(await next("job")).message.offset, job.message.signal.aborted], [1, false]);
  job.respond();
  assert.deepEqual((await next("settle")).done, ["new"]);
});

test("an overdue job is reported in the state `empty`, and fails once per time limit", options, async (context) => {
  const { next, respond } = startScriptedWorker(context, { concurrency: 2, timeLimit: 1000 });
  await respond("working", { messages: [leased("old")] });
  (await next("settle")).respond(SETTLED);
  // A redelivery that takes longer than the time limit fails, which starts the next period.
  let outcome;
  do {
    await respond("working", { messages: [leased("early")] });
    outcome = await next("settle");
    outcome.respond(SETTLED);
  } while (outcome.failed);
  assert.deepEqual([outcome.release, Boolean(outcome.after)], [["early"], true]);
  await respond("working", { isolate_ms: HOUR_MS });
  assert.match(await respond("empty", { messages: [leased("new")], isolate_ms: HOUR_MS }), /oldest_job_ms=[1-9]/);
  (await next("settle")).respond(SETTLED);
  assert.deepEqual((await next("settle")).failed, ["new"]);
});

test("only concurrent workers cause a warning, and only one", options, async (context) => {
  const warn = context.mock.method(console, "warn", () => {});
  const { client, next } = startScriptedWorker(context);
  await next("receive");
  for (const count of [0, 1, 1]) {
    assert.equal(warn.mock.callCount(), count);
    await client.work({ queue: "other", signal: AbortSignal.abort() }, () => {});
  }
  assert.match(warn.mock.calls[0]?.arguments[0], /another queue worker/);
});

test("a failure names its location, even after a long message", options, async (context) => {
  const { next, respond } = startScriptedWorker(context);
  const charge = async () => {
    throw new Error("x".repeat(2000));
  };
  await respond("working", { messages: [leased("job")] });
  (await next("job")).respond(charge());
  const { reason } = await next("settle");
  assert.match(reason, /^x+\n {2}at charge \(crash-isolation\.test\.js:\d+:\d+\)/);
  assert.equal(reason.length, 1000);
});

test("a worker holds one unprotected last attempt", options, async (context) => {
  const { next, respond } = startScriptedWorker(context, { concurrency: 3 });
  for (const [offset, lease] of ["first", "second"].entries())
    await respond("working", { messages: [{ ...leased(lease, offset), last_attempt: true }] });
  assert.deepEqual((await next("settle")).release, ["second"]);
});

test("a late refusal of the old token does not affect an adopted lease", options, async () => {
  const events = new EventEmitter();
  const send = async (/** @type {string} */ _, /** @type {any} */ { extend }) => {
    events.emit(extend[0]);
    lease.tryAdopt("new", performance.now());
    return extend[0] === "old" ? { error: new AltairError({ code: "ALT-8102", definite: true }) } : { body: SETTLED };
  };
  const listener = { onError: assert.ifError, onFatalError: assert.ifError, onProgress: () => {} };
  const keeper = new LeaseKeeper(/** @type {any} */ ({ send }), HOUR_MS, listener);
  const lease = keeper.hold("old", performance.now() - HOUR_MS / 2);
  await once(events, "new");
  await keeper.close();
  assert.equal(lease.signal.aborted, false);
});
