// Decides when calls are sent, and which of them share a request. ADR 28 gives the reasons.

import { MIN_RETRY_ATTEMPT_MS, randomId, timedOutBeforeSendError } from "../retries.js";
import { MAX_REQUEST_CHARS, MAX_REQUEST_MESSAGES } from "./produce-call.js";
import { sendSeparately } from "./separate-requests.js";
import { SharedRequest } from "./shared-request.js";

/** @import { CallGroup } from "./produce-call.js" */

/** A request waits for the response to the previous one, but at most this long for each request in flight. */
const PACING_MS = 2;
/** For this long after a rejection, new requests return their rejected calls to the queue instead of retrying them. */
const OUTAGE_MS = 2000;
/** How long a cluster without shared requests gets separate ones before the client asks again. */
const UNSUPPORTED_MS = 60_000;
const MAX_SEQUENCE = 2 ** 31 - 1;

export class SendQueue {
  #brokers;
  #timeout;
  /** The queue is `#oldest` from its end, followed by `#newest`. @type {CallGroup[]} */
  #oldest = [];
  /** @type {CallGroup[]} */
  #newest = [];
  /** @type {import("./shared-request.js").Producer[]} */
  #idleProducers = [];
  #inFlight = 0;
  /** The latest request, until it has a response. @type {{ pacedUntil: number } | undefined} */
  #latest;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #pacingTimer;
  #isFlushQueued = false;
  #succeededAt = 0;
  #outageUntil = 0;
  #unsupportedUntil = 0;

  /** @param {import("../broker-pool.js").Brokers} brokers @param {number} timeout */
  constructor(brokers, timeout) {
    this.#brokers = brokers;
    this.#timeout = timeout;
  }

  /** @param {CallGroup} group */
  add(group) {
    group.queuedAt = Date.now();
    if (group.queuedAt >= this.#unsupportedUntil) {
      this.#newest.push(group);
      this.#scheduleFlush(group.isOpen ? group : undefined);
    } else if (this.#prepare(group)) void sendSeparately(this.#brokers, group);
  }

  /** @param {CallGroup} group */
  onReturned(group) {
    const now = Date.now();
    if (group.hasSucceeded) this.#succeededAt = now;
    if (!dropExpiredCalls(group, now + group.backoffMs + MIN_RETRY_ATTEMPT_MS)) return;
    if (group.backoffMs > 0) setTimeout(() => this.add(group), group.backoffMs);
    else this.add(group);
  }

  onRejected() {
    this.#outageUntil = Date.now() + OUTAGE_MS;
  }

  /** @param {CallGroup[]} groups @param {import("../error.js").AltairError} error */
  onRefused(groups, error) {
    if (![400, 413].includes(error.status)) this.#unsupportedUntil = Date.now() + UNSUPPORTED_MS;
    for (const group of groups) if (this.#prepare(group)) void sendSeparately(this.#brokers, group);
  }

  /** @param {CallGroup} [caller] The group in whose asynchronous context this runs. */
  #scheduleFlush(caller) {
    if (this.#isFlushQueued || this.#pacingTimer || this.#oldest.length + this.#newest.length === 0) return;
    const flush = () => {
      [this.#isFlushQueued, this.#pacingTimer] = [false, undefined];
      this.#flush(caller);
      this.#scheduleFlush();
    };
    const waitMs = this.#latest ? this.#latest.pacedUntil - performance.now() : 0;
    this.#isFlushQueued = waitMs <= 0;
    if (this.#isFlushQueued) void Promise.resolve().then(flush);
    else this.#pacingTimer = setTimeout(flush, Math.ceil(waitMs));
  }

  /** @param {CallGroup | undefined} caller */
  #flush(caller) {
    const groups = this.#takeGroups();
    if (groups.length === 0) return;
    const producer = this.#idleProducers.pop() ?? { id: randomId(), sequence: 0, isUsable: true };
    const options = {
      inheritsTrace: groups.length === 1 && groups[0] === caller && caller?.calls.length === 1,
      returnsRejectedCalls: Date.now() < this.#outageUntil,
    };
    this.#inFlight += 1;
    const latest = { pacedUntil: performance.now() + this.#inFlight * PACING_MS };
    this.#latest = latest;
    const onResponse = () => {
      this.#inFlight -= 1;
      if (this.#latest !== latest) return;
      clearTimeout(this.#pacingTimer);
      [this.#latest, this.#pacingTimer] = [undefined, undefined];
      this.#scheduleFlush();
    };
    void new SharedRequest(this.#brokers, this, producer, groups, options).run(onResponse).then(() => {
      producer.sequence += 1;
      if (producer.isUsable && producer.sequence <= MAX_SEQUENCE) this.#idleProducers.push(producer);
    });
  }

  /** Removes the oldest groups that fit into one request. */
  #takeGroups() {
    const groups = [];
    for (let [count, chars] = [0, 0]; ; ) {
      if (this.#oldest.length === 0) [this.#oldest, this.#newest] = [this.#newest.reverse(), []];
      const group = this.#oldest.at(-1);
      if (!group) return groups;
      const isFull = count + group.calls.length > MAX_REQUEST_MESSAGES || chars + group.chars > MAX_REQUEST_CHARS;
      if (isFull && count > 0) return groups;
      this.#oldest.pop();
      if (!this.#prepare(group)) continue;
      groups.push(group);
      count += group.calls.length;
      chars += group.chars;
    }
  }

  /**
   * Closes a group and sets the deadlines of its calls. Time behind writes that succeed does not count against the
   * timeout. Returns false if no call remains.
   * @param {CallGroup} group
   */
  #prepare(group) {
    group.isOpen = false;
    const progressMs = Math.max(0, this.#succeededAt - group.queuedAt);
    const now = Date.now();
    for (const call of group.calls)
      call.deadline ||= Math.min(now, Math.max(call.calledAt, group.unblockedAt) + progressMs) + this.#timeout;
    return dropExpiredCalls(group, now);
  }
}

/**
 * Keeps the calls that can still be sent at a time. Finishes the group and returns false if there are none.
 * @param {CallGroup} group
 * @param {number} time
 */
function dropExpiredCalls(group, time) {
  for (const call of group.calls)
    if (!call.isSettled && call.deadline > 0 && call.deadline <= time)
      call.reject(call.lastError ?? timedOutBeforeSendError());
  group.calls = group.calls.filter((call) => !call.isSettled);
  if (group.calls.length === 0) group.onFinished?.();
  return group.calls.length > 0;
}
