// Runs one load with the JavaScript SDK or with BullMQ. ../measurement.py describes the protocol.
import { ok } from "node:assert";
import { setTimeout as sleep } from "node:timers/promises";
import { Altair } from "../../../clients/javascript/src/index.js";

/** @typedef {{ add(delay?: number): Promise<unknown>, work(handlers: number, handle: (job: unknown) => void): unknown }} Jobs */

const QUEUE = "jobs";
const JOB = { text: "x".repeat(200) };
const DELAY_MS = 3_600_000;
const BACKLOG_CALLERS = 64;
const IDLE_MS = 15;

const [library, addresses = "", operation] = process.argv.slice(2);
const [concurrency = 0, seconds = 0, backlog = 0] = process.argv.slice(5).map(Number);
const connectAltair = () => new Altair(addresses.split(","));

/** @returns {Jobs} */
function altairJobs() {
  const client = connectAltair();
  return {
    add: (delay) => client.produce({ topic: QUEUE, value: JOB, ...(delay && { delay }) }),
    work: (handlers, handle) => client.work({ queue: QUEUE, concurrency: handlers }, async (job) => handle(job.json())),
  };
}

/** @returns {Promise<Jobs>} */
async function bullmqJobs() {
  const { Queue, Worker } = await import("bullmq");
  const connection = { url: `redis://${addresses}` };
  const queue = new Queue(QUEUE, { connection });
  return {
    add: (delay = 0) => queue.add("job", JOB, { delay, removeOnComplete: true }),
    work: (handlers, handle) =>
      new Worker(QUEUE, async (job) => handle(job.data), { connection, concurrency: handlers }),
  };
}

/** @type {(count: number, run: (caller: number) => Promise<unknown>) => Promise<unknown>} */
const runCallers = (count, run) => Promise.all(Array.from({ length: count }, (_, caller) => run(caller)));

/**
 * Lets each caller repeat a call, first to warm up and then measured.
 * @param {(caller: number) => Promise<unknown>} call
 */
async function repeat(call, idleMs = 0) {
  /** @param {number} duration in seconds */
  const runFor = async (duration) => {
    /** @type {number[]} */
    const latencies = [];
    const until = performance.now() + duration * 1000;
    await runCallers(concurrency, async (caller) => {
      do {
        const started = performance.now();
        await call(caller);
        latencies.push(performance.now() - started);
        if (idleMs) await sleep(idleMs);
      } while (performance.now() < until);
    });
    return latencies;
  };
  await runFor(seconds / 3);
  console.log("start");
  const latencies = await runFor(seconds);
  console.log(`end ${latencies.length}`);
  console.log(`latencies ${latencies.join(" ")}`);
}

/**
 * Adds the backlog, and returns a handler that reports its first and its last job.
 * @returns {Promise<(job: unknown) => void>}
 */
async function addBacklog() {
  let [added, handled] = [0, 0];
  await runCallers(BACKLOG_CALLERS, async () => {
    while (added++ < backlog) await jobs.add();
  });
  return () => {
    if (++handled === 1) console.log("start");
    if (handled === backlog) console.log(`end ${backlog}\nlatencies`);
  };
}

const jobs = library === "altair" ? altairJobs() : await bullmqJobs();
if (operation === "add" || operation === "add-delayed") {
  await repeat(() => jobs.add(operation === "add" ? undefined : DELAY_MS));
} else if (operation === "finish") {
  jobs.work(concurrency, await addBacklog());
} else if (operation === "start") {
  /** @type {((job: unknown) => void)[]} */
  const waiting = [];
  jobs.work(8, (job) => waiting.shift()?.(job));
  await repeat(() => Promise.all([new Promise((resolve) => waiting.push(resolve)), jobs.add()]), IDLE_MS);
} else if (operation === "subscribe") {
  const handle = await addBacklog();
  const subscription = connectAltair().subscribe({ topics: [QUEUE], groupId: "readers", fromBeginning: true });
  subscription.on("message", (message) => handle(message.json()));
} else if (operation === "lookup") {
  const client = connectAltair();
  await runCallers(concurrency, (caller) => client.put(QUEUE, String(caller), JOB));
  await repeat(async (caller) => ok(await client.get(QUEUE, String(caller)), "a key is missing"));
} else {
  throw new Error(`unknown operation: ${operation}`);
}
await sleep(DELAY_MS);
