const RECEIVE_PAUSE_MS = 1000;
/** Bounds each wait for outcomes, because one unavailable partition can delay them for long. */
const FLUSH_TIMEOUT_MS = 2000;

/**
 * Lets a worker hold one message on its last attempt, from its receipt until its outcome is confirmed. If a job kills
 * the process, all of the worker's leases expire, and every message on its last attempt is dead-lettered.
 */
export class LastAttemptGate {
  #isHeld = false;
  #holdPauseEndTime = 0;
  #releasePauseEndTime = 0;
  /** @type {number | undefined} */
  #flushDeadline;
  #confirmDeadline = 0;

  /** Returns false if the worker already holds such a message. @param {number} now */
  tryAcquire(now) {
    if (this.#isHeld) return false;
    this.#isHeld = true;
    this.#holdPauseEndTime = now + RECEIVE_PAUSE_MS;
    this.#flushDeadline = undefined;
    return true;
  }

  /** Called when the outcome of the held message is confirmed, or is no longer retried. */
  release = () => {
    this.#isHeld = false;
    this.#holdPauseEndTime = 0;
    this.#confirmDeadline = 0;
  };

  /** Called when the held message has run and has an outcome. @param {number} now */
  recordFinish(now) {
    this.#confirmDeadline = now + FLUSH_TIMEOUT_MS;
  }

  /** True while no job may start, because its crash would dead-letter the finished message. @param {number} now */
  isAwaitingConfirmation(now) {
    return now < this.#confirmDeadline;
  }

  /** Leaves a message that was released unstarted to the other workers. @param {number} now */
  pauseReceiving(now) {
    this.#releasePauseEndTime = now + RECEIVE_PAUSE_MS;
  }

  /** @param {number} now */
  isReceivingPaused(now) {
    return now < this.#holdPauseEndTime || now < this.#releasePauseEndTime;
  }

  /**
   * Called while a handler is free for the held message. Earlier outcomes go first, because a crash would lose them.
   * @param {boolean} hasUnconfirmedOutcomes
   * @param {number} now
   */
  canStart(hasUnconfirmedOutcomes, now) {
    this.#flushDeadline ??= now + FLUSH_TIMEOUT_MS;
    return !hasUnconfirmedOutcomes || now >= this.#flushDeadline;
  }
}
