import assert from "node:assert/strict";
import { test } from "node:test";

import { Reject, Retry } from "altair-client";
import { runHandler } from "altair-client/testing";

test("runHandler classifies a result as a worker does", async () => {
  assert.deepEqual(await runHandler(() => "ignored", 1), { action: "done" });
  for (const [error, outcome] of /** @type {[unknown, object][]} */ ([
    [new Retry("30s"), { action: "release", delay: 30_000 }],
    [new Retry(0), { action: "release", delay: 0 }],
    [new Reject("unwanted"), { action: "rejected", reason: "unwanted" }],
    [new Error("x".repeat(2000)), { action: "failed", reason: "x".repeat(1000) }],
    [undefined, { action: "failed", reason: "undefined" }],
  ]))
    assert.deepEqual(await runHandler(() => Promise.reject(error), 1), { ...outcome, error });
});

test("runHandler passes the state of the delivery to the handler", async () => {
  /** @type {unknown[]} */
  const seen = [];
  const handler = (/** @type {import("altair-client").QueueMessage} */ { queue, attempt, lastAttempt, signal }) =>
    seen.push([queue, attempt, lastAttempt, signal.reason?.code]);
  await runHandler(handler, 1);
  await runHandler(handler, 1, { queue: "urgent", attempt: 3, lastAttempt: true, leaseLost: true });
  assert.deepEqual(seen, [
    ["test", 1, false, undefined],
    ["urgent", 3, true, "ALT-8102"],
  ]);
});

test("runHandler rejects what a producer would reject, and invalid options", async () => {
  /** @type {any[][]} */
  const invalid = [[undefined], [new Map()], [1, { key: 7 }], [1, { attempt: 0 }], [1, { lease_lost: true }]];
  for (const [value, options] of invalid)
    await assert.rejects(
      runHandler(() => {}, value, options),
      TypeError,
    );
  await assert.rejects(runHandler(/** @type {any} */ ("handler"), 1), TypeError);
});
