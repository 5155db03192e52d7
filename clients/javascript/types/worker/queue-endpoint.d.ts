import { AltairError } from "../error.js";
export type QueueResponse = {
    body?: any;
    error?: AltairError;
    retryAfterMs?: number;
};
/** @typedef {{ body?: any, error?: AltairError, retryAfterMs?: number }} QueueResponse */
/** Sends single attempts of a queue's REST requests. */
export declare class QueueEndpoint {
    #private;
    queue: string;
    /** @param {import("../broker-pool.js").Brokers} brokers @param {string} queue */
    constructor(brokers: import("../broker-pool.js").Brokers, queue: string);
    /**
     * Sends a POST, or a GET if there is no body. Fails over after a transient error, and never throws.
     * @param {string} path Relative to the queue.
     * @param {object | undefined} body
     * @param {import("../response-shapes.js").ResponseShape} shape
     * @param {number} timeoutMs
     * @param {boolean} isRetry
     * @param {Record<string, string>} [extraHeaders]
     * @returns {Promise<QueueResponse>}
     */
    send(path: string, body: object | undefined, shape: import("../response-shapes.js").ResponseShape, timeoutMs: number, isRetry: boolean, extraHeaders?: Record<string, string>): Promise<QueueResponse>;
}
/** Only a broker's own error, which has a code, can be permanent. @param {AltairError} error */
export declare function isTransient({ retriable, definite, code }: AltairError): boolean;
/** @param {number} failures The number of consecutive failures, starting at 1. */
export declare function backoffMs(failures: number): number;
