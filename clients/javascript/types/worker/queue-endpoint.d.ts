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
    /** @param {import("../broker-pool.js").Brokers} brokers @param {string} queue */
    constructor(brokers: import("../broker-pool.js").Brokers, queue: string);
    /**
     * Sends a POST, or a GET if there is no body. Fails over after a transient error, and never throws.
     * @param {string} path Relative to the queue.
     * @param {object | undefined} body
     * @param {number} timeoutMs
     * @param {boolean} isRetry
     * @returns {Promise<QueueResponse>}
     */
    send(path: string, body: object | undefined, timeoutMs: number, isRetry: boolean): Promise<QueueResponse>;
}
/** @param {AltairError} error */
export declare function isTransient({ retriable, definite, code, status }: AltairError): boolean;
/** @param {number} failures The number of consecutive failures, starting at 1. */
export declare function backoffMs(failures: number): number;
