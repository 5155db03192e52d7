export type Buffers = ArrayBuffer | ArrayBufferView;
export type MessageInput = {
    /**
     * A string is written as text, binary data as bytes, null as a null value, and anything else
     * as JSON.
     */
    value: unknown;
    /**
     * Messages with the same key stay in
     * order. A string or binary data, unless `keySchema` is set.
     */
    key?: string | Uint8Array | Buffers | null | number | boolean | object;
    /**
     * A subject. The broker encodes the value, as JSON, with the subject's latest schema.
     */
    schema?: string;
    /**
     * Like `schema`, for the key.
     */
    keySchema?: string;
    /**
     * The Protobuf message of the value. Default: the first one in the schema.
     */
    schemaMessage?: string;
    /**
     * Like `schemaMessage`, for the key.
     */
    keySchemaMessage?: string;
    headers?: Record<string, string> | Record<string, string | Buffers | null>;
    /**
     * Overrides the partition that is derived from the key.
     */
    partition?: number;
    timestamp?: Date;
    /**
     * Delays the message by a duration such as `10m`, or by a number of milliseconds.
     */
    delay?: string | number;
    /**
     * Delays the message until a time such as `2026-12-24T18:00Z`.
     */
    deliver_at?: string | Date;
    /**
     * Time to live. Queues and webhook subscriptions expire the message once it is older
     * than this.
     */
    ttl?: string | number;
};
/**
 * Throws if the object has an unknown field, so that a misspelled option is not silently ignored.
 * @param {object} object
 * @param {string[]} allowed
 * @param {string} description Names the object in the error message.
 */
export declare function rejectUnknownFields(object: object, allowed: string[], description: string): void;
/**
 * Validates a message and converts it to the format of the REST API.
 * @param {Record<string, any>} message A `MessageInput`.
 * @returns {Record<string, any>}
 */
export declare function toRestMessage(message: Record<string, any>): Record<string, any>;
/**
 * Returns the bytes of a buffer or view, even if it comes from another realm such as an iframe. Returns undefined for
 * any other value.
 * @param {unknown} value
 * @returns {Uint8Array | undefined}
 */
export declare function asBytes(value: unknown): Uint8Array | undefined;
/** @param {string | number | undefined} duration */
export declare function formatDuration(duration: string | number | undefined): string | undefined;
/**
 * Converts a duration that the SDK itself uses to whole milliseconds.
 * @param {string} name Names the duration in the error message.
 * @param {string | number} duration Milliseconds, or a number with one unit.
 */
export declare function toMilliseconds(name: string, duration: string | number): number;
/** Formats whole milliseconds in the largest unit that divides them, such as `5m`. @param {number} ms */
export declare function describeDuration(ms: number): string;
/**
 * Escapes a name for a URL path. `.` and `..` are rejected, because URL parsers remove them.
 * @param {"topic" | "queue" | "schedule"} kind
 * @param {string} name
 */
export declare function pathSegment(kind: "topic" | "queue" | "schedule", name: string): string;
/**
 * Like `JSON.stringify`, but throws for values that it would silently alter, such as `NaN` or a `Map`.
 * @param {unknown} document
 */
export declare function toJsonStrict(document: unknown): string;
