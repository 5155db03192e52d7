/** Decides how many messages of one queue to receive ahead of the handlers. */
export declare class PrefetchWindow {
    #private;
    /** @param {number} maxSize @param {number} concurrency */
    constructor(maxSize: number, concurrency: number);
    /** True if the handlers are fast enough for several messages of one key per response. */
    get allowsKeyRuns(): boolean;
    /** Returns the number of messages to prefetch. It refills in large batches. @param {number} waitingCount */
    demand(waitingCount: number): number;
    /** Called if a handler was idle although the queue had messages. */
    grow(): void;
    /** Called after a stale release, so that the worker does not take the messages straight back. */
    reset(): void;
    /**
     * Halves the window, at most once per response, if a message starts late.
     * @param {{ time: number, isLate: boolean }} response
     * @param {number} now
     */
    recordStart(response: {
        time: number;
        isLate: boolean;
    }, now: number): void;
    /** @param {number} durationMs */
    recordDuration(durationMs: number): void;
}
