import { outcomeFromThrown } from "./outcome.js";
import { QueueMessage } from "./queue-message.js";

/** @import { Lease } from "./lease.js" */
/** @import { LeasedDocument } from "./queue-message.js" */
/**
 * The messages of one key in one response, which are handled in order. Without an ordering key, it has one message.
 *
 * @typedef {object} KeyRun
 * @property {string | undefined} key
 * @property {{ document: LeasedDocument, lease: Lease }[]} waiting The messages that have not started.
 * @property {{ time: number, isLate: boolean }} response Shared by the runs of one response.
 * @property {Lease} [current] The lease of the message whose handler is running.
 * @property {KeyRun} [successor] A later delivery of the same key, which starts when this run has ended.
 */
/**
 * @typedef {object} HandlerPoolSettings
 * @property {number} concurrency
 * @property {number} prefetch
 * @property {boolean} isKeyed
 * @property {(message: QueueMessage) => unknown} handler
 * @property {() => boolean} isStopping
 * @property {(error: unknown, message: QueueMessage) => void} onError
 * @property {() => void} onProgress Called when `demand` or `isIdle` may have changed.
 */

/** The prefetch window shrinks if a message waits longer than this for a handler. */
const MAX_PREFETCH_WAIT_MS = 100;
/** Handlers that never wait for I/O would starve the renewals, so the pool yields to the event loop this often. */
const TIME_SLICE_MS = 20;

/** Runs handlers concurrently, at most one per key, and decides how many messages to prefetch for them. */
export class HandlerPool {
  #leases;
  #settings;
  /** The runs that wait only for a free handler. @type {KeyRun[]} */
  #startable = [];
  /** All runs that have messages that have not started. @type {Set<KeyRun>} */
  #unfinished = new Set();
  /** The startable or running run of each key. @type {Map<string, KeyRun>} */
  #runsByKey = new Map();
  #runningCount = 0;
  #waitingCount = 0;
  #prefetchWindow = 0;
  #sliceEndTime = 0;
  /** @type {Promise<void> | undefined} */
  #nextSlice;

  /** @param {import("./lease-keeper.js").LeaseKeeper} leases @param {HandlerPoolSettings} settings */
  constructor(leases, settings) {
    this.#leases = leases;
    this.#settings = settings;
  }

  get isIdle() {
    return this.#runningCount === 0;
  }

  /** The number of messages to receive next. Idle handlers always count, so that a slow key cannot starve them. */
  get demand() {
    const isLow = this.#waitingCount <= this.#prefetchWindow / 2;
    return this.#settings.concurrency - this.#runningCount + (isLow ? this.#prefetchWindow - this.#waitingCount : 0);
  }

  /**
   * Accepts the messages of one response.
   * @param {LeasedDocument[]} documents
   * @param {number} requestedCount
   * @param {number} leaseStartTime
   */
  add(documents, requestedCount, leaseStartTime) {
    const { concurrency, prefetch, isKeyed } = this.#settings;
    if (documents.length >= requestedCount / 2 && this.#runningCount < concurrency)
      this.#prefetchWindow = Math.min(Math.max(1, 2 * this.#prefetchWindow), prefetch);
    const response = { time: performance.now(), isLate: false };
    /** @type {Map<string | LeasedDocument, KeyRun>} */
    const runs = new Map();
    for (const document of documents) {
      const key = isKeyed ? orderingKey(document) : undefined;
      const run = runs.get(key ?? document) ?? { key, waiting: [], response };
      runs.set(key ?? document, run);
      const lease = this.#leases.hold(document.lease, leaseStartTime);
      lease.onLost = () => this.#release(run);
      run.waiting.push({ document, lease });
    }
    this.#waitingCount += documents.length;
    for (const run of runs.values()) this.#schedule(run);
    this.#startRuns();
  }

  /** Releases all messages that have not started. */
  releaseWaiting() {
    for (const run of this.#unfinished) this.#release(run);
  }

  /** @param {KeyRun} run */
  #schedule(run) {
    this.#unfinished.add(run);
    const previous = run.key === undefined ? undefined : this.#runsByKey.get(run.key);
    if (previous) {
      // The broker delivers a key again only after the earlier leases of that key have ended.
      previous.current?.markLost();
      this.#release(previous);
      if (previous.successor) this.#release(previous.successor);
      previous.successor = run;
    } else {
      if (run.key !== undefined) this.#runsByKey.set(run.key, run);
      this.#startable.push(run);
    }
  }

  /** @param {KeyRun} run */
  #release(run) {
    this.#unfinished.delete(run);
    this.#waitingCount -= run.waiting.length;
    for (const { lease } of run.waiting.splice(0)) this.#leases.settle(lease, { list: "release", afterMs: 0 });
    this.#settings.onProgress();
  }

  #startRuns() {
    while (this.#runningCount < this.#settings.concurrency && !this.#settings.isStopping()) {
      const run = this.#startable.shift();
      if (!run) return;
      if (!run.response.isLate && performance.now() - run.response.time > MAX_PREFETCH_WAIT_MS) {
        run.response.isLate = true;
        this.#prefetchWindow = Math.floor(this.#prefetchWindow / 2);
      }
      this.#runningCount += 1;
      this.#process(run).then(() => this.#finish(run));
    }
  }

  /** Never rejects. @param {KeyRun} run */
  async #process(run) {
    while (run.waiting.length > 0) {
      while (performance.now() > this.#sliceEndTime) await this.#yieldToEventLoop();
      const [next] = run.waiting;
      if (!next || next.lease.checkLost() || this.#settings.isStopping()) return;
      run.waiting.shift();
      this.#waitingCount -= 1;
      this.#settings.onProgress();
      run.current = next.lease;
      const outcome = await this.#callHandler(new QueueMessage(next.document, next.lease));
      run.current = undefined;
      this.#leases.settle(next.lease, outcome);
      if (outcome.list !== "done") this.#release(run);
    }
  }

  /** @param {QueueMessage} message @returns {Promise<import("./outcome.js").Outcome>} */
  async #callHandler(message) {
    try {
      await this.#settings.handler(message);
      return { list: "done" };
    } catch (thrown) {
      const outcome = outcomeFromThrown(thrown);
      if (outcome.list === "failed") this.#settings.onError(thrown, message);
      return outcome;
    }
  }

  /** @param {KeyRun} run */
  #finish(run) {
    this.#runningCount -= 1;
    if (run.waiting.length === 0) this.#unfinished.delete(run);
    if (run.key !== undefined) this.#runsByKey.delete(run.key);
    if (run.successor) this.#schedule(run.successor);
    this.#startRuns();
    this.#settings.onProgress();
  }

  #yieldToEventLoop() {
    this.#nextSlice ??= new Promise((resolve) => setTimeout(resolve)).then(() => {
      this.#nextSlice = undefined;
      this.#sliceEndTime = performance.now() + TIME_SLICE_MS;
    });
    return this.#nextSlice;
  }
}

/** @param {LeasedDocument} document */
function orderingKey({ topic, partition, key, key_base64: keyBase64 }) {
  if (keyBase64 !== undefined) return `${topic}/${partition} bytes ${keyBase64}`;
  return key == null ? undefined : `${topic}/${partition} text ${key}`;
}
