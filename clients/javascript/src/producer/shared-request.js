// One request that several calls share, with its retries. `docs/http.md` describes the protocol.

import { AltairError } from "../error.js";
import { errorAfterUnknownAttempt } from "../key-requests.js";
import { isResultLine } from "../response-shapes.js";
import { backOff, MIN_RETRY_ATTEMPT_MS, mayHaveBeenApplied, sendWithRetries } from "../retries.js";
import { mergeJson } from "./produce-call.js";

/** @import { Brokers } from "../broker-pool.js" */
/** @import { CallGroup, ProduceCall } from "./produce-call.js" */
/** @typedef {{ id: string, sequence: number, isUsable: boolean }} Producer */
/** @typedef {{ call: ProduceCall, group: CallGroup }} SentCall */
/**
 * @typedef {object} RequestOwner
 * @property {(group: CallGroup) => void} onReturned No call of the group is in the request any more.
 * @property {() => void} onRejected The broker has rejected a call for now.
 * @property {(groups: CallGroup[], error: AltairError) => void} onRefused The calls need separate requests.
 */

/** After this many rejections, which take about 3 s, the broker may be at fault rather than the partition. */
const REJECTIONS_PER_BROKER = 8;

/** @param {number} rejections */
const backoffAfter = (rejections) => Math.min(12 * 2 ** rejections, 1000) * (0.5 + Math.random() / 2);

export class SharedRequest {
  #brokers;
  #owner;
  #producer;
  #options;
  #deadline = 0;
  /** The calls that the next attempt would send, in order. @type {Set<SentCall>} */
  #pending = new Set();
  /** By their index in the current attempt, the calls that have no result yet. @type {(SentCall | undefined)[]} */
  #awaited = [];
  #backoffMs = 0;
  #hasFailures = false;
  /** @type {(() => void) | undefined} */
  #onResponse;

  /**
   * @param {Brokers} brokers
   * @param {RequestOwner} owner
   * @param {Producer} producer
   * @param {CallGroup[]} groups
   * @param {{ inheritsTrace: boolean, returnsRejectedCalls: boolean }} options
   */
  constructor(brokers, owner, producer, groups, options) {
    this.#brokers = brokers;
    this.#owner = owner;
    this.#producer = producer;
    this.#options = options;
    for (const group of groups) {
      [group.sentCount, group.backoffMs] = [group.calls.length, 0];
      for (const call of group.calls) {
        this.#pending.add({ call, group });
        this.#deadline = Math.max(this.#deadline, call.deadline);
      }
    }
  }

  /**
   * Resolves when every group has been returned to the owner. Never rejects.
   * @param {() => void} onResponse Called after the first complete response, or when there will be none.
   */
  async run(onResponse) {
    this.#onResponse = onResponse;
    const timers = [...this.#pending]
      .filter(({ call }) => call.deadline + MIN_RETRY_ATTEMPT_MS < this.#deadline)
      .map(({ call }) =>
        setTimeout(() => call.reject(timeoutError(call)), Math.min(call.deadline - Date.now(), 2 ** 31 - 1)),
      );
    try {
      await this.#send().finally(() => this.#reportResponse());
      while (this.#pending.size > 0 && (await backOff(this.#backoffMs, this.#deadline))) {
        this.#brokers.metrics.retries += 1;
        await this.#send();
      }
      for (const sent of this.#pending) this.#fail(sent, sent.call.lastError);
    } catch (error) {
      if (error instanceof AltairError && this.#canSendSeparately(error))
        this.#owner.onRefused([...new Set([...this.#pending].map(({ group }) => group))], error);
      else for (const sent of this.#pending) this.#fail(sent, error);
    }
    for (const timer of timers) clearTimeout(timer);
  }

  #reportResponse() {
    this.#onResponse?.();
    this.#onResponse = undefined;
  }

  #send() {
    /** @type {import("../retries.js").RestRequest} */
    const request = {
      method: "POST",
      path: "/messages/independent",
      headers: {},
      isIdempotent: true,
      nextBody: () => this.#nextBody(),
      onLine: (line) => isResultLine(line) && this.#applyResults(line),
      shape: () => !this.#awaited.some(Boolean),
      onFailedAttempt: (error) => {
        for (const sent of this.#awaited) if (sent) recordFailure(sent.call, error);
      },
    };
    return sendWithRetries(this.#brokers, request, this.#deadline);
  }

  /** An abandoned call that may be stored stays in the request, or the broker would not recognize its batch. */
  #nextBody() {
    for (const sent of this.#pending) if (sent.call.isSettled && !sent.call.hasUnknownAttempt) this.#remove(sent);
    const pending = [...this.#pending];
    if (pending.every(({ call }) => call.isSettled)) throw new Error("no call waits for the request");
    [this.#awaited, this.#backoffMs, this.#hasFailures] = [pending, 0, false];
    const { id, sequence } = this.#producer;
    const retry = pending.some(({ call }) => call.hasUnknownAttempt);
    const messages = pending.map(({ call }) => mergeJson(call.optionsJson, call.messageJson)).join(",");
    const flags = `"retry":${retry},"inherit_trace":${this.#options.inheritsTrace}`;
    return `{"producer_id":"${id}","sequence":${sequence},${flags},"messages":[${messages}]}`;
  }

  /** @param {any} line */
  #applyResults({ written, failed, deferred }) {
    for (const { index, receipt } of written) {
      const sent = this.#takeAwaited(index);
      if (!sent) continue;
      sent.call.resolve(receipt);
      sent.group.hasSucceeded = true;
      this.#remove(sent);
    }
    for (const { indexes, error, retry_after_ms: retryAfterMs = 0 } of failed)
      this.#applyFailure(
        indexes.flatMap((/** @type {number} */ index) => this.#takeAwaited(index) ?? []),
        error,
        retryAfterMs,
      );
    for (const index of deferred) {
      const sent = this.#takeAwaited(index);
      if (!sent) continue;
      // Waiting behind messages that succeed does not count against the timeout.
      [sent.call.hasUnknownAttempt, sent.call.deadline, sent.call.calledAt] = [false, 0, Date.now()];
      this.#remove(sent);
    }
    // The callers resume before the response ends, and must not find the request in flight.
    if (this.#pending.size === 0) this.#reportResponse();
  }

  /** @param {SentCall[]} calls @param {import("../error.js").Problem} problem @param {number} retryAfterMs */
  #applyFailure(calls, problem, retryAfterMs) {
    if (!this.#hasFailures) this.#brokers.metrics.requestErrors += 1;
    this.#hasFailures = true;
    if (!problem.retriable) {
      // A copy of this process, such as a restored snapshot, may use the same producer ID.
      if (problem.code === "ALT-3011" && calls[0]?.call.options.idempotencyKey === undefined)
        this.#producer.isUsable = false;
      for (const sent of calls) this.#fail(sent, new AltairError(problem));
      return;
    }
    this.#owner.onRejected();
    for (const group of new Set(calls.map((sent) => sent.group))) {
      group.rejections += 1;
      group.backoffMs = Math.max(retryAfterMs, backoffAfter(group.rejections));
      this.#backoffMs = Math.max(this.#backoffMs, group.backoffMs);
      if (group.rejections === REJECTIONS_PER_BROKER && Number(problem.status) >= 500) this.#brokers.tryAnotherBroker();
    }
    const error = new AltairError(problem);
    for (const sent of calls) {
      recordFailure(sent.call, error);
      if (this.#options.returnsRejectedCalls && !sent.call.hasUnknownAttempt) this.#remove(sent);
    }
  }

  /** @param {number} index */
  #takeAwaited(index) {
    const sent = this.#awaited[index];
    if (sent) this.#awaited[index] = undefined;
    return sent;
  }

  /** @param {SentCall} sent @param {unknown} error */
  #fail(sent, error) {
    const isUnknown = sent.call.hasUnknownAttempt && error instanceof AltairError && !isOversized(error);
    sent.call.reject(isUnknown ? errorAfterUnknownAttempt(error, {}) : error);
    this.#remove(sent);
  }

  /** @param {SentCall} sent */
  #remove(sent) {
    this.#pending.delete(sent);
    sent.group.sentCount -= 1;
    if (sent.group.sentCount === 0) this.#owner.onReturned(sent.group);
  }

  /** True if separate requests may succeed, and cannot write a message twice. @param {AltairError} error */
  #canSendSeparately(error) {
    // No attempt can have succeeded in a cluster that lacks the operation.
    if (error.code && [404, 405, 501].includes(error.status)) return true;
    return isRefusal(error) && ![...this.#pending].some(({ call }) => call.hasUnknownAttempt);
  }
}

/** True if a broker or a proxy does not accept the request as a whole. @param {AltairError} error */
function isRefusal(error) {
  return [400, 403, 404, 405, 413].includes(error.status);
}

/** The broker can close the connection while it receives an oversized request, but never applies one. */
function isOversized(/** @type {AltairError} */ error) {
  return error.status === 413 && error.code === "ALT-1001";
}

/** @param {ProduceCall} call @param {AltairError} error */
function recordFailure(call, error) {
  call.lastError = error;
  call.hasUnknownAttempt ||= mayHaveBeenApplied(error) && !isRefusal(error);
}

/** @param {ProduceCall} call */
function timeoutError({ lastError }) {
  const detail = "the call timed out, and the message may or may not have been written";
  return new AltairError(
    { code: "ALT-3006", detail, reason: lastError?.message ?? "", retriable: true },
    { cause: lastError },
  );
}
