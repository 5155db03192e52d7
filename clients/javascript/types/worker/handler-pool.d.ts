import { QueueMessage } from "./queue-message.js";
import type { Lease } from "./lease.js";
import type { LeasedDocument } from "./queue-message.js";
export type KeyRun = {
    key: string | undefined;
    /**
     * The messages that have not started.
     */
    waiting: {
        document: LeasedDocument;
        lease: Lease;
    }[];
    /**
     * Shared by the runs of one response.
     */
    response: {
        time: number;
        isLate: boolean;
    };
    /**
     * The lease of the message whose handler is running.
     */
    current?: Lease;
    /**
     * A later delivery of the same key, which starts when this run has ended.
     */
    successor?: KeyRun;
};
export type HandlerPoolSettings = {
    concurrency: number;
    prefetch: number;
    isKeyed: boolean;
    handler: (message: QueueMessage) => unknown;
    isStopping: () => boolean;
    onError: (error: unknown, message: QueueMessage) => void;
    /**
     * Called when `demand` or `isIdle` may have changed.
     */
    onProgress: () => void;
};
/** Runs handlers concurrently, at most one per key, and decides how many messages to prefetch for them. */
export declare class HandlerPool {
    #private;
    /** @param {import("./lease-keeper.js").LeaseKeeper} leases @param {HandlerPoolSettings} settings */
    constructor(leases: import("./lease-keeper.js").LeaseKeeper, settings: HandlerPoolSettings);
    get isIdle(): boolean;
    /** The number of messages to receive next. Idle handlers always count, so that a slow key cannot starve them. */
    get demand(): number;
    /**
     * Accepts the messages of one response.
     * @param {LeasedDocument[]} documents
     * @param {number} requestedCount
     * @param {number} leaseStartTime
     */
    add(documents: LeasedDocument[], requestedCount: number, leaseStartTime: number): void;
    /** Releases all messages that have not started. */
    releaseWaiting(): void;
}
