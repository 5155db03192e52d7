import { toBase64 } from "./message.js";

/** @typedef {ArrayBuffer | ArrayBufferView} Buffers */
/**
 * What to write. A text is written as its text, bytes as they are, anything else as JSON; null is a message without value.
 *
 * @typedef {object} NewMessage
 * @property {unknown} value
 * @property {string | Uint8Array | Buffers | null} [key] messages of one key stay in order
 * @property {Record<string, string> | Record<string, string | Buffers | null>} [headers]
 * @property {number} [partition] instead of the one that the key leads to
 * @property {Date} [timestamp]
 * @property {string | number} [delay] it appears in its topic this much later: `10m`, or a number of ms
 * @property {string | Date} [deliver_at] it appears in its topic then: `2026-12-24T18:00Z`
 * @property {string | number} [ttl] queues and endpoints give it up once it is older than this
 */

/** Taken as they are: a program may hand on what it got in the form of the REST interface. */
const AS_SENT = ["partition", "value_base64", "key_base64", "timestamp_ms"];
/** A message that was read can be written again, wherever it stood. */
const LEFT_OUT = "offset";
const FIELDS = ["value", "key", "headers", "timestamp", "delay", "deliver_at", "ttl", ...AS_SENT, LEFT_OUT];

/**
 * Refuses names that mean nothing here: what somebody asked for is not dropped without a word.
 * @param {object} given
 * @param {string[]} known
 * @param {string} what
 */
export function checkNames(given, known, what) {
  const unknown = Object.entries(given).find(([name, value]) => value !== undefined && !known.includes(name));
  if (unknown) throw new TypeError(`${what} has no "${unknown[0]}"; it takes ${known.join(", ")}`);
}

/**
 * A message as the brokers take it.
 * @param {Record<string, any>} message a NewMessage
 * @returns {Record<string, any>}
 */
export function outgoing(message) {
  checkNames(message, FIELDS, "a message");
  const { value, key, headers, timestamp, delay, deliver_at: time, ttl } = message;
  const isMissing = ["undefined", "function", "symbol"].includes(typeof value) && message.value_base64 === undefined;
  if (isMissing) throw new TypeError("the message has no value; say null if it is to have none");
  const bytes = bytesOf(value);
  return {
    ...Object.fromEntries(AS_SENT.map((name) => [name, message[name]])),
    ...(bytes ? { value_base64: toBase64(bytes) } : { value }),
    ...(key == null ? {} : content("key", key, "a key")),
    headers: headers && headersOf(headers),
    ...(timestamp && { timestamp_ms: ms(timestamp) }),
    delay: span(delay),
    deliver_at: time instanceof Date ? new Date(ms(time)).toISOString() : time,
    ttl: span(ttl),
  };
}

/** @param {object} headers */
function headersOf(headers) {
  const pairs = Object.entries(headers);
  // The REST interface takes an object of texts, or a list of what may hold anything.
  if (Array.isArray(headers) || pairs.every(([, value]) => typeof value === "string")) return headers;
  const one = (/** @type {string} */ name, /** @type {unknown} */ value) =>
    value === null ? { value } : content("value", value, `the header "${name}"`);
  return pairs.map(([name, value]) => ({ key: name, ...one(name, value) }));
}

/** @param {string} name @param {unknown} given @param {string} what */
function content(name, given, what) {
  const bytes = bytesOf(given);
  if (bytes) return { [`${name}_base64`]: toBase64(bytes) };
  if (typeof given !== "string") throw new TypeError(`${what} is text or bytes, and not ${typeof given}`);
  return { [name]: given };
}

/**
 * The bytes of any buffer, also one of another realm; undefined if it is none.
 * @param {unknown} given
 * @returns {Uint8Array | undefined}
 */
export function bytesOf(given) {
  if (ArrayBuffer.isView(given)) return new Uint8Array(given.buffer, given.byteOffset, given.byteLength);
  const isBuffer = /^\[object (Shared)?ArrayBuffer\]$/.test(Object.prototype.toString.call(given));
  return isBuffer ? new Uint8Array(/** @type {ArrayBuffer} */ (given)) : undefined;
}

/** @param {Date} time */
function ms(time) {
  const found = time.getTime();
  if (Number.isNaN(found)) throw new TypeError("a time of the message is an invalid Date");
  return found;
}

/** @param {string | number | undefined} time */
function span(time) {
  if (typeof time !== "number") return time;
  if (!(time >= 0 && time < Number.MAX_SAFE_INTEGER)) throw new TypeError(`${time} is no number of ms`);
  return `${Math.ceil(time)}ms`;
}

/** What JSON has a form for, beside what has fields or says itself how it is written. */
const SAYABLE = /^\[object (Object|Array|Number|String|Boolean)\]$/;

/**
 * A document as JSON. What JSON would silently write as something else is refused.
 * @param {unknown} document
 */
export function toText(document) {
  return JSON.stringify(
    document,
    /** @this {any} */
    function (name, value) {
      const isLost =
        (typeof value === "number" && !Number.isFinite(value)) ||
        (Array.isArray(this) && ["undefined", "function", "symbol"].includes(typeof value)) ||
        (value === null && this[name] instanceof Date) ||
        ArrayBuffer.isView(value) ||
        (typeof value === "object" &&
          value !== null &&
          Object.keys(value).length === 0 &&
          !SAYABLE.test(Object.prototype.toString.call(value)));
      if (!isLost) return value;
      const kind = typeof value === "number" ? String(value) : Object.prototype.toString.call(this[name]).slice(8, -1);
      throw new TypeError(`JSON cannot say what "${name}" is: ${kind}`);
    },
  );
}
