import { AltairError } from "./error.js";
export type Key = string | import("./serialize.js").Buffers;
export type GetOptions = {
    /**
     * Waits until this offset of the key's partition is visible.
     */
    minOffset?: number;
    /**
     * Overrides the partition that is derived from the key.
     */
    partition?: number;
    /**
     * Decodes a key or value that was written with a registered schema.
     */
    decode?: boolean;
};
export type Condition = {
    /**
     * The key's current message must have this offset.
     */
    ifOffset?: number;
    /**
     * The key must not exist.
     */
    ifAbsent?: boolean;
    /**
     * The key must exist.
     */
    ifExists?: boolean;
};
export type PutOptions = Condition & {
    ttl?: string | number;
};
export type ListOptions = {
    /**
     * Lists only the keys that start with this string or these bytes.
     */
    prefix?: Key;
    /**
     * The maximum number of keys per request, from 1 to 1000. Default: 100.
     */
    pageSize?: number;
    /**
     * Decodes keys and values that were written with a registered schema.
     */
    decode?: boolean;
};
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
export declare function keyPath(topic: string, key: Key, options?: GetOptions): string;
/**
 * Returns the path of the first page of a listing.
 * @param {string} topic
 * @param {ListOptions} [options]
 */
export declare function keyListPath(topic: string, options?: ListOptions): string;
/** @param {Key} key */
export declare function keyToBase64(key: Key): string;
/**
 * Encodes a value as `produce` does. Bytes are copied, because the caller may reuse them before the write is sent.
 * @param {unknown} value
 * @returns {string | Uint8Array<ArrayBuffer>}
 */
export declare function valueToBody(value: unknown): string | Uint8Array<ArrayBuffer>;
/**
 * @param {PutOptions} options
 * @param {boolean} isDelete
 * @returns {Record<string, string>}
 */
export declare function keyWriteHeaders(options: PutOptions, isDelete: boolean): Record<string, string>;
/**
 * Returns the error to report if a write fails after an earlier attempt with an unknown outcome, which may have been
 * applied or may still be. Only a failed `ifOffset` remains definite, because a key never returns to an earlier offset.
 * @param {AltairError} error
 * @param {Record<string, string>} headers
 */
export declare function errorAfterUnknownAttempt(error: AltairError, headers: Record<string, string>): AltairError;
