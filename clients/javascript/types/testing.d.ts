import { QueueMessage } from "./worker/queue-message.js";
import type { MessageInput } from "./serialize.js";
export type RunHandlerOptions = {
    key?: string | import("./serialize.js").Buffers | null;
    headers?: MessageInput["headers"];
    /**
     * Default: 1.
     */
    attempt?: number;
    lastAttempt?: boolean;
    /**
     * If true, `message.signal` is already aborted.
     */
    leaseLost?: boolean;
    /**
     * Default: `test`.
     */
    queue?: string;
    /**
     * Default: `test`.
     */
    topic?: string;
    /**
     * Default: 0.
     */
    partition?: number;
    /**
     * Default: 0.
     */
    offset?: number;
    /**
     * Default: now.
     */
    timestamp?: Date;
};
export type HandlerOutcome = {
    /**
     * `release` follows a `Retry`, and `rejected` a `Reject`.
     */
    action: "done" | "release" | "failed" | "rejected";
    /**
     * The delay of a `release`, in milliseconds.
     */
    delay?: number;
    /**
     * The reason for `failed` or `rejected`, as in a dead letter, without stack frames.
     */
    reason?: string;
    /**
     * The value that the handler threw.
     */
    error?: unknown;
};
/**
 * Calls a handler with one message, and resolves to its outcome. It opens no connection.
 * @param {(message: QueueMessage) => unknown} handler
 * @param {unknown} value Encoded as by `produce`.
 * @param {RunHandlerOptions} [options]
 * @returns {Promise<HandlerOutcome>}
 */
export declare function runHandler(handler: (message: QueueMessage) => unknown, value: unknown, options?: RunHandlerOptions): Promise<HandlerOutcome>;
