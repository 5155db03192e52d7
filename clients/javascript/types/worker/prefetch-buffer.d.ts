import { QueueMessage } from "./queue-message.js";
import type { Lease } from "./lease.js";
import type { Outcome } from "./outcome.js";
import type { LeasedDocument } from "./queue-message.js";
export type Job = {
    document: LeasedDocument;
    lease: Lease;
    run: KeyRun;
};
export type KeyRun = {
    /**
     * The ordering key, or the identity of a message that has none.
     */
    key: string;
    /**
     * The messages that have not started.
     */
    waiting: Job[];
    /**
     * Shared by the runs of one response.
     */
    response: {
        time: number;
        isLate: boolean;
    };
    /**
     * The running message.
     */
    current?: {
        document: LeasedDocument;
        lease: Lease;
        startTime: number;
    };
    /**
     * When the running message was last failed for exceeding its time limit.
     */
    failureTime?: number;
    /**
     * A later delivery of the same key, which starts when the running handler returns.
     */
    successor?: KeyRun;
};
export type BufferedQueue = {
    name: string;
    isKeyed: boolean;
    leases: import("./lease-keeper.js").LeaseKeeper;
};
/** Holds the messages of one queue until they start, and lets at most one message per key run. */
export declare class PrefetchBuffer {
    #private;
    window: import("./prefetch-window.js").PrefetchWindow;
    waitingCount: number;
    /**
     * @param {BufferedQueue} queue
     * @param {import("./prefetch-window.js").PrefetchWindow} window
     */
    constructor(queue: BufferedQueue, window: import("./prefetch-window.js").PrefetchWindow, timeLimitMs?: number);
    get startableCount(): number;
    get isDrained(): boolean;
    /** Begins the wait for the next response. Returns the time left for which lower queues yield. @param {number} now */
    claimPriority(now: number): number;
    /**
     * Accepts the messages of one response, and returns the first job that no running one has adopted.
     * @param {LeasedDocument[]} documents
     * @param {boolean} isFull
     * @param {number} leaseStartTime
     */
    add(documents: LeasedDocument[], isFull: boolean, leaseStartTime: number): Job | undefined;
    /** @param {Job} job */
    isHeld({ lease }: Job): boolean;
    /**
     * Starts the next message, which occupies its key until `finish`. Returns undefined if its lease has expired.
     * @param {number} now
     */
    take(now: number): {
        job: Job;
        message: QueueMessage;
    } | undefined;
    /** Sends the outcome of a started job. @param {Job} job @param {Outcome} outcome */
    settle({ lease, run }: Job, outcome: Outcome): void;
    /** Frees the key of a job whose handler has returned. @param {Job} job */
    finish({ run }: Job): void;
    /**
     * Releases the messages that have waited too long, except those that a free handler is about to start.
     * @param {number} now
     * @param {number} freeCount The number of free handlers.
     * @param {number} precedingCount The number of startable messages in higher queues.
     */
    releaseStale(now: number, freeCount: number, precedingCount: number): void;
    /** Releases the messages that have not started, by default in all runs. @param {(run: KeyRun) => boolean} matches */
    releaseWaiting(matches?: (run: KeyRun) => boolean, delayMs?: number): void;
}
