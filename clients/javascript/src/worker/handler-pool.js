import { AltairError } from "../error.js";
import { describeDuration } from "../serialize.js";
import { addLocation, callHandler, outcomeFromThrown } from "./outcome.js";
import { PrefetchBuffer } from "./prefetch-buffer.js";
import { PrefetchWindow } from "./prefetch-window.js";

/** @import { BufferedQueue, Job } from "./prefetch-buffer.js" */
/** @import { LeasedDocument, QueueMessage } from "./queue-message.js" */
/**
 * @typedef {object} HandlerPoolSettings
 * @property {number} concurrency
 * @property {number} prefetch The limit for each queue.
 * @property {number | undefined} timeLimitMs
 * @property {(message: QueueMessage) => unknown} handler
 * @property {() => boolean} isStopping
 * @property {() => boolean} isIsolating
 * @property {(error: unknown, message: QueueMessage) => void} onError
 * @property {(error: unknown) => void} onFatalError
 * @property {() => void} onProgress Called when `demand`, `isIdle` or `isDrained` may have changed, and periodically.
 */

const CHECK_INTERVAL_MS = 100;
/** Nothing is received while all handlers are busy and none has started for this time. */
const STALLED_AFTER_MS = 250;
/** The worker fails if handlers that exceeded the time limit occupy every slot for this time. */
const HUNG_TIMEOUT_MS = 30_000;
/** Handlers that never wait for I/O would starve the renewals, so the pool yields to the event loop this often. */
const TIME_SLICE_MS = 20;
const LAST_ATTEMPT_PAUSE_MS = 1000;
/** Longer than the pause, or the worker would receive nothing else. */
const SURPLUS_LAST_ATTEMPT_DELAY_MS = 5000;

/** Runs handlers concurrently on the messages of an ordered list of queues, and decides how many to receive. */
export class HandlerPool {
  #settings;
  /** In priority order. @type {PrefetchBuffer[]} */
  #buffers = [];
  /** The start times of the running messages that have no outcome, oldest first. @type {Map<QueueMessage, number>} */
  #running = new Map();
  /** The start times of the messages that are still running after their time limit. @type {Map<QueueMessage, number>} */
  #overdue = new Map();
  /** The latest unprotected last attempt. @type {Job | undefined} */
  #lastAttempt;
  #pausedUntil = 0;
  /** The time since which overdue handlers have occupied every slot. */
  #hungSince = Number.POSITIVE_INFINITY;
  #lastStartTime = 0;
  #sliceEndTime = 0;
  #isYielding = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #priorityTimer;
  #checkTimer = setInterval(() => this.#check(), CHECK_INTERVAL_MS);

  /** @param {HandlerPoolSettings} settings */
  constructor(settings) {
    this.#settings = settings;
  }

  /** True if no handler is running, other than those that exceeded the time limit. */
  get isIdle() {
    return this.#running.size === 0;
  }

  /** True if a crash suspect would start at once, and its crash would affect no other message. */
  get isDrained() {
    return this.isIdle && this.freeCount > 0 && this.#buffers.every((buffer) => buffer.isDrained);
  }

  /** @param {import("./crash-isolation.js").WorkerState} state */
  oldestJobMs(state) {
    const [startTime] = (state === "empty" ? this.#overdue : this.#running).values();
    return startTime === undefined ? 0 : Math.floor(performance.now() - startTime);
  }

  get runningMessages() {
    return [...this.#running.keys()];
  }

  get freeCount() {
    return this.#settings.concurrency - this.#running.size - this.#overdue.size;
  }

  /** Adds a queue with a lower priority than the earlier ones. @param {BufferedQueue} queue */
  addQueue(queue) {
    const { prefetch, concurrency, timeLimitMs } = this.#settings;
    const buffer = new PrefetchBuffer(queue, new PrefetchWindow(prefetch, concurrency), timeLimitMs);
    this.#buffers.push(buffer);
    return buffer;
  }

  /**
   * Returns the number of messages to receive next. Idle handlers always count, so that a slow key cannot starve them.
   * @param {PrefetchBuffer} buffer
   */
  demand(buffer) {
    const now = performance.now();
    const isStalled = this.freeCount === 0 && now - this.#lastStartTime > STALLED_AFTER_MS;
    if (isStalled || (now < this.#pausedUntil && this.#holdsLastAttempt())) return 0;
    const demand = this.#idleCount(buffer, now) + buffer.window.demand(buffer.waitingCount);
    // Handlers that are busy with a lower queue's prefetched messages never become idle.
    const hasLowerWork =
      this.#buffers.findLastIndex((other) => other.startableCount > 0) > this.#buffers.indexOf(buffer);
    return hasLowerWork ? Math.max(demand, this.#settings.concurrency - buffer.waitingCount) : demand;
  }

  /**
   * Accepts the messages of one response.
   * @param {PrefetchBuffer} buffer
   * @param {{ messages: LeasedDocument[], isolate_ms?: number }} response
   * @param {number} requestedCount 0 for a response that belongs to an isolation, during which a backlog can build up.
   * @param {number} leaseStartTime
   */
  add(buffer, { messages: documents, isolate_ms: isolateMs }, requestedCount, leaseStartTime) {
    const isHalfFull = requestedCount > 0 && documents.length >= requestedCount / 2;
    if (isHalfFull && this.#idleCount(buffer, performance.now()) > 0) buffer.window.grow();
    // Such a message is delivered alone, so its response says nothing about the backlog.
    const isUnprotected = isolateMs === undefined && documents[0]?.last_attempt === true;
    const job = buffer.add(documents, isUnprotected || documents.length >= requestedCount, leaseStartTime);
    if (job && isUnprotected) this.#guardLastAttempt(buffer, job);
    this.startJobs();
  }

  /**
   * Holds only one last attempt, and briefly starts no other message. A broker that ignores the worker's status leaves
   * such a message unprotected: any crash dead-letters it.
   * @param {PrefetchBuffer} source @param {Job} job
   */
  #guardLastAttempt(source, job) {
    this.#pausedUntil = performance.now() + LAST_ATTEMPT_PAUSE_MS;
    if (this.#holdsLastAttempt()) {
      source.releaseWaiting((run) => run === job.run, SURPLUS_LAST_ATTEMPT_DELAY_MS);
      return;
    }
    this.#lastAttempt = job;
    for (const buffer of this.#buffers) {
      buffer.releaseWaiting((run) => run !== job.run);
      buffer.window.reset();
    }
  }

  #holdsLastAttempt() {
    return this.#buffers.some((buffer) => this.#lastAttempt && buffer.isHeld(this.#lastAttempt));
  }

  /** Gives a message to each free handler. */
  startJobs = () => {
    while (this.freeCount > 0 && !this.#settings.isStopping()) {
      const now = performance.now();
      const buffer = this.#selectBuffer(now);
      if (!buffer) break;
      if (now > this.#sliceEndTime) {
        this.#yieldToEventLoop();
        break;
      }
      const next = buffer.take(now);
      if (next) this.#start(buffer, next.job, next.message, now);
    }
    this.#settings.onProgress();
  };

  /** Releases all messages that have not started. Running handlers continue, and keep their time limit. */
  close() {
    clearInterval(this.#checkTimer);
    clearTimeout(this.#priorityTimer);
    for (const buffer of this.#buffers) buffer.releaseWaiting();
  }

  /**
   * Returns the number of free handlers that have no message in this queue, and are not claimed by a higher one.
   * @param {PrefetchBuffer} buffer
   * @param {number} now
   */
  #idleCount(buffer, now) {
    let count = this.freeCount;
    for (const other of this.#buffers) {
      count -= other.startableCount;
      if (count <= 0 || other === buffer) break;
      if (other.claimPriority(now) > 0) return 0;
    }
    return Math.max(0, count);
  }

  /** Returns the buffer that a free handler takes from, or undefined if the handler must wait. @param {number} now */
  #selectBuffer(now) {
    for (const buffer of this.#buffers) {
      if (buffer.startableCount > 0) return buffer;
      const waitMs = buffer === this.#buffers.at(-1) || this.#settings.isIsolating() ? 0 : buffer.claimPriority(now);
      if (waitMs === 0) continue;
      clearTimeout(this.#priorityTimer);
      this.#priorityTimer = setTimeout(this.startJobs, waitMs);
      break;
    }
    return undefined;
  }

  /** @param {PrefetchBuffer} buffer @param {Job} job @param {QueueMessage} message @param {number} startTime */
  #start(buffer, job, message, startTime) {
    const { handler, timeLimitMs, onError } = this.#settings;
    this.#lastStartTime = startTime;
    this.#running.set(message, startTime);
    const timer = timeLimitMs && setTimeout(() => this.#expire(buffer, job, message, timeLimitMs), timeLimitMs);
    callHandler(handler, message).then(({ outcome, error }) => {
      const durationMs = performance.now() - startTime;
      if (timeLimitMs) {
        clearTimeout(timer);
        // A handler that blocks the event loop returns before its timer can fire.
        if (durationMs > timeLimitMs) this.#expire(buffer, job, message, timeLimitMs);
      }
      if (this.#running.delete(message)) {
        if (outcome.list === "failed") onError(error, message);
        buffer.settle(job, addLocation(outcome, error));
      } else {
        this.#overdue.delete(message);
        this.#hungSince = Number.POSITIVE_INFINITY;
      }
      buffer.window.recordDuration(durationMs);
      buffer.finish(job);
      this.startJobs();
    });
  }

  /**
   * Fails a job at its time limit. Its handler keeps the slot and the key until it returns.
   * @param {PrefetchBuffer} buffer @param {Job} job @param {QueueMessage} message @param {number} timeLimitMs
   */
  #expire(buffer, job, message, timeLimitMs) {
    const startTime = this.#running.get(message);
    if (startTime === undefined) return;
    this.#running.delete(message);
    this.#overdue.set(message, startTime);
    if (this.#overdue.size === this.#settings.concurrency) this.#hungSince = performance.now();
    const error = new DOMException(`time limit of ${describeDuration(timeLimitMs)} exceeded`, "TimeoutError");
    buffer.settle(job, outcomeFromThrown(error));
    job.run.failureTime = performance.now();
    job.lease.abort(error);
    this.#settings.onError(error, message);
    this.#settings.onProgress();
  }

  /** Applies the deadlines that can pass while no handler starts or ends. */
  #check() {
    const now = performance.now();
    let precedingCount = 0;
    for (const buffer of this.#buffers) {
      buffer.releaseStale(now, this.freeCount, precedingCount);
      precedingCount += buffer.startableCount;
    }
    if (now - this.#hungSince >= HUNG_TIMEOUT_MS) {
      const detail = `every handler is still running ${describeDuration(HUNG_TIMEOUT_MS)} after its time limit`;
      const hint = "restart the process, and make the handler stop when message.signal is aborted";
      this.#settings.onFatalError(new AltairError({ detail, hint }));
    }
    this.startJobs();
  }

  #yieldToEventLoop() {
    if (this.#isYielding) return;
    this.#isYielding = true;
    setTimeout(() => {
      this.#isYielding = false;
      this.#sliceEndTime = performance.now() + TIME_SLICE_MS;
      this.startJobs();
    });
  }
}
