// Builds the REST requests that retry or cancel a job or a delayed message. None is idempotent: a second retry can run
// the job again, and a second cancellation would report that it came too late.

import { isCancellation, isJobActionResult } from "./response-shapes.js";
import { pathSegment } from "./serialize.js";

/**
 * A receipt, a message, or text such as `jobs/5@8`.
 *
 * @typedef {string | { topic: string, partition: number, offset: number | null, schedule_id?: string }} Position
 */
/**
 * `retried` ends a backoff, and `redelivered` repeats a finished job. The others are states of a job that is left alone.
 *
 * @typedef {"retried" | "redelivered" | "running" | "waiting" | "finished"} RetryOutcome
 */
/**
 * All but `cancelled` are states of a job that is left alone, because it has started.
 *
 * @typedef {"cancelled" | "running" | "retrying" | "finished"} CancelOutcome
 */

/**
 * @param {"retry" | "cancel"} action
 * @param {string} queue
 * @param {Position} position
 * @param {object} [fields]
 * @returns {import("./retries.js").RestRequest}
 */
export function jobActionRequest(action, queue, position, fields) {
  const path = `/queues/${pathSegment("queue", queue)}/jobs/${action}`;
  const scheduleId = action === "cancel" && typeof position === "object" && position?.schedule_id;
  const body = JSON.stringify({ positions: [scheduleId || formatPosition(position)], ...fields });
  return { method: "POST", path, body, headers: {}, shape: isJobActionResult, isIdempotent: false };
}

/**
 * @param {string | { schedule_id?: string }} delayed
 * @returns {import("./retries.js").RestRequest}
 */
export function cancelDelayedRequest(delayed) {
  const id = typeof delayed === "string" ? delayed : delayed?.schedule_id;
  if (!id) throw new TypeError("there is no schedule ID; to cancel a message that is not delayed, call cancelJob()");
  const path = `/schedules/${pathSegment("schedule", id)}`;
  return { method: "DELETE", path, headers: {}, shape: isCancellation, isIdempotent: false };
}

/**
 * Explains the error of a broker that does not know the path of a job action.
 * @param {import("./error.js").AltairError} error
 * @returns {never}
 */
export function rethrowWithUpgradeHint(error) {
  if (error.code === "ALT-1001" && error.status === 404) error.hint = "upgrade the brokers to retry or cancel jobs";
  throw error;
}

/** @param {Position} position */
function formatPosition(position) {
  if (typeof position === "string") return position;
  if (position?.offset === null) throw new TypeError("the receipt has no offset, so the job has no position");
  if (typeof position?.topic !== "string" || ![position.partition, position.offset].every(Number.isSafeInteger))
    throw new TypeError('the position must have a topic, a partition and an offset, or be text such as "jobs/5@8"');
  return `${position.topic}/${position.partition}@${position.offset}`;
}
