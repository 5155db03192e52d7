// Splits a selection of dead letters into one redrive request per queue, and checks each request with a dry run.

import { ApiError, apiGet, apiRequest, apiUrl } from "./api.js";

/** @typedef {{ queue?: string, reason?: string, key?: string, from?: string, ids?: string[] }} Selection */
/** @typedef {{ body: Selection, count: number, warnings: string[] }} RedriveRequest */
/**
 * @typedef {object} RedrivePlan
 * @property {RedriveRequest[]} targeted each delivers only to the queue that it names
 * @property {RedriveRequest[]} toAllReaders for the dead letters that cannot be delivered to their queue alone
 * @property {string[]} problems why dead letters are missing from `targeted`
 */

/** The most dead letters that the API lists, or selects by ID, in one request. */
const MAX_DEAD_LETTERS = 10_000;
/** The queue was deleted or cannot receive the records, the user may not alter it, or an upgrade is not finalized. */
const REJECTION_STATUSES = [400, 403, 404, 409, 501];
/** The most dead letters that one request of a redrive or drop handles. */
const DEAD_LETTERS_PER_REQUEST = 100_000;

/**
 * Redrives or drops a selection, in as many requests as it needs.
 * @param {string} topic the dead-letter topic
 * @param {"redrive" | "drop"} action
 * @param {Selection & { dry_run?: boolean }} selection
 * @param {AbortSignal} [signal]
 * @returns {Promise<{ count: number, warnings: string[] }>}
 */
export async function settleDeadLetters(topic, action, selection, signal) {
  const warnings = new Set();
  let count = 0;
  let after = "";
  do {
    const body = { ...selection, limit: DEAD_LETTERS_PER_REQUEST, after };
    const page = await apiRequest("POST", apiUrl(["dlq", topic, action]), { body, signal });
    for (const warning of page.warnings ?? []) warnings.add(warning);
    count += page.dead_letters;
    after = page.next;
  } while (after);
  return { count, warnings: [...warnings] };
}

/**
 * @param {string} topic the dead-letter topic
 * @param {Selection} selection if it has `ids`, they all belong to its `queue`
 * @param {AbortSignal} signal
 */
export async function planRedrive(topic, selection, signal) {
  /** @type {RedrivePlan} */
  const plan = { targeted: [], toAllReaders: [], problems: [] };
  const addIfAccepted = async (/** @type {RedriveRequest[]} */ requests, /** @type {Selection} */ body) => {
    try {
      const { count, warnings } = await settleDeadLetters(topic, "redrive", { ...body, dry_run: true }, signal);
      if (count > 0) requests.push({ body, count, warnings });
      return true;
    } catch (error) {
      if (!(error instanceof ApiError && REJECTION_STATUSES.includes(error.status))) throw error;
      plan.problems.push([error.message, error.reason].filter(Boolean).join(": "));
      return false;
    }
  };
  for (const [queue, ids] of await fetchIdsByQueue(topic, selection, signal)) {
    // An empty `queue` would select the dead letters of every queue.
    if (!queue) plan.problems.push("some dead letters do not name their queue");
    else if (await addIfAccepted(plan.targeted, { ...selection, queue })) continue;
    for (let start = 0; start < ids.length; start += MAX_DEAD_LETTERS)
      await addIfAccepted(plan.toAllReaders, { ids: ids.slice(start, start + MAX_DEAD_LETTERS) });
  }
  return plan;
}

/**
 * @param {string} topic
 * @param {Selection} selection
 * @param {AbortSignal} signal
 * @returns {Promise<Map<string, string[]>>}
 */
async function fetchIdsByQueue(topic, { ids, ...filter }, signal) {
  if (ids) return new Map([[filter.queue ?? "", ids]]);
  const idsByQueue = new Map();
  let after = "";
  do {
    const page = await apiGet(["dlq", topic, "messages"], { ...filter, after, limit: MAX_DEAD_LETTERS }, signal);
    for (const { queue, id } of page.dead_letters) {
      if (!idsByQueue.has(queue)) idsByQueue.set(queue, []);
      idsByQueue.get(queue).push(id);
    }
    after = page.next;
  } while (after);
  return idsByQueue;
}
