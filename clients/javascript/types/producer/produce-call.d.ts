import { AltairError } from "../error.js";
export type CallOptions = {
    topic: string;
    acks: string | undefined;
    idempotencyKey: string | undefined;
    signal: AbortSignal | undefined;
};
export type Producer = {
    id: string;
    sequence: number;
    callCount: number;
    isUsable: boolean;
};
export type Sending = {
    producer: Producer;
    group: CallGroup;
    partition?: number;
};
/**
 * @typedef {object} CallOptions
 * @property {string} topic
 * @property {string | undefined} acks
 * @property {string | undefined} idempotencyKey
 * @property {AbortSignal | undefined} signal
 */
/** @typedef {{ id: string, sequence: number, callCount: number, isUsable: boolean }} Producer */
/** @typedef {{ producer: Producer, group: CallGroup, partition?: number }} Sending `partition` is the broker's choice. */
/** The limits of one request, unless it has a single larger message. Proxies commonly accept 1 MiB. */
export declare const MAX_REQUEST_CHARS: number;
export declare const MAX_REQUEST_MESSAGES = 1000;
export declare class ProduceCall {
    #private;
    options: CallOptions;
    token: string;
    partition: any;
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
    /** How often the broker has rejected the message for now. */
    rejections: number;
    /** Set from the first attempt until no request will send the message under that identity. @type {Sending | undefined} */
    sending: Sending | undefined;
    trace: Record<string, string> | undefined;
    runInContext: (task: () => void) => void;
    /** @type {Promise<any>} */
    result: Promise<any>;
    /**
     * @param {Record<string, any>} message In the format of the REST API.
     * @param {CallOptions} options
     * @param {string} token What the token source returns for this caller, if there is one.
     */
    constructor(message: Record<string, any>, options: CallOptions, token: string);
    /** @param {unknown} receipt */
    resolve(receipt: unknown): void;
    /** @param {unknown} error */
    reject(error: unknown): void;
    /** Like `reject`, but allows for earlier attempts. @param {unknown} error */
    fail(error: unknown): void;
    /** Rejects a call whose message is still being sent with those of others. */
    timeOutWhileSending(): void;
}
/** Consecutive calls for one partition. They are always in the same request, where the broker keeps their order. */
export declare class CallGroup {
    calls: ProduceCall[];
    chars: number;
    first: ProduceCall;
    /** False once the group has been sent. */
    isOpen: boolean;
    /** When the writes that the group has waited for last succeeded, or 0. */
    unblockedAt: number;
    queuedAt: number;
    /** The number of calls that are in a request, or wait for a retry. */
    sentCount: number;
    needsSeparateRequests: boolean;
    hasSucceeded: boolean;
    /** The group's share of the client's memory limit. */
    reservedChars: number;
    /** @type {(() => void) | undefined} */
    onFinished: (() => void) | undefined;
    /** @param {ProduceCall} first */
    constructor(first: ProduceCall);
    /**
     * Returns false if the call cannot join. The broker does not order messages that have idempotency keys.
     * @param {ProduceCall} call
     */
    tryAdd(call: ProduceCall): boolean;
}
/** Combines two JSON objects, of which the first is not empty. @param {string} first @param {string} second */
export declare function mergeJson(first: string, second: string): string;
