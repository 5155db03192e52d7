export type Outcome = {
    list: "done" | "release" | "failed" | "rejected";
    afterMs?: number;
    reason?: string;
};
/**
 * The list of a settle request that a lease goes into, and the field that accompanies that list.
 *
 * @typedef {{ list: "done" | "release" | "failed" | "rejected", afterMs?: number, reason?: string }} Outcome
 */
/** Thrown by a handler to have its message redelivered after a delay. This does not count towards `max_attempts`. */
export declare class Retry extends Error {
    /** @readonly */
    readonly delayMs: number;
    /** @param {number | string} delay Milliseconds, or a duration such as `30s`. */
    constructor(delay: number | string);
}
/** Thrown by a handler to dead-letter its message without further attempts. The error's message is the reason. */
export declare class Reject extends Error {
    name: string;
}
/**
 * Calls a handler and classifies its result. Never rejects.
 * @template Message
 * @param {(message: Message) => unknown} handler
 * @param {Message} message
 * @returns {Promise<{ outcome: Outcome, error?: unknown }>}
 */
export declare function callHandler<Message>(handler: (message: Message) => unknown, message: Message): Promise<{
    outcome: Outcome;
    error?: unknown;
}>;
/**
 * @param {unknown} thrown
 * @returns {Outcome}
 */
export declare function outcomeFromThrown(thrown: unknown): Outcome;
/**
 * Appends the innermost frames of a failure to its reason, which is shortened if they would not fit.
 * @param {Outcome} outcome
 * @param {unknown} thrown
 * @returns {Outcome}
 */
export declare function addLocation(outcome: Outcome, thrown: unknown): Outcome;
