import { QueueMessage } from "./queue-message.js";

/** @import { Lease } from "./lease.js" */
/** @import { Outcome } from "./outcome.js" */
/** @import { LeasedDocument } from "./queue-message.js" */
/**
 * @typedef {object} Job
 * @property {LeasedDocument} document
 * @property {Lease} lease
 * @property {KeyRun} run
 */
/**
 * The messages of one key in one response, which are handled in order. Without an ordering key, it has one message.
 *
 * @typedef {object} KeyRun
 * @property {string} key The ordering key, or the identity of a message that has none.
 * @property {Job[]} waiting The messages that have not started.
 * @property {{ time: number, isLate: boolean }} response Shared by the runs of one response.
 * @property {{ document: LeasedDocument, lease: Lease, startTime: number }} [current] The running message.
 * @property {number} [failureTime] When the running message was last failed for exceeding its time limit.
 * @property {KeyRun} [successor] A later delivery of the same key, which starts when the running handler returns.
 */
/** @typedef {{ name: string, isKeyed: boolean, leases: import("./lease-keeper.js").LeaseKeeper }} BufferedQueue */

/** A message that has not started after this time is released, so that another worker can take it. */
const STALE_AFTER_MS = 1000;
/** Delays a released message that this worker could not start if it received it again. */
const BLOCKED_RELEASE_DELAY_MS = 1000;
/** The delay grows up to this limit while the handler of an earlier delivery of the key keeps running. */
const MAX_BLOCKED_RELEASE_DELAY_MS = 30_000;
/** After a full response, a free handler waits this long for the next one before it turns to a lower queue. */
const PRIORITY_WAIT_MS = 100;

/** Holds the messages of one queue until they start, and lets at most one message per key run. */
export class PrefetchBuffer {
  #queue;
  #timeLimitMs;
  /** The runs that wait only for a free handler. @type {KeyRun[]} */
  #startable = [];
  /** All runs that have messages that have not started, oldest first. @type {Set<KeyRun>} */
  #unfinished = new Set();
  /** The startable or running run of each key. @type {Map<string, KeyRun>} */
  #runsByKey = new Map();
  /** Infinite from a full response until the wait for the next one begins. */
  #priorityDeadline = Number.POSITIVE_INFINITY;
  waitingCount = 0;

  /**
   * @param {BufferedQueue} queue
   * @param {import("./prefetch-window.js").PrefetchWindow} window
   */
  constructor(queue, window, timeLimitMs = Number.POSITIVE_INFINITY) {
    this.#queue = queue;
    this.#timeLimitMs = timeLimitMs;
    this.window = window;
  }

  get startableCount() {
    return this.#startable.length;
  }

  get isDrained() {
    return this.waitingCount === 0 && this.#queue.leases.unconfirmedCount === 0;
  }

  /** Begins the wait for the next response. Returns the time left for which lower queues yield. @param {number} now */
  claimPriority(now) {
    this.#priorityDeadline = Math.min(this.#priorityDeadline, now + PRIORITY_WAIT_MS);
    return Math.max(0, this.#priorityDeadline - now);
  }

  /**
   * Accepts the messages of one response, and returns the first job that no running one has adopted.
   * @param {LeasedDocument[]} documents
   * @param {boolean} isFull
   * @param {number} leaseStartTime
   */
  add(documents, isFull, leaseStartTime) {
    this.#priorityDeadline = isFull ? Number.POSITIVE_INFINITY : 0;
    const response = { time: performance.now(), isLate: false };
    /** @type {Map<string, KeyRun>} */
    const runs = new Map();
    for (const document of documents) {
      let key = this.#queue.isKeyed ? orderingKey(document) : undefined;
      if (key === undefined) {
        key = messageIdentity(document);
        if (this.#runsByKey.get(key)?.current?.lease.tryAdopt(document.lease, leaseStartTime)) continue;
      }
      const run = runs.get(key) ?? { key, waiting: [], response };
      runs.set(key, run);
      const lease = this.#queue.leases.hold(document.lease, leaseStartTime);
      lease.onLost = () => this.#release(run);
      run.waiting.push({ document, lease, run });
      this.waitingCount += 1;
    }
    for (const run of runs.values()) this.#schedule(run);
    return runs.values().next().value?.waiting[0];
  }

  /** @param {Job} job */
  isHeld({ lease }) {
    return this.#queue.leases.isHeld(lease);
  }

  /**
   * Starts the next message, which occupies its key until `finish`. Returns undefined if its lease has expired.
   * @param {number} now
   */
  take(now) {
    const run = this.#startable[0];
    const job = run?.waiting[0];
    // A lost lease removes its run from the buffer.
    if (!run || !job || job.lease.checkLost(now)) return undefined;
    this.#startable.shift();
    run.waiting.shift();
    this.waitingCount -= 1;
    if (run.waiting.length === 0) this.#unfinished.delete(run);
    run.current = { document: job.document, lease: job.lease, startTime: now };
    this.window.recordStart(run.response, now);
    return { job, message: new QueueMessage(job.document, job.lease, this.#queue.name) };
  }

  /** Sends the outcome of a started job. @param {Job} job @param {Outcome} outcome */
  settle({ lease, run }, outcome) {
    this.#queue.leases.settle(lease, outcome);
    if (outcome.list !== "done") this.#release(run);
  }

  /** Frees the key of a job whose handler has returned. @param {Job} job */
  finish({ run }) {
    run.current = undefined;
    if (run.waiting.length > 0) this.#startable.unshift(run);
    else this.#runsByKey.delete(run.key);
    if (run.successor?.waiting.length) this.#schedule(run.successor);
  }

  /**
   * Releases the messages that have waited too long, except those that a free handler is about to start.
   * @param {number} now
   * @param {number} freeCount The number of free handlers.
   * @param {number} precedingCount The number of startable messages in higher queues.
   */
  releaseStale(now, freeCount, precedingCount) {
    const starting = new Set(this.#startable.slice(0, Math.max(0, freeCount - precedingCount)));
    for (const run of this.#unfinished) {
      if (now - run.response.time < STALE_AFTER_MS || starting.has(run)) continue;
      const active = this.#runsByKey.get(run.key);
      if (active?.current && active !== run) {
        const delayMs = BLOCKED_RELEASE_DELAY_MS + Math.round((now - active.current.startTime) / 4);
        this.#release(run, Math.min(delayMs, MAX_BLOCKED_RELEASE_DELAY_MS));
      } else {
        this.#release(run);
        this.window.reset();
      }
    }
  }

  /** Releases the messages that have not started, by default in all runs. @param {(run: KeyRun) => boolean} matches */
  releaseWaiting(matches = () => true, delayMs = 0) {
    for (const run of this.#unfinished) if (matches(run)) this.#release(run, delayMs);
  }

  /** @param {KeyRun} run */
  #schedule(run) {
    this.#unfinished.add(run);
    const previous = this.#runsByKey.get(run.key);
    if (previous) {
      // The broker delivers a key again only after the earlier leases of that key have ended.
      previous.current?.lease.markLost();
      this.#release(previous);
      if (previous.successor) this.#release(previous.successor);
    }
    if (previous?.current) {
      previous.successor = run;
      this.#failOverdueRedelivery(previous, run);
    } else {
      this.#runsByKey.set(run.key, run);
      this.#startable.push(run);
    }
  }

  /**
   * Fails the message of an overdue handler again, at most once per time limit, so that it uses up its attempts.
   * @param {KeyRun} active @param {KeyRun} redelivery
   */
  #failOverdueRedelivery(active, redelivery) {
    const [job] = redelivery.waiting;
    const now = performance.now();
    if (!job || !active.current || !active.failureTime || now - active.failureTime < this.#timeLimitMs) return;
    if (messageIdentity(job.document) !== messageIdentity(active.current.document)) return;
    active.failureTime = now;
    redelivery.waiting.shift();
    this.waitingCount -= 1;
    this.#unfinished.delete(redelivery);
    this.settle(job, { list: "failed", reason: "the handler still runs after its time limit" });
  }

  /** @param {KeyRun} run @param {number} [delayMs] Applies to the first message, which blocks the later ones. */
  #release(run, delayMs = 0) {
    if (run.waiting.length === 0) return;
    this.#unfinished.delete(run);
    if (!run.current) {
      const index = this.#startable.indexOf(run);
      if (index >= 0) this.#startable.splice(index, 1);
      if (this.#runsByKey.get(run.key) === run) this.#runsByKey.delete(run.key);
    }
    this.waitingCount -= run.waiting.length;
    for (const [index, { lease }] of run.waiting.splice(0).entries()) {
      this.#queue.leases.settle(lease, { list: "release", afterMs: index === 0 ? delayMs : 0 });
    }
  }
}

/** @param {LeasedDocument} document */
function orderingKey({ topic, partition, key, key_base64: keyBase64 }) {
  if (keyBase64 !== undefined) return `${topic}/${partition} bytes ${keyBase64}`;
  return key == null ? undefined : `${topic}/${partition} text ${key}`;
}

/**
 * The timestamp distinguishes the messages of a topic that was deleted and created again.
 * @param {LeasedDocument} document
 */
function messageIdentity({ topic, partition, offset, timestamp_ms: timestampMs }) {
  return `${topic}/${partition}@${offset} ${timestampMs}`;
}
