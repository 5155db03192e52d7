export type Buffers = ArrayBuffer | ArrayBufferView;
export type NewMessage = {
    value: unknown;
    /**
     * messages of one key stay in order
     */
    key?: string | Uint8Array | Buffers | null;
    headers?: Record<string, string> | Record<string, string | Buffers | null>;
    /**
     * instead of the one that the key leads to
     */
    partition?: number;
    timestamp?: Date;
    /**
     * it appears in its topic this much later: `10m`, or a number of ms
     */
    delay?: string | number;
    /**
     * it appears in its topic then: `2026-12-24T18:00Z`
     */
    deliver_at?: string | Date;
    /**
     * queues and endpoints give it up once it is older than this
     */
    ttl?: string | number;
};
/**
 * Refuses names that mean nothing here: what somebody asked for is not dropped without a word.
 * @param {object} given
 * @param {string[]} known
 * @param {string} what
 */
export declare function checkNames(given: object, known: string[], what: string): void;
/**
 * A message as the brokers take it.
 * @param {Record<string, any>} message a NewMessage
 * @returns {Record<string, any>}
 */
export declare function outgoing(message: Record<string, any>): Record<string, any>;
/**
 * The bytes of any buffer, also one of another realm; undefined if it is none.
 * @param {unknown} given
 * @returns {Uint8Array | undefined}
 */
export declare function bytesOf(given: unknown): Uint8Array | undefined;
/**
 * A document as JSON. What JSON would silently write as something else is refused.
 * @param {unknown} document
 */
export declare function toText(document: unknown): string;
