// The producer that the conformance suite runs. The suite's README describes its commands.

import { createInterface } from "node:readline";

/** @import { Altair } from "../src/index.js" */

/** @param {number} id @param {Promise<any>} call */
async function report(id, call) {
  const result = await call.catch((error) => ({
    error: error.name === "AbortError" ? "cancelled" : error.code || error.message,
    definite: error.definite,
  }));
  console.log(`result ${JSON.stringify({ id, ...result })}`);
}

/** @param {Altair} altair @param {string} topic @param {{ jobs: number, callers: number }} load */
async function addJobs(altair, topic, { jobs, callers }) {
  let next = 0;
  const add = async () => {
    for (let job = next++; job < jobs; job = next++)
      await altair.produce({ topic, value: job, key: job % 10 ? String(job % 100) : null });
  };
  await Promise.all(Array.from({ length: callers }, add));
}

/** @param {Altair} altair @param {string} topic */
export async function runCommands(altair, topic) {
  /** @type {Map<number, AbortController>} */
  const controllers = new Map();
  for await (const line of createInterface({ input: process.stdin })) {
    for (const {
      id,
      cancel,
      jobs,
      callers,
      size = 0,
      idempotency_key: idempotencyKey,
      delay_ms: delay,
      ...options
    } of JSON.parse(line)) {
      if (cancel) controllers.get(id)?.abort();
      else if (jobs) void report(id, addJobs(altair, topic, { jobs, callers }));
      else {
        const signal = controllers.set(id, new AbortController()).get(id)?.signal;
        void report(
          id,
          altair.produce({ topic, value: String(id).padEnd(size), idempotencyKey, delay, signal, ...options }),
        );
      }
    }
  }
}
