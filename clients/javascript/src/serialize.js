import { toBase64 } from "./message.js";

/** @typedef {ArrayBuffer | ArrayBufferView} Buffers */
/**
 * A message to produce.
 *
 * @typedef {object} MessageInput
 * @property {unknown} value A string is written as text, binary data as bytes, null as a null value, and anything else
 *   as JSON.
 * @property {string | Uint8Array | Buffers | null | number | boolean | object} [key] Messages with the same key stay in
 *   order. A string or binary data, unless `keySchema` is set.
 * @property {string} [schema] A subject. The broker encodes the value, as JSON, with the subject's latest schema.
 * @property {string} [keySchema] Like `schema`, for the key.
 * @property {string} [schemaMessage] The Protobuf message of the value. Default: the first one in the schema.
 * @property {string} [keySchemaMessage] Like `schemaMessage`, for the key.
 * @property {Record<string, string> | Record<string, string | Buffers | null>} [headers]
 * @property {number} [partition] Overrides the partition that is derived from the key.
 * @property {Date} [timestamp]
 * @property {string | number} [delay] Delays the message by a duration such as `10m`, or by a number of milliseconds.
 * @property {string | Date} [deliver_at] Delays the message until a time such as `2026-12-24T18:00Z`.
 * @property {string | number} [ttl] Time to live. Queues and webhook subscriptions expire the message once it is older
 *   than this.
 */

/** Fields that are sent unchanged, so that an application can forward a message that is already in REST format. */
const PASS_THROUGH_FIELDS = ["partition", "value_base64", "key_base64", "timestamp_ms"];
/** Accepted but not sent, so that a consumed message can be produced again. */
const IGNORED_FIELDS = ["offset", "decodedKey", "decodedValue"];
const MESSAGE_FIELDS = [
  "value",
  "key",
  "headers",
  "timestamp",
  "delay",
  "deliver_at",
  "ttl",
  ...["schema", "keySchema", "schemaMessage", "keySchemaMessage"],
  ...PASS_THROUGH_FIELDS,
  ...IGNORED_FIELDS,
];

/**
 * Throws if the object has an unknown field, so that a misspelled option is not silently ignored.
 * @param {object} object
 * @param {string[]} allowed
 * @param {string} description Names the object in the error message.
 */
export function rejectUnknownFields(object, allowed, description) {
  const unknown = Object.entries(object).find(([name, value]) => value !== undefined && !allowed.includes(name));
  if (!unknown) return;
  // A string or an array has numbered fields, even after the caller has destructured it.
  if (unknown[0] === "0") throw new TypeError(`${description} must be an object with named fields`);
  throw new TypeError(`unknown field "${unknown[0]}" in ${description}; expected ${allowed.join(", ")}`);
}

/**
 * Validates a message and converts it to the format of the REST API.
 * @param {Record<string, any>} message A `MessageInput`.
 * @returns {Record<string, any>}
 */
export function toRestMessage(message) {
  rejectUnknownFields(message, MESSAGE_FIELDS, "the message");
  const { value, key, headers, timestamp, delay, deliver_at: deliverAt, ttl, schema, keySchema } = message;
  const isValueMissing =
    ["undefined", "function", "symbol"].includes(typeof value) && message.value_base64 === undefined;
  if (isValueMissing) throw new TypeError("the message has no value; pass null to write a null value");
  const bytes = asBytes(value);
  if ((bytes && schema !== undefined) || (asBytes(key) && keySchema !== undefined))
    throw new TypeError("a schema encodes JSON, not bytes; omit the schema for data that is already encoded");
  // Absent fields are left out, because `toJsonStrict` would spend time on each.
  /** @type {Record<string, any>} */
  const fields = {};
  for (const name of PASS_THROUGH_FIELDS) if (message[name] != null) fields[name] = message[name];
  if (bytes) fields.value_base64 = toBase64(bytes);
  else fields.value = value;
  if (key != null) Object.assign(fields, keySchema === undefined ? encodeField("key", key, "the key") : { key });
  if (schema !== undefined) fields.schema = schema;
  if (keySchema !== undefined) fields.key_schema = keySchema;
  if (message.schemaMessage !== undefined) fields.schema_message = message.schemaMessage;
  if (message.keySchemaMessage !== undefined) fields.key_schema_message = message.keySchemaMessage;
  if (headers !== undefined) fields.headers = headers && encodeHeaders(headers);
  if (timestamp) fields.timestamp_ms = toEpochMs(timestamp);
  if (delay !== undefined && !ZERO_DURATION.test(String(delay))) fields.delay = formatDuration(delay);
  if (deliverAt !== undefined)
    fields.deliver_at = deliverAt instanceof Date ? new Date(toEpochMs(deliverAt)).toISOString() : deliverAt;
  if (ttl !== undefined) fields.ttl = formatDuration(ttl);
  return fields;
}

/** A delay of 0 is omitted, because only messages without a delay keep their call order. */
const ZERO_DURATION = /^(?:0|(?:0+(?:\.0+)?(?:ms|s|m|h|d) ?)+)$/;

/** @param {object} headers */
function encodeHeaders(headers) {
  const pairs = Object.entries(headers);
  // The REST API accepts an object if all values are strings. Binary and null values need the list format.
  if (Array.isArray(headers) || pairs.every(([, value]) => typeof value === "string")) return headers;
  const encodeValue = (/** @type {string} */ name, /** @type {unknown} */ value) =>
    value === null ? { value } : encodeField("value", value, `the header "${name}"`);
  return pairs.map(([name, value]) => ({ key: name, ...encodeValue(name, value) }));
}

/**
 * Encodes a string as the field `name`, or binary data as the field `name` with the suffix `_base64`.
 * @param {string} name
 * @param {unknown} value
 * @param {string} description Names the field in the error message.
 */
function encodeField(name, value, description) {
  const bytes = asBytes(value);
  if (bytes) return { [`${name}_base64`]: toBase64(bytes) };
  if (typeof value !== "string") throw new TypeError(`${description} must be a string or bytes, got ${typeof value}`);
  return { [name]: value };
}

/**
 * Returns the bytes of a buffer or view, even if it comes from another realm such as an iframe. Returns undefined for
 * any other value.
 * @param {unknown} value
 * @returns {Uint8Array | undefined}
 */
export function asBytes(value) {
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  const isBuffer = /^\[object (Shared)?ArrayBuffer\]$/.test(Object.prototype.toString.call(value));
  return isBuffer ? new Uint8Array(/** @type {ArrayBuffer} */ (value)) : undefined;
}

/** @param {Date} date */
function toEpochMs(date) {
  const ms = date.getTime();
  if (Number.isNaN(ms)) throw new TypeError("the message's timestamp or deliver_at is an invalid Date");
  return ms;
}

/** @param {string | number | undefined} duration */
export function formatDuration(duration) {
  if (typeof duration !== "number") return duration;
  if (!(duration >= 0 && duration < Number.MAX_SAFE_INTEGER))
    throw new TypeError(`${duration} is not a valid duration in milliseconds`);
  return `${Math.ceil(duration)}ms`;
}

/** @type {Record<string, number>} */
const UNIT_MS = { ms: 1, s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/**
 * Converts a duration that the SDK itself uses to whole milliseconds.
 * @param {string} name Names the duration in the error message.
 * @param {string | number} duration Milliseconds, or a number with one unit.
 */
export function toMilliseconds(name, duration) {
  const [, amount, unit = ""] = /^([\d.]+)([a-z]+)$/.exec(String(duration)) ?? [];
  const ms = typeof duration === "number" ? duration : Number(amount) * Number(UNIT_MS[unit]);
  if (!(ms >= 0 && ms < Number.MAX_SAFE_INTEGER))
    throw new TypeError(`${name} must be milliseconds or a duration such as "30s", got ${String(duration)}`);
  return Math.ceil(ms);
}

/** Formats whole milliseconds in the largest unit that divides them, such as `5m`. @param {number} ms */
export function describeDuration(ms) {
  const [unit, unitMs] = Object.entries(UNIT_MS).findLast(([, size]) => ms % size === 0) ?? ["ms", 1];
  return `${ms / unitMs}${unit}`;
}

/**
 * Escapes a name for a URL path. `.` and `..` are rejected, because URL parsers remove them.
 * @param {"topic" | "queue" | "schedule"} kind
 * @param {string} name
 */
export function pathSegment(kind, name) {
  if (typeof name !== "string" || /^\.{0,2}$/.test(name)) throw new TypeError(`the ${kind} must be a ${kind} name`);
  return encodeURIComponent(name);
}

/** The object types that JSON can represent even if they have no enumerable fields and no `toJSON` method. */
const JSON_NATIVE_TYPES = /^\[object (Object|Array|Number|String|Boolean)\]$/;

/**
 * Like `JSON.stringify`, but throws for values that it would silently alter, such as `NaN` or a `Map`.
 * @param {unknown} document
 */
export function toJsonStrict(document) {
  return JSON.stringify(
    document,
    /** @this {any} */
    function (name, value) {
      const isLossy =
        (typeof value === "number" && !Number.isFinite(value)) ||
        (Array.isArray(this) && ["undefined", "function", "symbol"].includes(typeof value)) ||
        (value === null && this[name] instanceof Date) ||
        ArrayBuffer.isView(value) ||
        (typeof value === "object" &&
          value !== null &&
          Object.keys(value).length === 0 &&
          !JSON_NATIVE_TYPES.test(Object.prototype.toString.call(value)));
      if (!isLossy) return value;
      const kind = typeof value === "number" ? String(value) : Object.prototype.toString.call(this[name]).slice(8, -1);
      throw new TypeError(`"${name}" cannot be represented in JSON: ${kind}`);
    },
  );
}
