// Tests the queue worker against a real broker. The conformance suite adds killed brokers and revoked credentials.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { getEventListeners, once } from "node:events";
import http from "node:http";
import { text } from "node:stream/consumers";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { freePorts, startBroker } from "../../real-broker.js";
import { Altair, Reject, Retry } from "../src/index.js";

/** @import { TestContext } from "node:test" */
/** @import { QueueMessage } from "../src/index.js" */

const options = { timeout: 120_000 };
const KEYED = { mode: "keyed-queue" };
/** @type {import("../../real-broker.js").RealBroker} */
let broker;
/** @type {Altair} */
let altair;

before(async () => {
  broker = await startBroker();
  altair = new Altair(broker.address);
}, options);

after(() => broker?.stop(), options);

/** @param {number} count @param {(index: number) => string | Uint8Array} [keyOf] */
const numbered = (count, keyOf) => Array.from({ length: count }, (_, value) => ({ value, key: keyOf?.(value) }));

/** Creates a topic and a queue of the same name. @param {string} name @param {{ value: unknown }[]} messages */
async function createQueue(name, messages, settings = {}) {
  await altair.ensureTopic({ name, partitions: 1 });
  const defaults = { lease: "10m", backoff_initial_ms: 10, backoff_max_ms: 10 };
  await altair.request("POST", "/queues", { name, topics: [name], ...defaults, ...settings });
  await altair.produceBatch({ topic: name, messages });
}

/** @param {string} queue */
const describeQueue = (queue) => altair.request("GET", `/queues/${queue}`);

/** @param {TestContext} context @param {() => unknown} condition */
async function waitUntil({ signal }, condition) {
  while (!(await condition())) await sleep(50, undefined, { signal });
}

/**
 * @param {TestContext} context
 * @param {Parameters<Altair["work"]>[0]} settings
 * @param {(message: QueueMessage) => unknown} handler
 */
function startWorker(context, settings, handler, client = altair) {
  const controller = new AbortController();
  const { signal } = controller;
  /** @type {any[]} */
  const errors = [];
  const finished = client.work({ signal, onError: (error) => errors.push(error), ...settings }, handler);
  context.after(() => controller.abort());
  const stop = async () => {
    controller.abort();
    await finished;
    assert.deepEqual(getEventListeners(signal, "abort"), []);
  };
  const drain = () =>
    waitUntil(context, async () => (await describeQueue(settings.queue)).lag_records === 0).then(stop);
  return { errors, finished, stop, drain };
}

/**
 * Returns a client whose requests pass through a proxy, and the exchanges that the proxy forwarded.
 * @param {TestContext} context
 * @param {(request: any) => unknown} [shouldDrop]
 */
async function startProxy(context, shouldDrop) {
  /** @type {{ request: any, response: any }[]} */
  const exchanges = [];
  const proxy = http.createServer(async (incoming, outgoing) => {
    try {
      const body = (await text(incoming)) || undefined;
      const request = JSON.parse(body ?? "{}");
      if (await shouldDrop?.(request)) return void outgoing.destroy();
      const headers = { "content-type": "application/json" };
      const upstream = await fetch(broker.address + incoming.url, { method: incoming.method, headers, body });
      const response = await upstream.json();
      exchanges.push({ request, response });
      outgoing.writeHead(upstream.status).end(JSON.stringify(response));
    } catch {
      outgoing.destroy();
    }
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  context.after(() => proxy.close().closeAllConnections());
  const { port } = /** @type {import("node:net").AddressInfo} */ (proxy.address());
  const received = () => exchanges.flatMap(({ response }) => response.messages ?? []);
  return { client: new Altair(`http://127.0.0.1:${port}`), exchanges, received };
}

describe("a worker", { concurrency: true }, () => {
  test("acknowledges, fails, retries and rejects, whatever the handler throws", options, async (context) => {
    const thrown = [
      new Retry("10ms"),
      new Reject("unwanted"),
      new Error(`a${"😀".repeat(600)}`),
      null,
      Object.create(null),
    ];
    await altair.ensureTopic({ name: "dead", partitions: 1 });
    await createQueue("outcomes", numbered(thrown.length), { max_attempts: 2, dead_letters: "dead" });
    /** @type {number[]} */
    const attempts = [];
    await startWorker(context, { queue: "outcomes", concurrency: 8 }, (message) => {
      attempts[message.json()] = message.attempt;
      if (message.attempt < 4) throw thrown[message.json()];
    }).drain();
    assert.deepEqual(attempts, [4, 1, 2, 2, 2]);
    const { dead_letters: letters } = await altair.request("GET", "/dlq/dead/messages");
    assert.deepEqual(
      letters.map((/** @type {any} */ { value, reason, error }) => `${value} ${reason} ${error.slice(0, 3)}`).sort(),
      ["1 rejected unw", "2 attempts a😀", "3 attempts nul", "4 attempts the"],
    );
  });

  test("turns an outcome that the broker rejects into a failed attempt", options, async (context) => {
    const thrown = [new Reject("no dead-letter topic"), new Retry(Number.MAX_SAFE_INTEGER - 1), undefined];
    await createQueue("fallback", numbered(3));
    /** @type {number[]} */
    const attempts = [];
    const worker = startWorker(context, { queue: "fallback", concurrency: 3 }, ({ offset, attempt }) => {
      attempts[offset] = attempt;
      if (attempt === 1 && thrown[offset]) throw thrown[offset];
    });
    await worker.drain();
    assert.deepEqual(attempts, [2, 2, 1]);
    // The broker rejected only the lease with the delay, and not the whole request.
    assert.match(worker.errors.join(), /at most 7 days/);
  });

  test("keeps the order of binary keys through failures and lost requests", options, async (context) => {
    const messages = numbered(300, (index) => Uint8Array.of(250 + (index % 3)));
    await createQueue("ordered", messages, KEYED);
    let requests = 0;
    const { client, exchanges } = await startProxy(context, () => ++requests % 7 === 0);
    const failing = new Set([40, 41, 150, 290]);
    /** @type {number[]} */
    const completed = [];
    const handler = async (/** @type {QueueMessage} */ { offset }) => {
      await sleep(offset % 2 ? 0 : 3);
      if (failing.delete(offset)) throw offset % 2 ? new Retry(5) : new Error("once");
      completed.push(offset);
    };
    await startWorker(context, { queue: "ordered", concurrency: 8 }, handler, client).drain();
    const byKey = (/** @type {number[]} */ values) => values.toSorted((a, b) => (a % 3) - (b % 3));
    assert.deepEqual(byKey(completed), byKey([...messages.keys()]));
    assert.ok(exchanges.some(({ request }) => request.done?.length > 1));
  });

  test("retries a lost acknowledgement before it sends later ones", options, async (context) => {
    await createQueue("overtaken", numbered(3));
    let [settleCount, handledCount] = [0, 0];
    const { client, exchanges, received } = await startProxy(context, async (request) => {
      if (!request.done || ++settleCount > 1) return false;
      await waitUntil(context, () => handledCount === 3);
      return true;
    });
    const handler = async () => {
      await waitUntil(context, () => handledCount === 0 || settleCount > 0);
      handledCount += 1;
    };
    await startWorker(context, { queue: "overtaken" }, handler, client).drain();
    assert.equal(exchanges.flatMap(({ request }) => request.done ?? [])[0], received()[0].lease);
  });

  test("serves other keys during a slow one, and releases the rest when it stops", options, async (context) => {
    await createQueue(
      "stopping",
      numbered(4, () => "slow"),
      KEYED,
    );
    let canFinish = false;
    /** @type {QueueMessage[]} */
    const started = [];
    const worker = startWorker(context, { queue: "stopping", concurrency: 4 }, async (message) => {
      started.push(message);
      await waitUntil(context, () => canFinish || message.key !== "slow");
    });
    await waitUntil(context, () => started.length === 1);
    await altair.produce({ topic: "stopping", key: "fast", value: Uint8Array.of(255, 0) });
    await waitUntil(context, () => started.length === 2);
    const stopped = worker.stop();
    await waitUntil(context, async () => (await describeQueue("stopping")).leased_records === 1);
    canFinish = true;
    await stopped;
    assert.deepEqual(
      started.map(({ value, signal }) => [value, signal.aborted]),
      [
        ["0", false],
        [Uint8Array.of(255, 0), false],
      ],
    );
    const { messages } = await altair.request("POST", "/queues/stopping/receive", {
      max: 9,
      in_order: true,
      wait: "20s",
    });
    assert.deepEqual(
      messages.map((/** @type {any} */ { value }) => value),
      ["1", "2", "3"],
    );
    await altair.produce(/** @type {any} */ (started[1]));
  });

  test("holds at most concurrency + prefetch unfinished messages", options, async (context) => {
    await createQueue("bounded", numbered(60));
    const { client, received } = await startProxy(context);
    /** @type {number[]} */
    const heldCounts = [];
    const handler = () => heldCounts.push(received().length - heldCounts.length);
    await startWorker(context, { queue: "bounded", concurrency: 2, prefetch: 3 }, handler, client).drain();
    assert.ok(Math.max(...heldCounts) <= 5, String(heldCounts));
    assert.equal(client.metrics().messagesConsumed, 60);
  });

  test("renews a lease, and aborts the message's signal once it cannot", options, async (context) => {
    await createQueue("renewed", numbered(1));
    const renewalCount = () => proxy.exchanges.filter(({ request }) => request.extend?.length).length;
    /** @type {Awaited<ReturnType<typeof startProxy>>} */
    const proxy = await startProxy(context, (request) => request.extend?.length && renewalCount() >= 2);
    let reason = "";
    const handler = async (/** @type {QueueMessage} */ { signal }) => {
      if (reason && renewalCount() >= 2) return;
      await waitUntil(context, () => signal.aborted);
      reason = signal.reason.code;
      throw new Retry(0);
    };
    await startWorker(context, { queue: "renewed", lease: "1s" }, handler, proxy.client).drain();
    assert.equal(reason, "ALT-8102");
  });

  test("starts a redelivered key only after its previous handler has returned", options, async (context) => {
    await createQueue(
      "superseded",
      numbered(2, () => "k"),
      KEYED,
    );
    const { client, received } = await startProxy(context);
    /** @type {string[]} */
    const events = [];
    const handler = async (/** @type {QueueMessage} */ { offset, attempt, signal }) => {
      events.push(`start ${offset}`);
      if (offset === 0 && attempt === 1) {
        await altair.request("POST", "/queues/superseded/settle", { release: received().map(({ lease }) => lease) });
        await waitUntil(context, () => signal.aborted);
        await describeQueue("superseded");
      }
      events.push(`end ${offset}`);
    };
    await startWorker(context, { queue: "superseded", concurrency: 4 }, handler, client).drain();
    assert.deepEqual(events, ["start 0", "end 0", "start 0", "end 0", "start 1", "end 1"]);
  });

  test("reports an outage, and can be stopped during it", options, async (context) => {
    const client = new Altair(`http://127.0.0.1:${(await freePorts(1))[0]}`);
    const worker = startWorker(context, { queue: "any" }, () => {}, client);
    await waitUntil(context, () => client.metrics().retries >= 3);
    await worker.stop();
    assert.equal(worker.errors.length, 1);
  });

  test("rejects if onError fails or the queue is deleted", options, async (context) => {
    await createQueue("fatal", numbered(1));
    const onError = (/** @type {unknown} */ error) => Promise.reject(error);
    const failing = startWorker(context, { queue: "fatal", onError }, () => assert.fail("poison"));
    await assert.rejects(failing.finished, /poison/);
    const deleting = startWorker(context, { queue: "fatal" }, () => altair.request("DELETE", "/queues/fatal"));
    await assert.rejects(deleting.finished, { status: 404 });
    await assert.rejects(
      altair.work({ queue: "fatal" }, () => {}),
      { status: 404 },
    );
  });

  test("fails over, and lets its process exit after a stop", options, async (context) => {
    await createQueue("exiting", [{ value: { id: 7 } }]);
    const driver = fileURLToPath(new URL("conformance-driver.js", import.meta.url));
    const addresses = `http://127.0.0.1:${(await freePorts(1))[0]},${broker.address}`;
    const child = spawn(process.execPath, [driver, addresses, "exiting", "2", "10"]);
    context.after(() => child.kill("SIGKILL"));
    child.stdout.once("data", () => child.kill("SIGTERM"));
    const [output, [exitCode]] = await Promise.all([text(child.stdout), once(child, "exit")]);
    assert.deepEqual([output, exitCode], ["start 7 1\nend 7 1\nstopped\n", 0]);
    assert.equal((await describeQueue("exiting")).lag_records, 0);
  });
});

/** @param {number} ms */
const blockEventLoop = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

test("timers run between handlers that block the event loop", options, async (context) => {
  await createQueue("busy", numbered(4));
  let firedTimers = 0;
  /** @type {number[]} */
  const observed = [];
  await startWorker(context, { queue: "busy", concurrency: 4 }, () => {
    observed.push(firedTimers);
    setTimeout(() => firedTimers++);
    blockEventLoop(30);
  }).drain();
  assert.deepEqual(observed, [0, 1, 2, 3]);
});

test("a message whose lease expired while the event loop was blocked is not started", options, async (context) => {
  await createQueue("blocked", numbered(2));
  /** @type {{ attempt: number, isLost: boolean }[]} */
  const handled = [];
  await startWorker(context, { queue: "blocked", concurrency: 2, lease: 1000 }, (message) => {
    if (handled.length === 0) blockEventLoop(1050);
    handled.push({ attempt: message.attempt, isLost: message.signal.aborted });
  }).drain();
  assert.equal(handled.shift()?.isLost, true);
  assert.ok(handled.length > 0 && handled.every(({ attempt }) => attempt > 1), JSON.stringify(handled));
});

test("invalid options and an aborted signal cause no request", options, async () => {
  const client = new Altair(broker.address);
  const work = (/** @type {object} */ settings) => client.work({ queue: "q", ...settings }, () => {});
  const invalid = {
    queue: "..",
    concurrency: 0,
    prefetch: -1,
    lease: 30,
    signal: new AbortController(),
    onError: 1,
    group: "g",
  };
  for (const [name, value] of Object.entries(invalid))
    await assert.rejects(work({ [name]: value }), { name: "TypeError", message: new RegExp(name) });
  for (const delay of [-1, Number.NaN, "30", "soon", "1.2.3s", "1constructor"])
    assert.throws(() => new Retry(delay), TypeError);
  assert.deepEqual(
    [0.5, "1.5s", "2m", "1d"].map((delay) => new Retry(delay).delayMs),
    [1, 1500, 120_000, 86_400_000],
  );
  await work({ signal: AbortSignal.abort() });
  assert.equal(client.metrics().requests, 0);
});

test("subscribing with the name of a queue points to work()", options, async () => {
  await createQueue("jobs", numbered(1));
  for (const settings of [
    { topics: "jobs", group: "jobs" },
    { topics: "*", groupId: "jobs" },
    { topics: "jobs", group: "jobs", from: "latest" },
  ]) {
    const first = altair.subscribe(settings)[Symbol.asyncIterator]().next();
    await assert.rejects(first, { code: "ALT-8101", hint: /work\(\{ queue: "jobs" \}/ });
  }
});
