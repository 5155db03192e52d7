import { rejectUnknownFields, toMilliseconds } from "../serialize.js";

/** @import { QueueMessage } from "./queue-message.js" */
/**
 * @typedef {object} WorkOptions
 * @property {string} queue
 * @property {number} [concurrency] The maximum number of handlers that run at once. Default: 1.
 * @property {AbortSignal} [signal] Stops the worker: running handlers finish, and the other messages are released.
 * @property {number | string} [lease] The lease duration, in milliseconds or as text such as `30s`, from 1 second to
 *   12 hours. Default: the queue's.
 * @property {number | string} [timeLimit] Fails a message whose handler runs for longer than this, and aborts
 *   `message.signal`. Milliseconds, or text such as `5m`. Default: no limit.
 * @property {number} [prefetch] Limits how many messages are received ahead of the handlers, from 0 to 10000.
 *   The limit applies to each queue. Default: 1000.
 * @property {boolean} [decode] Decodes keys and values that were written with a registered schema.
 * @property {(error: unknown, message?: QueueMessage) => unknown} [onError] Called for errors that do not stop the
 *   worker. `message` is set if a handler threw the error or exceeded the time limit. Default: logs with
 *   `console.error`.
 */

/**
 * The options of a worker for several queues. A free handler takes from the first queue that has a message.
 *
 * @typedef {Omit<WorkOptions, "queue"> & { queues?: readonly string[], queue?: undefined }} PriorityWorkOptions
 */

const OPTION_NAMES = [
  "queue",
  "queues",
  "concurrency",
  "signal",
  "lease",
  "timeLimit",
  "prefetch",
  "decode",
  "onError",
];
export const MAX_RECEIVE_MESSAGES = 10_000;
/** A longer timer would fire at once. */
const MAX_TIME_LIMIT_MS = 24 * 86_400_000;

/** @param {WorkOptions | PriorityWorkOptions} options */
export function validateOptions(options) {
  if (typeof options !== "object" || options === null)
    throw new TypeError('the worker options must be an object, such as { queue: "billing" }');
  rejectUnknownFields(options, OPTION_NAMES, "the worker options");
  const { concurrency = 1, prefetch = 1000, lease, timeLimit, signal, onError } = options;
  const leaseMs = lease === undefined ? undefined : toMilliseconds("lease", lease);
  const timeLimitMs = timeLimit === undefined ? undefined : toMilliseconds("timeLimit", timeLimit);
  if (timeLimitMs !== undefined && (timeLimitMs === 0 || timeLimitMs > MAX_TIME_LIMIT_MS))
    throw new TypeError(`timeLimit must be from 1 ms to 24 days, got ${timeLimitMs} ms`);
  if (!Number.isSafeInteger(concurrency) || concurrency < 1)
    throw new TypeError("concurrency must be a positive integer");
  if (!Number.isInteger(prefetch) || prefetch < 0 || prefetch > MAX_RECEIVE_MESSAGES)
    throw new TypeError(`prefetch must be an integer from 0 to ${MAX_RECEIVE_MESSAGES}`);
  if (leaseMs !== undefined && (leaseMs < 1000 || leaseMs > 12 * 3_600_000))
    throw new TypeError(`lease must be from 1 second to 12 hours, got ${leaseMs} ms`);
  if (signal !== undefined && typeof signal?.aborted !== "boolean")
    throw new TypeError("signal must be an AbortSignal");
  if (onError !== undefined && typeof onError !== "function") throw new TypeError("onError must be a function");
  return { ...options, queues: validateQueues(options), concurrency, prefetch, leaseMs, timeLimitMs };
}

/** @param {{ queue?: string, queues?: readonly string[] }} options */
function validateQueues({ queue, queues }) {
  if ((queue === undefined) === (queues === undefined)) throw new TypeError("specify either queue or queues");
  if (queue !== undefined) return [queue];
  if (!Array.isArray(queues) || queues.length === 0)
    throw new TypeError('queues must be a non-empty array of queue names, such as ["urgent", "bulk"]');
  const duplicate = queues.find((name, index) => queues.indexOf(name) !== index);
  if (duplicate !== undefined) throw new TypeError(`queues contains "${duplicate}" twice`);
  return /** @type {string[]} */ ([...queues]);
}
