import { AltairError } from "../error.js";
import { isSettleResult } from "../response-shapes.js";
import { Lease } from "./lease.js";
import { Notifier } from "./notifier.js";
import { backoffMs, isTransient } from "./queue-endpoint.js";

/** @import { Outcome } from "./outcome.js" */
/** @typedef {{ lease: Lease, outcome: Outcome, deadline: number }} Settlement */
/**
 * @typedef {object} LeaseKeeperListener
 * @property {(error: unknown) => void} onError
 * @property {(error: unknown) => void} onFatalError
 * @property {() => void} onProgress Called after each response.
 */

const MAX_LEASES_PER_REQUEST = 10_000;
const CHECK_INTERVAL_MS = 100;
/** An outcome is retried for this time or for one lease, whichever is longer. */
const MIN_RETRY_PERIOD_MS = 60_000;
/** While closing, outcomes are retried for this time. */
const CLOSE_TIMEOUT_MS = 10_000;
const LEASE_LOST_CODES = ["ALT-8102", "ALT-8103"];

/**
 * Renews a worker's leases and sends their outcomes. One request is in flight at a time, and retries go first, so an
 * outcome never overtakes an earlier one.
 */
export class LeaseKeeper {
  #endpoint;
  #leaseMs;
  #listener;
  /** @type {Set<Lease>} */
  #held = new Set();
  /** @type {Set<Lease>} */
  #dueRenewals = new Set();
  /** Includes the settlements of the request in flight, which come first. @type {Settlement[]} */
  #settlements = [];
  #changes = new Notifier();
  #closeDeadline = Number.POSITIVE_INFINITY;
  #lastCheckTime = performance.now();
  #blockedMs = 0;
  #sendTask;

  /**
   * @param {import("./queue-endpoint.js").QueueEndpoint} endpoint
   * @param {number} leaseMs
   * @param {LeaseKeeperListener} listener
   */
  constructor(endpoint, leaseMs, listener) {
    this.#endpoint = endpoint;
    this.#leaseMs = leaseMs;
    this.#listener = listener;
    const timer = setInterval(() => this.#checkLeases(), CHECK_INTERVAL_MS);
    this.#sendTask = this.#sendLoop()
      .catch(listener.onFatalError)
      .finally(() => clearInterval(timer));
  }

  get unconfirmedCount() {
    return this.#settlements.length;
  }

  /** The total time for which the event loop has been blocked, measured by how late the lease checks were. */
  get blockedMs() {
    return this.#blockedMs + Math.max(0, performance.now() - this.#lastCheckTime - CHECK_INTERVAL_MS);
  }

  /** Renews a lease until its outcome is confirmed. @param {string} token @param {number} startTime */
  hold(token, startTime) {
    const lease = new Lease(token, this.#leaseMs, startTime);
    this.#held.add(lease);
    return lease;
  }

  /** Returns false once the lease is lost or its outcome is confirmed. @param {Lease} lease */
  isHeld(lease) {
    return this.#held.has(lease);
  }

  /** @param {Lease} lease @param {Outcome} outcome */
  settle(lease, outcome) {
    const deadline = performance.now() + Math.max(this.#leaseMs, MIN_RETRY_PERIOD_MS);
    this.#settlements.push({ lease, outcome, deadline });
    this.#changes.notify();
  }

  /** Sends the remaining outcomes. Every lease must have one. */
  async close() {
    this.#closeDeadline = performance.now() + CLOSE_TIMEOUT_MS;
    this.#changes.notify();
    await this.#sendTask;
  }

  #checkLeases() {
    const now = performance.now();
    this.#blockedMs = this.blockedMs;
    this.#lastCheckTime = now;
    for (const lease of this.#held) {
      if (lease.checkLost(now)) this.#forget(lease);
      else if (lease.takeRenewal(now)) this.#dueRenewals.add(lease);
    }
    if (this.#dueRenewals.size > 0) this.#changes.notify();
  }

  /** @param {Lease} lease */
  #forget(lease) {
    this.#held.delete(lease);
    this.#dueRenewals.delete(lease);
  }

  async #sendLoop() {
    let failures = 0;
    while (this.#settlements.length > 0 || !Number.isFinite(this.#closeDeadline)) {
      if (this.#settlements.length + this.#dueRenewals.size === 0) {
        await this.#changes.wait();
        continue;
      }
      const { transientError, retryAfterMs } = await this.#sendRequest(failures > 0);
      if (transientError) this.#dropOverdue(transientError);
      this.#listener.onProgress();
      failures = transientError ? failures + 1 : 0;
      if (failures === 0) continue;
      // A longer backoff would let leases expire, or delay a stop.
      const maxDelayMs = Math.min(this.#leaseMs / (this.#dueRenewals.size > 0 ? 10 : 3), CLOSE_TIMEOUT_MS);
      const delayMs = Math.min(retryAfterMs ?? backoffMs(failures), maxDelayMs);
      await new Promise((resolve) => setTimeout(resolve, delayMs));
    }
  }

  /** @param {boolean} isRetry */
  async #sendRequest(isRetry) {
    const { request, batch, renewals } = buildRequest(this.#settlements, this.#dueRenewals, this.#leaseMs);
    const sendTime = performance.now();
    const timeoutMs = Math.min(Math.max(this.#leaseMs / 3, 2000), 10_000);
    const { body, error, retryAfterMs } = await this.#endpoint.send(
      "/settle",
      request,
      isSettleResult,
      timeoutMs,
      isRetry,
    );
    /** @type {Map<string, AltairError>} */
    const refusals = new Map();
    for (const refusal of body?.refused ?? []) refusals.set(refusal.lease, new AltairError(refusal.error));
    const errorFor = (/** @type {Lease} */ lease) => error ?? refusals.get(lease.token);
    const retries = batch.flatMap((settlement) => this.#finishSettlement(settlement, errorFor(settlement.lease)) ?? []);
    this.#settlements = retries.concat(this.#settlements.slice(batch.length));
    // The response does not apply to a lease that has adopted a newer token.
    const renewed = [...renewals].filter((lease, index) => lease.token === request.extend[index]);
    for (const lease of renewed) this.#finishRenewal(lease, errorFor(lease), sendTime);
    // A message that was only released is redelivered whether or not the broker accepts the release.
    const handled = batch.filter(({ outcome }) => outcome.list !== "release" || outcome.afterMs);
    if (error?.code && (error.status === 401 || error.status === 403)) this.#listener.onFatalError(error);
    else this.#reportRefusals([...handled.map(({ lease }) => lease), ...renewed].map(errorFor));
    return { transientError: (error ? [error] : [...refusals.values()]).find(isTransient), retryAfterMs };
  }

  /**
   * @param {Settlement} settlement
   * @param {AltairError | undefined} error
   * @returns {Settlement | undefined} The settlement to send next for this lease.
   */
  #finishSettlement(settlement, error) {
    const { lease, outcome } = settlement;
    if (error && !LEASE_LOST_CODES.includes(error.code)) {
      if (isTransient(error)) return settlement;
      // The queue has no dead-letter topic, or the delay is too long.
      if (outcome.list === "rejected" || outcome.afterMs)
        return { ...settlement, outcome: { list: "failed", reason: outcome.reason ?? error.message } };
    }
    this.#forget(lease);
    if (error) lease.markLost();
    else lease.markSettled();
    return undefined;
  }

  /** @param {Lease} lease @param {AltairError | undefined} error @param {number} sendTime */
  #finishRenewal(lease, error, sendTime) {
    if (!error) lease.restart(sendTime);
    else if (LEASE_LOST_CODES.includes(error.code)) lease.markLost();
    else if (isTransient(error)) return;
    this.#dueRenewals.delete(lease);
  }

  /**
   * Reports one error per code, because a failover can affect thousands of leases.
   * @param {(AltairError | undefined)[]} errors
   */
  #reportRefusals(errors) {
    const byCode = new Map(errors.map((error) => [error?.code, error]));
    for (const error of byCode.values()) if (error && !isTransient(error)) this.#listener.onError(error);
  }

  /** @param {AltairError} cause */
  #dropOverdue(cause) {
    const now = performance.now();
    const count = this.#settlements.findLastIndex(({ deadline }) => Math.min(deadline, this.#closeDeadline) <= now) + 1;
    if (count === 0) return;
    for (const { lease } of this.#settlements.splice(0, count)) {
      this.#forget(lease);
      lease.markLost();
    }
    const detail = `no broker confirmed the outcome of ${count} message(s), which may be redelivered`;
    this.#listener.onError(new AltairError({ detail, reason: cause.message }, { cause }));
  }
}

/**
 * Builds a request from the due renewals and the longest prefix of `settlements` that shares one delay and one reason.
 * @param {Settlement[]} settlements
 * @param {Set<Lease>} dueRenewals
 * @param {number} leaseMs
 */
function buildRequest(settlements, dueRenewals, leaseMs) {
  const renewals = new Set([...dueRenewals].slice(0, MAX_LEASES_PER_REQUEST / 2));
  /** @type {Partial<Record<Outcome["list"], string[]>>} */
  const lists = {};
  /** @type {Omit<Outcome, "list">} */
  const shared = {};
  let count = 0;
  for (const { lease, outcome } of settlements) {
    const conflicts = (/** @type {"afterMs" | "reason"} */ field) =>
      field in outcome && field in shared && outcome[field] !== shared[field];
    if (count + renewals.size === MAX_LEASES_PER_REQUEST || conflicts("afterMs") || conflicts("reason")) break;
    Object.assign(shared, outcome);
    lists[outcome.list] ??= [];
    lists[outcome.list]?.push(lease.token);
    renewals.delete(lease);
    count += 1;
  }
  const request = {
    ...lists,
    after: shared.afterMs ? `${shared.afterMs}ms` : undefined,
    reason: shared.reason,
    extend: [...renewals].map((lease) => lease.token),
    by: `${leaseMs}ms`,
  };
  return { request, batch: settlements.slice(0, count), renewals };
}
