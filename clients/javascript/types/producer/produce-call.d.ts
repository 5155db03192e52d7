import type { AltairError } from "../error.js";
export type CallOptions = {
    topic: string;
    acks: string | undefined;
    idempotencyKey: string | undefined;
    signal: AbortSignal | undefined;
};
/** @import { AltairError } from "../error.js" */
/**
 * @typedef {object} CallOptions
 * @property {string} topic
 * @property {string | undefined} acks
 * @property {string | undefined} idempotencyKey
 * @property {AbortSignal | undefined} signal
 */
/** The limits of one request, unless it has a single larger message. Proxies commonly accept 1 MiB. */
export declare const MAX_REQUEST_CHARS: number;
export declare const MAX_REQUEST_MESSAGES = 1000;
export declare class ProduceCall {
    #private;
    options: CallOptions;
    messageJson: string;
    optionsJson: string;
    chars: number;
    calledAt: number;
    /** Set when the call leaves the queue for the first time. */
    deadline: number;
    isSettled: boolean;
    /** True if an attempt may have written the message. */
    hasUnknownAttempt: boolean;
    /** @type {AltairError | undefined} */
    lastError: AltairError | undefined;
    trace: Record<string, string> | undefined;
    /** @type {Promise<any>} */
    result: Promise<any>;
    /** @param {Record<string, any>} message In the format of the REST API. @param {CallOptions} options */
    constructor(message: Record<string, any>, options: CallOptions);
    /** @param {unknown} receipt */
    resolve(receipt: unknown): void;
    /** @param {unknown} error */
    reject(error: unknown): void;
}
/** Consecutive calls for one partition. They are always in the same request, where the broker keeps their order. */
export declare class CallGroup {
    calls: ProduceCall[];
    chars: number;
    options: CallOptions;
    partition: unknown;
    /** False once the group has been sent. */
    isOpen: boolean;
    /** When the writes that the group has waited for last succeeded, or 0. */
    unblockedAt: number;
    queuedAt: number;
    /** The number of calls that are in a request. */
    sentCount: number;
    /** How often the broker has rejected the group, and the least time before its next attempt. */
    rejections: number;
    backoffMs: number;
    hasSucceeded: boolean;
    /** The group's share of the client's memory limit. */
    reservedChars: number;
    /** @type {(() => void) | undefined} */
    onFinished: (() => void) | undefined;
    /** @param {ProduceCall} first @param {unknown} partition The explicit partition of all calls, if any. */
    constructor(first: ProduceCall, partition: unknown);
    /**
     * Returns false if the call cannot join. The broker does not order messages that have idempotency keys.
     * @param {ProduceCall} call
     * @param {unknown} partition
     */
    tryAdd(call: ProduceCall, partition: unknown): boolean;
}
/** Combines two JSON objects that are not empty. @param {string} first @param {string} second */
export declare function mergeJson(first: string, second: string): string;
