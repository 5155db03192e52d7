import { PrefetchBuffer } from "./prefetch-buffer.js";
import type { BufferedQueue } from "./prefetch-buffer.js";
import type { LeasedDocument, QueueMessage } from "./queue-message.js";
export type HandlerPoolSettings = {
    concurrency: number;
    /**
     * The limit for each queue.
     */
    prefetch: number;
    timeLimitMs: number | undefined;
    handler: (message: QueueMessage) => unknown;
    isStopping: () => boolean;
    isIsolating: () => boolean;
    onError: (error: unknown, message: QueueMessage) => void;
    onFatalError: (error: unknown) => void;
    /**
     * Called when `demand`, `isIdle` or `isDrained` may have changed, and periodically.
     */
    onProgress: () => void;
};
/** Runs handlers concurrently on the messages of an ordered list of queues, and decides how many to receive. */
export declare class HandlerPool {
    #private;
    /** @param {HandlerPoolSettings} settings */
    constructor(settings: HandlerPoolSettings);
    /** True if no handler is running, other than those that exceeded the time limit. */
    get isIdle(): boolean;
    /** True if a crash suspect would start at once, and its crash would affect no other message. */
    get isDrained(): boolean;
    /** @param {import("./crash-isolation.js").WorkerState} state */
    oldestJobMs(state: import("./crash-isolation.js").WorkerState): number;
    get runningMessages(): QueueMessage[];
    get freeCount(): number;
    /** Adds a queue with a lower priority than the earlier ones. @param {BufferedQueue} queue */
    addQueue(queue: BufferedQueue): PrefetchBuffer;
    /**
     * Returns the number of messages to receive next. Idle handlers always count, so that a slow key cannot starve them.
     * @param {PrefetchBuffer} buffer
     */
    demand(buffer: PrefetchBuffer): number;
    /**
     * Accepts the messages of one response.
     * @param {PrefetchBuffer} buffer
     * @param {{ messages: LeasedDocument[], isolate_ms?: number }} response
     * @param {number} requestedCount 0 for a response that belongs to an isolation, during which a backlog can build up.
     * @param {number} leaseStartTime
     */
    add(buffer: PrefetchBuffer, { messages: documents, isolate_ms: isolateMs }: {
        messages: LeasedDocument[];
        isolate_ms?: number;
    }, requestedCount: number, leaseStartTime: number): void;
    /** Gives a message to each free handler. */
    startJobs: () => void;
    /** Releases all messages that have not started. Running handlers continue, and keep their time limit. */
    close(): void;
}
