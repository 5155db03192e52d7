// The worker that the conformance suite runs. Each message's value selects what its handler does.
// Usage: node conformance-driver.js URL[,URL...] QUEUE CONCURRENCY PREFETCH

import { existsSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

import { Altair, AltairError, Reject, Retry } from "../src/index.js";

/** @import { QueueMessage } from "../src/index.js" */

/** Resolves when the line is written, because a kill loses buffered lines. @param {string} line */
const print = (line) => new Promise((resolve) => process.stdout.write(`${line}\n`, resolve));

/** @param {QueueMessage} message */
async function handle(message) {
  const { id, action, ms = 0, times = 0, path } = message.json();
  const delivery = `${id} ${message.attempt}`;
  await print(`start ${delivery}`);
  try {
    if (action === "fail") throw new Error("poison");
    if (action === "reject") throw new Reject("unwanted");
    if (action === "retry" && message.attempt <= times) throw new Retry(ms);
    if (action === "hold") {
      while (!existsSync(path) && !message.signal.aborted) await sleep(20);
      if (message.signal.aborted) await print(`lost ${delivery}`);
      while (!existsSync(path)) await sleep(20);
    }
    if (!action && ms > 0) await sleep(ms);
  } finally {
    await print(`end ${delivery}`);
  }
}

const [urls = "", queue = "", concurrency, prefetch] = process.argv.slice(2);
const { ALTAIR_USER: user, ALTAIR_PASSWORD: password } = process.env;
const altair = new Altair(urls.split(","), user ? { user, password } : {});
const stop = new AbortController();
process.on("SIGTERM", () => stop.abort());
try {
  const limits = { concurrency: Number(concurrency), prefetch: Number(prefetch) };
  await altair.work({ queue, ...limits, signal: stop.signal }, handle);
  await print("stopped");
} catch (error) {
  if (!(error instanceof AltairError)) throw error;
  await print(`error ${error.code}`);
  process.exitCode = 1;
}
