// Builds the REST requests that read and write the keys of a topic with a key index.

import { AltairError } from "./error.js";
import { toBase64 } from "./message.js";
import { asBytes, formatDuration, pathSegment, rejectUnknownFields, toJsonStrict } from "./serialize.js";

/** @typedef {string | import("./serialize.js").Buffers} Key */
/**
 * @typedef {object} GetOptions
 * @property {number} [minOffset] Waits until this offset of the key's partition is visible.
 * @property {number} [partition] Overrides the partition that is derived from the key.
 * @property {boolean} [decode] Decodes a key or value that was written with a registered schema.
 */
/**
 * The condition of a write. If it does not hold, the write fails with ALT-3016 and has no effect.
 *
 * @typedef {object} Condition
 * @property {number} [ifOffset] The key's current message must have this offset.
 * @property {boolean} [ifAbsent] The key must not exist.
 * @property {boolean} [ifExists] The key must exist.
 */
/**
 * A condition, and the time after which the key expires: milliseconds, or a duration such as `30s`.
 *
 * @typedef {Condition & { ttl?: string | number }} PutOptions
 */
/**
 * @typedef {object} ListOptions
 * @property {Key} [prefix] Lists only the keys that start with this string or these bytes.
 * @property {number} [pageSize] The maximum number of keys per request, from 1 to 1000. Default: 100.
 * @property {boolean} [decode] Decodes keys and values that were written with a registered schema.
 */

/**
 * Returns the path of a key. The key is always sent as base64url, because URL parsers normalize `.` and `..`.
 * @param {string} topic
 * @param {Key} key
 * @param {GetOptions} [options]
 */
export function keyPath(topic, key, options = {}) {
  rejectUnknownFields(options, ["minOffset", "partition", "decode"], "the lookup options");
  const query = new URLSearchParams({ key_encoding: "base64url" });
  if (options.minOffset !== undefined) query.set("min_offset", formatIndex("minOffset", options.minOffset));
  if (options.partition !== undefined) query.set("partition", formatIndex("partition", options.partition));
  if (options.decode) query.set("decode", "true");
  return `/topics/${pathSegment("topic", topic)}/keys/${keyToBase64Url(key)}?${query}`;
}

/**
 * Returns the path of the first page of a listing.
 * @param {string} topic
 * @param {ListOptions} [options]
 */
export function keyListPath(topic, options = {}) {
  if (typeof options !== "object")
    throw new TypeError('the listing options must be an object, such as { prefix: "a" }');
  rejectUnknownFields(options, ["prefix", "pageSize", "decode"], "the listing options");
  const { prefix = "", pageSize, decode } = options;
  const query = new URLSearchParams({ key_encoding: "base64url" });
  if (prefix !== "" && asBytes(prefix)?.length !== 0) query.set("prefix", keyToBase64Url(prefix));
  if (pageSize !== undefined) query.set("limit", formatIndex("pageSize", pageSize));
  if (decode) query.set("decode", "true");
  return `/topics/${pathSegment("topic", topic)}/keys?${query}`;
}

/** @param {Key} key */
function keyToBase64Url(key) {
  return keyToBase64(key).replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "");
}

/** @param {Key} key */
export function keyToBase64(key) {
  const bytes = typeof key === "string" ? new TextEncoder().encode(key) : asBytes(key);
  if (!bytes?.length) throw new TypeError("the key must be a non-empty string or non-empty bytes");
  return toBase64(bytes);
}

/**
 * Encodes a value as `produce` does. Bytes are copied, because the caller may reuse them before the write is sent.
 * @param {unknown} value
 * @returns {string | Uint8Array<ArrayBuffer>}
 */
export function valueToBody(value) {
  const body = typeof value === "string" ? value : (asBytes(value)?.slice() ?? toJsonStrict(value));
  if (body === undefined) throw new TypeError("the value is missing; to remove a key, call delete()");
  return body;
}

/**
 * @param {PutOptions} options
 * @param {boolean} isDelete
 * @returns {Record<string, string>}
 */
export function keyWriteHeaders(options, isDelete) {
  rejectUnknownFields(options, ["ifOffset", "ifExists", ...(isDelete ? [] : ["ifAbsent", "ttl"])], "the write options");
  const ttl = formatDuration(options.ttl);
  return { ...conditionHeaders(options), ...(ttl !== undefined && { "altair-ttl": ttl }) };
}

/**
 * @param {Condition} condition
 * @returns {Record<string, string>}
 */
function conditionHeaders(condition) {
  const { ifOffset, ifAbsent, ifExists } = condition;
  if ([ifOffset !== undefined, ifAbsent, ifExists].filter(Boolean).length > 1)
    throw new TypeError("specify only one of ifOffset, ifAbsent and ifExists");
  if (ifExists) return { "if-match": "*" };
  if (ifAbsent) return { "if-none-match": "*" };
  // `{ ifOffset: current?.offset }` for an absent key must not silently become an unconditional write.
  return "ifOffset" in condition ? { "if-match": `"${formatIndex("ifOffset", ifOffset)}"` } : {};
}

/**
 * Returns the error to report if a write fails after an earlier attempt with an unknown outcome, which may have been
 * applied or may still be. Only a failed `ifOffset` remains definite, because a key never returns to an earlier offset.
 * @param {AltairError} error
 * @param {Record<string, string>} headers
 */
export function errorAfterUnknownAttempt(error, headers) {
  if (!error.definite || (error.code === "ALT-3016" && (headers["if-match"] ?? "*") !== "*")) return error;
  const problem = {
    code: "ALT-3006",
    detail: "the write may or may not have been applied",
    reason: `an earlier attempt got no definite response, and the last one failed: ${error.message}`,
    hint: "read the key or the topic to find out",
    status: error.status,
  };
  return new AltairError(problem, { cause: error });
}

/** @param {string} name @param {unknown} value */
function formatIndex(name, value) {
  if (!Number.isSafeInteger(value) || Number(value) < 0)
    throw new TypeError(`${name} must be a non-negative integer, got ${String(value)}`);
  return String(value);
}
