/**
 * A message in the broker's JSON format. Data that is not valid UTF-8 is in the corresponding `_base64` field.
 *
 * @typedef {object} MessageDocument
 * @property {string} topic
 * @property {number} partition
 * @property {number} offset
 * @property {number} timestamp_ms
 * @property {string | null} [key]
 * @property {string} [key_base64]
 * @property {string | null} [value]
 * @property {string} [value_base64]
 * @property {{ key: string, value?: string, value_base64?: string }[]} headers
 */
export type MessageDocument = {
    topic: string;
    partition: number;
    offset: number;
    timestamp_ms: number;
    key?: string | null;
    key_base64?: string;
    value?: string | null;
    value_base64?: string;
    headers: {
        key: string;
        value?: string;
        value_base64?: string;
    }[];
};
/** A consumed message. */
export declare class Message {
    topic: string;
    partition: number;
    /** The message's position in its partition. */
    offset: number;
    timestamp: Date;
    /** A string, bytes if the key is not valid UTF-8, or null if the message has no key. */
    key: string | Uint8Array<ArrayBufferLike> | null;
    /** A string, bytes if the value is not valid UTF-8, or null if the message has no value. */
    value: string | Uint8Array<ArrayBufferLike> | null;
    /**
     * Header values by name. If a name is repeated, the last value wins.
     * @type {Record<string, string | Uint8Array | null>}
     */
    headers: Record<string, string | Uint8Array | null>;
    /** @param {MessageDocument} document */
    constructor(document: MessageDocument);
    /**
     * Parses the value as JSON.
     * @returns {any}
     */
    json(): any;
}
/** @param {string} base64 */
export declare function fromBase64(base64: string): Uint8Array<ArrayBuffer>;
/** @param {Uint8Array} bytes */
export declare function toBase64(bytes: Uint8Array): string;
