// Commits a consumer group's start position before the first member joins.
//
// The broker resolves the start position each time it assigns a partition without a committed offset. With `latest`, a
// reconnect, rebalance or restart would skip the messages that were written in the meantime.

import { AltairError } from "./error.js";
import { isOffsetList, isTopicPage } from "./response-shapes.js";

/** @import { Brokers } from "./broker-pool.js" */

const UNKNOWN_TOPIC = "ALT-2001";
const UNKNOWN_GROUP = "ALT-8002";
const GROUP_NOT_EMPTY = "ALT-8011";
const TIMEOUT_MS = 10_000;

/**
 * Resolves to true if every partition has a committed offset. A group with members rejects the commit.
 * @param {Brokers} brokers
 * @param {string} group
 * @param {URLSearchParams} query The subscription's `topic`, `pattern` and `from` parameters.
 */
export async function commitStartOffsets(brokers, group, query) {
  const path = `/groups/${encodeURIComponent(group)}/offsets`;
  // This linearizable read also makes the broker catch up with topics that were just created.
  await send(brokers, path, { ignore: UNKNOWN_GROUP });
  /** @type {Map<string, { topic: string, partition: number, offset: number }>} */
  const starts = new Map();
  for await (const topic of listTopics(brokers, query)) {
    const body = { to: query.get("from"), topic, dry_run: true };
    // The WebSocket reports a missing topic.
    const plan = await send(brokers, `${path}/reset`, { body, ignore: UNKNOWN_TOPIC });
    for (const { partition, to } of plan?.offsets ?? [])
      starts.set(`${topic}/${partition}`, { topic, partition, offset: to });
  }
  // Read the offsets right before the commit, so that an existing one is not overwritten.
  const committed = await send(brokers, path, { ignore: UNKNOWN_GROUP });
  for (const { topic, partition } of committed?.offsets ?? []) starts.delete(`${topic}/${partition}`);
  if (starts.size === 0) return true;
  const result = await send(brokers, path, { body: { offsets: [...starts.values()] }, ignore: GROUP_NOT_EMPTY });
  if (result?.refused?.length) throw new AltairError(result.refused[0].error);
  return result !== undefined;
}

/** @param {Brokers} brokers @param {URLSearchParams} query @returns {AsyncGenerator<string, void, undefined>} */
async function* listTopics(brokers, query) {
  yield* query.getAll("topic");
  const name = query.get("pattern");
  if (!name) return;
  for (const parameters = new URLSearchParams({ name }); ;) {
    const page = await send(brokers, `/topics?${parameters}`, { shape: isTopicPage });
    for (const topic of page.topics) yield topic.name;
    if (!page.next) return;
    parameters.set("after", page.next);
  }
}

/**
 * Makes one attempt. After a failure the caller starts over, because a member may have committed.
 * @param {Brokers} brokers
 * @param {string} path
 * @param {{ body?: object, ignore?: string, shape?: import("./response-shapes.js").ResponseShape }} options The error
 *   with the code `ignore` resolves to undefined.
 */
async function send(brokers, path, { body, ignore, shape = isOffsetList }) {
  /** @type {Parameters<Brokers["send"]>[1]} */
  const init = body
    ? { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) }
    : { method: "GET", headers: {} };
  const response = await brokers.send(`/api/v1${path}`, { ...init, shape }, TIMEOUT_MS);
  if (response.error && (!ignore || response.error.code !== ignore)) throw response.error;
  return response.body;
}
