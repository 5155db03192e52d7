import type { QueueMessage } from "./queue-message.js";
export type WorkOptions = {
    queue: string;
    /**
     * The maximum number of handlers that run at once. Default: 1.
     */
    concurrency?: number;
    /**
     * Stops the worker: running handlers finish, and the other messages are released.
     */
    signal?: AbortSignal;
    /**
     * The lease duration, in milliseconds or as text such as `30s`, from 1 second to
     * 12 hours. Default: the queue's.
     */
    lease?: number | string;
    /**
     * Fails a message whose handler runs for longer than this, and aborts
     * `message.signal`. Milliseconds, or text such as `5m`. Default: no limit.
     */
    timeLimit?: number | string;
    /**
     * Limits how many messages are received ahead of the handlers, from 0 to 10000.
     * The limit applies to each queue. Default: 1000.
     */
    prefetch?: number;
    /**
     * Decodes keys and values that were written with a registered schema.
     */
    decode?: boolean;
    /**
     * Called for errors that do not stop the
     * worker. `message` is set if a handler threw the error or exceeded the time limit. Default: logs with
     * `console.error`.
     */
    onError?: (error: unknown, message?: QueueMessage) => unknown;
};
export type PriorityWorkOptions = Omit<WorkOptions, "queue"> & {
    queues?: readonly string[];
    queue?: undefined;
};
export declare const MAX_RECEIVE_MESSAGES = 10000;
/** @param {WorkOptions | PriorityWorkOptions} options */
export declare function validateOptions(options: WorkOptions | PriorityWorkOptions): {
    queue: string;
    signal?: AbortSignal;
    lease?: number | string;
    timeLimit?: number | string;
    decode?: boolean;
    onError?: (error: unknown, message?: QueueMessage) => unknown;
    queues: string[];
    concurrency: number;
    prefetch: number;
    leaseMs: number | undefined;
    timeLimitMs: number | undefined;
} | {
    signal?: AbortSignal;
    lease?: number | string;
    timeLimit?: number | string;
    decode?: boolean;
    onError?: (error: unknown, message?: QueueMessage) => unknown;
    queue?: undefined;
    queues: string[];
    concurrency: number;
    prefetch: number;
    leaseMs: number | undefined;
    timeLimitMs: number | undefined;
};
