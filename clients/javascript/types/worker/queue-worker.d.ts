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
     * Limits how many messages are received ahead of the handlers, from 0 to 10000.
     * Default: 1000.
     */
    prefetch?: number;
    /**
     * Decodes keys and values that were written with a registered schema.
     */
    decode?: boolean;
    /**
     * Called for errors that do not stop the
     * worker. `message` is set if a handler threw the error. Default: logs with `console.error`.
     */
    onError?: (error: unknown, message?: QueueMessage) => unknown;
};
/** Receives the messages of a queue for a `HandlerPool`, until it is stopped or gets a permanent error. */
export declare class QueueWorker {
    #private;
    /**
     * @param {import("../broker-pool.js").Brokers} brokers
     * @param {WorkOptions} options
     * @param {(message: QueueMessage) => unknown} handler
     */
    constructor(brokers: import("../broker-pool.js").Brokers, options: WorkOptions, handler: (message: QueueMessage) => unknown);
    run(): Promise<void>;
}
