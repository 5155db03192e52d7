// Decides when calls are sent, and which of them share a request. ADR 28 gives the reasons.

import { MIN_RETRY_ATTEMPT_MS, randomId, timedOutBeforeSendError } from "../retries.js";
import { CallGroup, MAX_REQUEST_CHARS, MAX_REQUEST_MESSAGES } from "./produce-call.js";
import { sendSeparately } from "./separate-requests.js";
import { SharedRequest } from "./shared-request.js";

/** @import { AltairError } from "../error.js" */
/** @import { ProduceCall, Producer, Sending } from "./produce-call.js" */
/** @typedef {{ idleProducers: Producer[], unsupportedUntil: number }} ClusterState What all queues of a client share. */
/** @typedef {{ calls: ProduceCall[], chars: number }} RetriedBatch Calls that have failed together. */

/** A request waits for the response to the previous one, but at most this long for each request in flight. */
const PACING_MS = 2;
/** How long a cluster without shared requests gets separate ones before the client asks again. */
const UNSUPPORTED_MS = 60_000;
/** After this many rejections, which take about 3 s, the broker may be at fault rather than the partition. */
const REJECTIONS_PER_BROKER = 8;
const MAX_SEQUENCE = 30_000;

export class SendQueue {
  /** The number of unfinished groups that use this queue. */
  groupCount = 0;
  #brokers;
  #timeout;
  #cluster;
  /** The queue is `#oldest` from its end, followed by `#newest`. @type {(CallGroup | RetriedBatch)[]} */
  #oldest = [];
  /** @type {(CallGroup | RetriedBatch)[]} */
  #newest = [];
  #inFlight = 0;
  /** The latest request, until it has ended. @type {{ pacedUntil: number } | undefined} */
  #latest;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #pacingTimer;
  #isFlushQueued = false;
  #succeededAt = 0;

  /** @param {import("../broker-pool.js").Brokers} brokers @param {number} timeout @param {ClusterState} cluster */
  constructor(brokers, timeout, cluster) {
    this.#brokers = brokers;
    this.#timeout = timeout;
    this.#cluster = cluster;
  }

  /** @param {CallGroup} group */
  add(group) {
    group.queuedAt = Date.now();
    if (!group.needsSeparateRequests && group.queuedAt >= this.#cluster.unsupportedUntil) this.#push(group);
    else group.first.runInContext(() => this.#prepareGroup(group) && sendSeparately(this.#brokers, group));
  }

  /** @param {ProduceCall} call */
  release(call, isWritten = false) {
    const { producer, group } = /** @type {Sending} */ (call.sending);
    call.sending = undefined;
    producer.callCount -= 1;
    if (producer.callCount === 0 && producer.isUsable && producer.sequence < MAX_SEQUENCE)
      this.#cluster.idleProducers.push({ ...producer, sequence: producer.sequence + 1 });
    if (isWritten) [group.hasSucceeded, this.#succeededAt] = [true, Date.now()];
    group.sentCount -= 1;
    if (group.sentCount > 0) return;
    if (group.calls.every(({ isSettled }) => isSettled)) group.onFinished?.();
    else this.add(group);
  }

  /** @param {ProduceCall[]} calls @param {AltairError} error @param {number} retryAfterMs */
  retryLater(calls, error, retryAfterMs) {
    for (const call of calls) call.rejections += 1;
    const rejections = calls[0]?.rejections ?? 0;
    if (rejections === REJECTIONS_PER_BROKER && error.status >= 500) this.#brokers.tryAnotherBroker();
    const backoffMs = Math.max(retryAfterMs, Math.min(12 * 2 ** rejections, 1000) * (0.5 + Math.random() / 2));
    const batch = { calls, chars: calls.reduce((sum, call) => sum + call.chars, 0) };
    if (this.#prepareRetry(batch, Date.now() + backoffMs)) setTimeout(() => this.#push(batch), backoffMs);
  }

  /** @param {ProduceCall[]} calls @param {AltairError} error */
  fallBackToSeparateRequests(calls, error) {
    if (![400, 413].includes(error.status)) this.#cluster.unsupportedUntil = Date.now() + UNSUPPORTED_MS;
    for (const call of calls) {
      if (call.sending) call.sending.group.needsSeparateRequests = true;
      this.release(call);
    }
  }

  /** @param {CallGroup | RetriedBatch} item */
  #push(item) {
    this.#newest.push(item);
    this.#scheduleFlush();
  }

  #scheduleFlush() {
    if (this.#isFlushQueued || this.#pacingTimer || this.#oldest.length + this.#newest.length === 0) return;
    const flush = () => {
      const calls = this.#takeCalls();
      [this.#isFlushQueued, this.#pacingTimer] = [false, undefined];
      if (calls.length > 0) this.#send(calls);
      this.#scheduleFlush();
    };
    const waitMs = this.#latest ? this.#latest.pacedUntil - performance.now() : 0;
    this.#isFlushQueued = waitMs <= 0;
    if (this.#isFlushQueued) void Promise.resolve().then(flush);
    else this.#pacingTimer = setTimeout(flush, Math.ceil(waitMs));
  }

  /** @param {ProduceCall[]} calls */
  #send(calls) {
    this.#inFlight += 1;
    const latest = { pacedUntil: performance.now() + this.#inFlight * PACING_MS };
    this.#latest = latest;
    if (calls.some((call) => call.rejections > 0)) this.#brokers.metrics.retries += 1;
    calls[0]?.runInContext(async () => {
      await new SharedRequest(this.#brokers, this, calls).run();
      this.#inFlight -= 1;
      if (this.#latest !== latest) return;
      clearTimeout(this.#pacingTimer);
      [this.#latest, this.#pacingTimer] = [undefined, undefined];
      this.#scheduleFlush();
    });
  }

  /** Removes the oldest calls that fit into one request, and gives the new ones a producer. */
  #takeCalls() {
    /** @type {ProduceCall[]} */
    const calls = [];
    /** @type {Producer | undefined} */
    let producer;
    for (let chars = 0; ;) {
      if (this.#oldest.length === 0) [this.#oldest, this.#newest] = [this.#newest.reverse(), []];
      const item = this.#oldest.at(-1);
      if (!item) return calls;
      const isFull = calls.length + item.calls.length > MAX_REQUEST_MESSAGES || chars + item.chars > MAX_REQUEST_CHARS;
      if (isFull && calls.length > 0) return calls;
      this.#oldest.pop();
      if (item instanceof CallGroup) {
        if (!this.#prepareGroup(item)) continue;
        producer ??= this.#cluster.idleProducers.pop() ?? { id: randomId(), sequence: 0, callCount: 0, isUsable: true };
        item.sentCount = item.calls.length;
        producer.callCount += item.calls.length;
        for (const call of item.calls) call.sending = { producer, group: item };
      } else if (!this.#prepareRetry(item, Date.now())) continue;
      calls.push(...item.calls);
      chars += item.chars;
    }
  }

  /**
   * Closes a group and sets the deadlines of its calls. Time behind writes that succeed does not count against the
   * timeout. Finishes the group and returns false if no call remains.
   * @param {CallGroup} group
   */
  #prepareGroup(group) {
    group.isOpen = false;
    const [now, progressMs] = [Date.now(), Math.max(0, this.#succeededAt - group.queuedAt)];
    for (const call of group.calls) {
      call.deadline ||= Math.min(now, Math.max(call.calledAt, group.unblockedAt) + progressMs) + this.#timeout;
      if (call.deadline <= now) call.reject(timedOutBeforeSendError());
    }
    group.calls = group.calls.filter((call) => !call.isSettled);
    if (group.calls.length === 0) group.onFinished?.();
    return group.calls.length > 0;
  }

  /**
   * Ends the calls for which a retry at this time is too late. Releases the batch and returns false if none remains.
   * @param {RetriedBatch} batch
   * @param {number} time
   */
  #prepareRetry({ calls }, time) {
    const waiting = calls.filter((call) => !call.isSettled);
    const expired = waiting.filter((call) => call.deadline <= time + MIN_RETRY_ATTEMPT_MS);
    if (expired.length < waiting.length) {
      for (const call of expired) call.timeOutWhileSending();
      return true;
    }
    for (const call of expired) call.fail(call.lastError);
    for (const call of calls) this.release(call);
    return false;
  }
}
