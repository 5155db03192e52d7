// Tests the queue worker against a real broker. The conformance suite adds killed brokers and revoked credentials.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import http from "node:http";
import { text } from "node:stream/consumers";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { freePorts, startBroker } from "../../real-broker.js";
import { Altair, Reject, Retry } from "../src/index.js";
import { runHandler } from "../src/testing.js";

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

const hang = () => new Promise(() => {});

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
 * @param {Parameters<Altair["work"]>[0] | import("../src/worker/work-options.js").PriorityWorkOptions} settings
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
  const drain = async () => {
    for (const queue of ("queues" in settings && settings.queues) || [settings.queue ?? ""])
      await waitUntil(context, async () => (await describeQueue(queue)).lag_records === 0);
    await stop();
  };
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

  test("tells the handler which attempt is the last", options, async (context) => {
    await createQueue("last", numbered(1), { max_attempts: 2, discard: true });
    const worker = startWorker(context, { queue: "last" }, ({ lastAttempt }) => Promise.reject(lastAttempt));
    await worker.drain();
    assert.deepEqual(worker.errors, [false, true]);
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
});

describe("a worker with slow handlers", { concurrency: true }, () => {
  for (const [queue, settings] of Object.entries({ "slow-plain": {}, "slow-keyed": KEYED }))
    test(`receives no message twice from ${queue}`, options, async (context) => {
      const messages = numbered(4, () => "k");
      await createQueue(queue, messages, settings);
      const { client, received } = await startProxy(context);
      const concurrency = settings === KEYED ? 4 : 1;
      await startWorker(context, { queue, concurrency }, () => sleep(1300), client).drain();
      assert.equal(received().length, messages.length);
    });

  test("fails a job at the time limit, and ignores its later result", options, async (context) => {
    await createQueue("limited", numbered(1));
    /** @type {any[]} */
    const reasons = [];
    const worker = startWorker(context, { queue: "limited", timeLimit: "0.5s" }, async ({ attempt, signal }) => {
      if (attempt === 1) await once(signal, "abort");
      reasons.push(signal.reason);
    });
    await worker.drain();
    assert.deepEqual(reasons, [worker.errors[0], undefined]);
    assert.equal(worker.errors.join(), "TimeoutError: time limit of 500ms exceeded");
  });

  test("applies the time limit during a stop", options, async (context) => {
    await createQueue("limited-stop", numbered(1));
    const worker = startWorker(context, { queue: "limited-stop", timeLimit: "2s" }, () => {
      worker.stop();
      return hang();
    });
    await worker.finished;
    assert.match(worker.errors.join(), /time limit of 2s exceeded/);
    assert.equal((await describeQueue("limited-stop")).leased_records, 0);
  });

  test("releases the message of a hung key with a growing delay", options, async (context) => {
    await createQueue(
      "hung-key",
      numbered(1, () => "k"),
      KEYED,
    );
    const { client, exchanges } = await startProxy(context);
    const delays = () => exchanges.flatMap(({ request }) => (request.after ? Number.parseInt(request.after, 10) : []));
    const worker = startWorker(context, { queue: "hung-key", concurrency: 2, timeLimit: 1000 }, hang, client);
    await waitUntil(context, () => delays().length >= 2);
    await worker.stop();
    assert.ok(Number(delays()[1]) > Number(delays()[0]), String(delays()));
  });
});

// This test advances the process's clock, so no other may run at the same time.
test("a worker fails only if overdue handlers occupy every slot for 30 s", options, async (context) => {
  const start = async (/** @type {string} */ queue, /** @type {(message: QueueMessage) => unknown} */ handler) => {
    await createQueue(queue, numbered(2), { max_attempts: 1, discard: true });
    const worker = startWorker(context, { queue, concurrency: 2, timeLimit: 50 }, handler);
    await waitUntil(context, () => worker.errors.length === 2);
    return worker;
  };
  const recovering = await start("recovering", ({ offset, signal }) => (offset === 0 ? hang() : once(signal, "abort")));
  const startTime = performance.now();
  const hung = await start("hung", hang);
  const realNow = performance.now.bind(performance);
  const skippedMs = startTime + 29_000 - realNow();
  context.mock.method(performance, "now", () => realNow() + skippedMs);
  await assert.rejects(hung.finished, /still running 30s after its time limit/);
  assert.ok(performance.now() - startTime >= 30_000);
  await recovering.stop();
});

test("runHandler builds the message that a broker delivers", options, async (context) => {
  const bytes = Uint8Array.of(255, 0);
  const values = ["é", { a: [1.5, null] }, 7, null, new Date(0), bytes, Uint8Array.of(0, 65), Buffer.from("\ufeffa")];
  const timestamp = new Date();
  /** @type {Pick<import("../src/testing.js").RunHandlerOptions, "key" | "headers">[]} */
  const variants = [
    {},
    { key: "k", headers: { a: "b" } },
    { key: bytes, headers: { a: bytes, b: null, c: Buffer.from("c") } },
  ];
  const messages = values.flatMap((value) => variants.map((variant) => ({ value, timestamp, ...variant })));
  await createQueue("test", messages);
  /** @type {[object[], object[]]} */
  const [delivered, built] = [[], []];
  const collect = (/** @type {object[]} */ list) => (/** @type {QueueMessage} */ message) => {
    list[message.offset] = { ...message, queue: message.queue, lastAttempt: message.lastAttempt };
  };
  await startWorker(context, { queue: "test" }, collect(delivered)).drain();
  for (const [offset, { value, ...fields }] of messages.entries())
    await runHandler(collect(built), value, { ...fields, offset });
  assert.deepEqual(built, delivered);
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

test("a handler that blocks the event loop beyond its time limit has failed", options, async (context) => {
  await createQueue("blocking", numbered(1), { max_attempts: 1, discard: true });
  const worker = startWorker(context, { queue: "blocking", timeLimit: 10 }, () => blockEventLoop(30));
  await worker.drain();
  assert.match(worker.errors.join(), /time limit of 10ms exceeded/);
});

test("a backlog in a higher queue goes first, also with prefetch 0", options, async (context) => {
  await Promise.all([createQueue("high", numbered(20)), createQueue("low", numbered(20))]);
  /** @type {string[]} */
  const started = [];
  await startWorker(context, { queues: ["high", "low"], prefetch: 0 }, ({ queue }) => started.push(queue)).drain();
  // A response that takes longer than 100 ms lets one lower message through.
  assert.ok(started.slice(0, 20).filter((queue) => queue === "high").length >= 15, String(started));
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
  for (const timeLimit of [0, "0s", -1, "5", "soon", Number.NaN, null, "25d"])
    await assert.rejects(work({ timeLimit }), { name: "TypeError", message: /timeLimit/ });
  for (const queues of [undefined, [], ["a", "b", "a"], ["a", ""], ["a", undefined], "a"])
    await assert.rejects(work({ queue: undefined, queues }), { name: "TypeError", message: /queue/ });
  await assert.rejects(work({ queues: ["a"] }), /either queue or queues/);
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

test("a worker leaves an impaired broker, skips a hung one and keeps its lease", options, async (context) => {
  await createQueue("impaired", numbered(1));
  const impaired = http.createServer((request, response) => {
    const { method, headers, url } = request;
    const forwarded = http.request(broker.address + url, { method, headers }, (reply) =>
      reply.pipe(response.writeHead(reply.statusCode ?? 502, { ...reply.headers, "altair-impaired": "true" })),
    );
    request.pipe(forwarded).on("error", () => response.destroy());
  });
  const addresses = [];
  for (const server of [impaired, http.createServer(hang)]) {
    await once(server.listen(0, "127.0.0.1"), "listening");
    context.after(() => server.close().closeAllConnections());
    addresses.push(`http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`);
  }
  const client = new Altair([...addresses, broker.address]);
  const handler = () => waitUntil(context, () => client.metrics().failovers);
  const worker = startWorker(context, { queue: "impaired" }, handler, client);
  await waitUntil(context, async () => (await describeQueue("impaired")).lag_records === 0);
  await worker.stop();
  assert.deepEqual([client.metrics().failovers, client.metrics().requestErrors], [1, 0]);
});
