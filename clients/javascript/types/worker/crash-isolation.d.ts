/** @typedef {"working" | "isolating" | "empty"} WorkerState */
export type WorkerState = "working" | "isolating" | "empty";
/**
 * Decides which state each receive request reports, as "Crash isolation" in docs/protocol.md describes. All queues of
 * a worker share it.
 */
export declare class CrashIsolation {
    #private;
    get isActive(): boolean;
    /**
     * Returns the state for the queue's next request, or undefined if no request is due.
     * @param {string} queue @param {boolean} isDrained @param {number} now
     * @returns {WorkerState | undefined}
     */
    selectState(queue: string, isDrained: boolean, now: number): WorkerState | undefined;
    /** @param {string} queue @param {WorkerState} state @param {number} now */
    recordRequest(queue: string, state: WorkerState, now: number): void;
    /**
     * A failed request counts as a response without an isolation time.
     * @param {string} queue @param {WorkerState} state @param {number | undefined} isolateMs @param {number} now
     */
    recordResponse(queue: string, state: WorkerState, isolateMs: number | undefined, now: number): void;
}
/** Omits the host name and the process ID if the runtime does not provide them. */
export declare function createWorkerId(): string;
