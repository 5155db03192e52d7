// Runs a queue handler without a broker, for an application's tests.

import { fromBase64 } from "./message.js";
import { rejectUnknownFields, toJsonStrict, toRestMessage } from "./serialize.js";
import { Lease } from "./worker/lease.js";
import { callHandler } from "./worker/outcome.js";
import { QueueMessage } from "./worker/queue-message.js";

/** @import { MessageInput } from "./serialize.js" */
/**
 * @typedef {object} RunHandlerOptions
 * @property {string | import("./serialize.js").Buffers | null} [key]
 * @property {MessageInput["headers"]} [headers]
 * @property {number} [attempt] Default: 1.
 * @property {boolean} [lastAttempt]
 * @property {boolean} [leaseLost] If true, `message.signal` is already aborted.
 * @property {string} [queue] Default: `test`.
 * @property {string} [topic] Default: `test`.
 * @property {number} [partition] Default: 0.
 * @property {number} [offset] Default: 0.
 * @property {Date} [timestamp] Default: now.
 */
/**
 * The outcome that a worker would send to the broker.
 *
 * @typedef {object} HandlerOutcome
 * @property {"done" | "release" | "failed" | "rejected"} action `release` follows a `Retry`, and `rejected` a `Reject`.
 * @property {number} [delay] The delay of a `release`, in milliseconds.
 * @property {string} [reason] The reason for `failed` or `rejected`, as in a dead letter, without stack frames.
 * @property {unknown} [error] The value that the handler threw.
 */

const DELIVERY_OPTIONS = ["attempt", "lastAttempt", "leaseLost", "queue"];
const MESSAGE_OPTIONS = ["key", "headers", "topic", "partition", "offset", "timestamp"];

/**
 * Calls a handler with one message, and resolves to its outcome. It opens no connection.
 * @param {(message: QueueMessage) => unknown} handler
 * @param {unknown} value Encoded as by `produce`.
 * @param {RunHandlerOptions} [options]
 * @returns {Promise<HandlerOutcome>}
 */
export async function runHandler(handler, value, options = {}) {
  if (typeof handler !== "function") throw new TypeError("the handler must be a function");
  rejectUnknownFields(options, [...MESSAGE_OPTIONS, ...DELIVERY_OPTIONS], "the options of runHandler");
  const { attempt = 1, lastAttempt, leaseLost, queue = "test", topic = "test", offset = 0, ...fields } = options;
  if (!Number.isSafeInteger(attempt) || attempt < 1) throw new TypeError("attempt must be a positive integer");
  const document = toStoredMessage(JSON.parse(toJsonStrict(toRestMessage({ ...fields, value }))));
  const lease = new Lease("", Number.POSITIVE_INFINITY, 0);
  if (leaseLost) lease.markLost();
  const delivery = { ...document, topic, offset, lease: lease.token, attempt, last_attempt: lastAttempt };
  const { outcome, ...thrown } = await callHandler(handler, new QueueMessage(delivery, lease, queue));
  const { list: action, afterMs, ...reason } = outcome;
  return { action, ...(afterMs !== undefined && { delay: afterMs }), ...reason, ...thrown };
}

/**
 * Converts the body of a produce request to the message that a broker would deliver.
 * @param {Record<string, any>} request
 */
function toStoredMessage(request) {
  const { partition = 0, timestamp_ms = Date.now(), headers } = request;
  /** @type {{ key: string, value?: string }[]} */
  const list = Array.isArray(headers) ? headers : Object.entries(headers ?? {}).map(([key, value]) => ({ key, value }));
  return {
    partition,
    timestamp_ms,
    ...toStoredField(request, "key"),
    ...toStoredField(request, "value"),
    headers: list.map((header) => ({ key: header.key, ...toStoredField(header, "value") })),
  };
}

/** A broker stores JSON as text, and delivers valid UTF-8 as text. @param {any} fields @param {string} name */
function toStoredField(fields, name) {
  const [value = null, base64] = [fields[name], fields[`${name}_base64`]];
  if (base64 === undefined)
    return { [name]: value === null || typeof value === "string" ? value : JSON.stringify(value) };
  try {
    return { [name]: new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(fromBase64(base64)) };
  } catch {
    return { [`${name}_base64`]: base64 };
  }
}
