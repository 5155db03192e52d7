/**
 * Lets a worker hold one message on its last attempt, from its receipt until its outcome is confirmed. If a job kills
 * the process, all of the worker's leases expire, and every message on its last attempt is dead-lettered.
 */
export declare class LastAttemptGate {
    #private;
    /** Returns false if the worker already holds such a message. @param {number} now */
    tryAcquire(now: number): boolean;
    /** Called when the outcome of the held message is confirmed, or is no longer retried. */
    release: () => void;
    /** Called when the held message has run and has an outcome. @param {number} now */
    recordFinish(now: number): void;
    /** True while no job may start, because its crash would dead-letter the finished message. @param {number} now */
    isAwaitingConfirmation(now: number): boolean;
    /** Leaves a message that was released unstarted to the other workers. @param {number} now */
    pauseReceiving(now: number): void;
    /** @param {number} now */
    isReceivingPaused(now: number): boolean;
    /**
     * Called while a handler is free for the held message. Earlier outcomes go first, because a crash would lose them.
     * @param {boolean} hasUnconfirmedOutcomes
     * @param {number} now
     */
    canStart(hasUnconfirmedOutcomes: boolean, now: number): boolean;
}
