/** The window shrinks if a message waits longer than this for a handler. */
const MAX_WAIT_MS = 100;
/** The window never holds more work than the handlers complete in this time. */
const MAX_WORK_MS = 250;
/** Slower handlers get no prefetch. They can all start together, so a message may wait for a whole handler call. */
const SLOW_HANDLER_MS = 500;
/** Slower handlers get one message per key, because a round trip costs them little and later ones would be released. */
const SLOW_KEYED_HANDLER_MS = 50;
/** The weights of a call in the moving average of durations. It falls fast, so that a rare long job costs little. */
const SLOWER_SAMPLE_WEIGHT = 1 / 8;
const FASTER_SAMPLE_WEIGHT = 1 / 2;

/** Decides how many messages of one queue to receive ahead of the handlers. */
export class PrefetchWindow {
  #size = 0;
  #maxSize;
  #concurrency;
  /** Infinite until a handler has finished, so that nothing is prefetched behind a first job that is long. */
  #averageDurationMs = Number.POSITIVE_INFINITY;

  /** @param {number} maxSize @param {number} concurrency */
  constructor(maxSize, concurrency) {
    this.#maxSize = maxSize;
    this.#concurrency = concurrency;
  }

  /** True if the handlers are fast enough for several messages of one key per response. */
  get allowsKeyRuns() {
    return this.#averageDurationMs < SLOW_KEYED_HANDLER_MS;
  }

  /** Returns the number of messages to prefetch. It refills in large batches. @param {number} waitingCount */
  demand(waitingCount) {
    const size = Math.min(this.#size, this.#limit);
    return waitingCount <= size / 2 ? size - waitingCount : 0;
  }

  /** Called if a handler was idle although the queue had messages. */
  grow() {
    this.#size = Math.min(Math.max(1, 2 * this.#size), this.#limit);
  }

  /** Called after a stale release, so that the worker does not take the messages straight back. */
  reset() {
    this.#size = 0;
  }

  /**
   * Halves the window, at most once per response, if a message starts late.
   * @param {{ time: number, isLate: boolean }} response
   * @param {number} now
   */
  recordStart(response, now) {
    if (response.isLate || now - response.time <= MAX_WAIT_MS) return;
    response.isLate = true;
    this.#size = Math.floor(this.#size / 2);
  }

  /** @param {number} durationMs */
  recordDuration(durationMs) {
    const average = this.#averageDurationMs;
    const weight = durationMs > average ? SLOWER_SAMPLE_WEIGHT : FASTER_SAMPLE_WEIGHT;
    this.#averageDurationMs = Number.isFinite(average) ? average + (durationMs - average) * weight : durationMs;
  }

  get #limit() {
    if (this.#averageDurationMs > SLOW_HANDLER_MS) return 0;
    return Math.min(this.#maxSize, Math.floor((this.#concurrency * MAX_WORK_MS) / this.#averageDurationMs));
  }
}
