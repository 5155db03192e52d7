import { Message } from "../message.js";
export type LeasedDocument = import("../message.js").MessageDocument & {
    lease: string;
    attempt: number;
    last_attempt?: boolean;
};
/** @typedef {import("../message.js").MessageDocument & { lease: string, attempt: number, last_attempt?: boolean }} LeasedDocument */
/** A message that is leased to a worker. It adds only getters, so it can be produced again like any message. */
export declare class QueueMessage extends Message {
    #private;
    /** @param {LeasedDocument} document @param {{ signal: AbortSignal }} lease @param {string} [queue] */
    constructor(document: LeasedDocument, lease: {
        signal: AbortSignal;
    }, queue?: string);
    /** The name of the queue that delivered the message. */
    get queue(): string;
    /** The number of this delivery, starting at 1. */
    get attempt(): number;
    /** True if one more failure exhausts the queue's `max_attempts`. Always false if that limit is 1. */
    get lastAttempt(): boolean;
    /**
     * Aborted if the lease is lost or the time limit is exceeded, after which another worker may get the message. A stop
     * does not abort it.
     */
    get signal(): AbortSignal;
}
