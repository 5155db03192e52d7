// The worker that the conformance suite runs. Each message's value selects what its handler does.
// Usage: node conformance-driver.js URL[,URL...] QUEUE[,QUEUE...] CONCURRENCY PREFETCH

import { once } from "node:events";
import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Altair, Reject, Retry } from "../src/index.js";
import { runCommands } from "./conformance-producer.js";

/** @import { QueueMessage } from "../src/index.js" */

/** Resolves when the line is written, because a kill loses buffered lines. @param {string} line */
const print = (line) => new Promise((resolve) => process.stdout.write(`${line}\n`, resolve));

/** @param {any} error */
const printError = (error) => print(`error ${error.code || error.message}`);

/** @param {QueueMessage} message */
async function handle(message) {
  const { id, action, ms = 0, times = 0, path } = message.json();
  const delivery = `${id} ${message.attempt}`;
  await print(`start ${delivery}`);
  try {
    if (action === "fail" && (times === 0 || message.attempt <= times)) throw new Error("poison");
    if (action === "reject") throw new Reject("unwanted");
    if (action === "retry" && message.attempt <= times) throw new Retry(ms);
    if (action === "hold") {
      while (!existsSync(path) && !message.signal.aborted) await sleep(20);
      if (message.signal.aborted) await print(`lost ${delivery}`);
      while (!existsSync(path)) await sleep(20);
    }
    if (action === "hang") {
      if (!message.signal.aborted) await once(message.signal, "abort");
      await print(`lost ${delivery}`);
      await new Promise(() => {});
    }
    if ((!action || action === "fail" || action === "crash") && ms > 0) await sleep(ms);
    if (action === "crash") process.kill(process.pid, "SIGKILL");
  } finally {
    await print(`end ${delivery}`);
  }
}

async function work() {
  const stop = new AbortController();
  process.once("SIGTERM", () => stop.abort());
  const source = name.includes(",") ? { queues: name.split(",") } : { queue: name };
  const limits = { concurrency: Number(concurrency), prefetch: Number(prefetch), timeLimit: timeLimit || undefined };
  await altair.work({ ...source, ...limits, signal: stop.signal }, handle);
  await print("stopped");
}

const [urls = "", name = "", concurrency, prefetch] = process.argv.slice(2);
const { ALTAIR_USER: user, ALTAIR_PASSWORD: password, DRIVER_MODE: mode, DRIVER_TIME_LIMIT: timeLimit } = process.env;
const timeout = Number(process.env.DRIVER_TIMEOUT_MS) || undefined;
const altair = new Altair(urls.split(","), { timeout, ...(user ? { user, password } : {}) });
try {
  if (mode === "produce") await runCommands(altair, name);
  else if (mode === "create-topic") await altair.createTopic({ name }).then(() => print("created"), printError);
  else await work();
} catch (error) {
  await printError(error);
  process.exitCode = 1;
}
