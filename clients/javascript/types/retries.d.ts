import { AltairError } from "./error.js";
import type { BrokerRequest, Brokers } from "./broker-pool.js";
import type { ResponseShape } from "./response-shapes.js";
export type RestRequest = {
    method: string;
    path: string;
    body?: string | Uint8Array<ArrayBuffer> | undefined;
    headers: Record<string, string>;
    shape?: ResponseShape;
    isIdempotent: boolean;
    isKeyWrite?: boolean;
    /**
     * Replaces `body` if the attempts differ.
     */
    nextBody?: () => string;
    onLine?: BrokerRequest["onLine"];
    onFailedAttempt?: (error: AltairError) => void;
};
/** A retry starts only if at least this much of the timeout remains. */
export declare const MIN_RETRY_ATTEMPT_MS = 25;
/**
 * @param {Brokers} brokers
 * @param {RestRequest} request
 * @param {number} deadline
 */
export declare function sendWithRetries(brokers: Brokers, request: RestRequest, deadline: number): Promise<any>;
/** Only Node reports that a connection was refused, in which case the request was never sent. */
export declare function mayHaveBeenApplied(/** @type {any} */ error: any): boolean;
export declare function timedOutBeforeSendError(): AltairError;
/** The prefix tells the broker that the key must not evict those of applications. */
export declare function newIdempotencyKey(): string;
/** Returns a random hex string. `crypto.randomUUID` is not available on pages that are served without HTTPS. */
export declare function randomId(): string;
