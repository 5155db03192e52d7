// One request that several calls share. It is repeated until the broker has responded to each call.
// `docs/http.md` describes the protocol.

import { AltairError } from "../error.js";
import { isResultLine } from "../response-shapes.js";
import { MIN_RETRY_ATTEMPT_MS, mayHaveBeenApplied, sendWithRetries } from "../retries.js";
import { mergeJson } from "./produce-call.js";

/** @import { Brokers } from "../broker-pool.js" */
/** @import { ProduceCall, Producer } from "./produce-call.js" */
/**
 * Gets each call back exactly once.
 *
 * @typedef {object} RequestOwner
 * @property {(call: ProduceCall, isWritten?: boolean) => void} release The call has ended, or can be sent as a new one.
 * @property {(calls: ProduceCall[], error: AltairError, retryAfterMs: number) => void} retryLater
 * @property {(calls: ProduceCall[], error: AltairError) => void} fallBackToSeparateRequests
 */

const OPERATION = { method: "POST", path: "/messages/independent", headers: {}, isIdempotent: true };
/** An older broker can reset the connection of a large request for an unknown path, so a small one asks first. */
const PROBE = { ...OPERATION, body: '{"producer_id":"probe","sequence":0,"messages":[null]}', shape: isResultLine };
const MAX_UNPROBED_CHARS = 16 << 10;
const SEQUENCE_REUSED = "ALT-3011";
const MAX_TIMER_MS = 2 ** 31 - 1;

export class SharedRequest {
  #brokers;
  #owner;
  /** By their index in the current attempt, the calls that have no result yet. @type {Map<number, ProduceCall>} */
  #awaited;
  /** The request runs in the context of its first call, whose trace must not extend to others. */
  #inheritsTrace;
  #hasFailures = false;

  /** @param {Brokers} brokers @param {RequestOwner} owner @param {ProduceCall[]} calls */
  constructor(brokers, owner, calls) {
    this.#brokers = brokers;
    this.#owner = owner;
    this.#awaited = new Map(calls.entries());
    this.#inheritsTrace = calls.length === 1;
  }

  /** Never rejects. */
  async run() {
    const calls = [...this.#awaited.values()];
    const deadline = Math.max(...calls.map((call) => call.deadline));
    const timers = calls
      .filter((call) => call.deadline + MIN_RETRY_ATTEMPT_MS < deadline)
      .map((call) => setTimeout(() => call.timeOutWhileSending(), Math.min(call.deadline - Date.now(), MAX_TIMER_MS)));
    /** @type {import("../retries.js").RestRequest} */
    const request = {
      ...OPERATION,
      nextBody: () => this.#nextBody(),
      onLine: (line) => isResultLine(line) && this.#applyResults(line),
      shape: () => this.#awaited.size === 0,
      onFailedAttempt: (error) => recordFailure(this.#awaited.values(), error),
    };
    try {
      if (!this.#brokers.hasSharedRequests && calls.reduce((sum, call) => sum + call.chars, 0) > MAX_UNPROBED_CHARS)
        await sendWithRetries(this.#brokers, PROBE, deadline);
      await sendWithRetries(this.#brokers, request, deadline);
    } catch (error) {
      const remaining = this.#take([...this.#awaited.keys()]);
      if (error instanceof AltairError && canSendSeparately(remaining, error))
        this.#owner.fallBackToSeparateRequests(remaining, error);
      else for (const call of remaining) this.#fail(call, error);
    }
    for (const timer of timers) clearTimeout(timer);
  }

  /** An abandoned call stays in the request, or the broker would not recognize its batch. */
  #nextBody() {
    const calls = [...this.#awaited.values()];
    if (calls.every((call) => call.isSettled)) throw new Error("no call waits for the request");
    this.#awaited = new Map(calls.entries());
    const common = calls.at(-1)?.sending?.producer;
    const messages = calls.map(({ sending, optionsJson, messageJson }) => {
      let json = mergeJson(optionsJson, messageJson);
      if (sending?.partition !== undefined) json = mergeJson(`{"partition":${sending.partition}}`, json);
      return sending?.producer === common ? json : mergeJson(producerJson(sending?.producer), json);
    });
    const flags = `"retry":${calls.some((call) => call.hasUnknownAttempt)},"inherit_trace":${this.#inheritsTrace}`;
    return mergeJson(producerJson(common), `{${flags},"messages":[${messages.join(",")}]}`);
  }

  /** @param {any} line */
  #applyResults({ written, failed, deferred }) {
    this.#brokers.hasSharedRequests = true;
    for (const { index, receipt } of written) {
      const call = this.#awaited.get(index);
      if (!call) continue;
      this.#awaited.delete(index);
      call.resolve(receipt);
      this.#owner.release(call, true);
    }
    for (const { indexes, error, partition, retry_after_ms: retryAfterMs = 0 } of failed) {
      const calls = this.#take(indexes);
      for (const call of calls) if (call.sending && call.partition === undefined) call.sending.partition ??= partition;
      this.#applyFailure(calls, error, retryAfterMs);
    }
    for (const call of this.#take(deferred)) {
      // Waiting behind messages that succeed does not count against the timeout.
      [call.hasUnknownAttempt, call.deadline, call.calledAt] = [false, 0, Date.now()];
      this.#owner.release(call);
    }
  }

  /** @param {ProduceCall[]} calls @param {import("../error.js").Problem} problem @param {number} retryAfterMs */
  #applyFailure(calls, problem, retryAfterMs) {
    if (!this.#hasFailures) this.#brokers.metrics.requestErrors += 1;
    this.#hasFailures = true;
    if (problem.retriable) {
      const error = new AltairError(problem);
      recordFailure(calls, error);
      return this.#owner.retryLater(calls, error, retryAfterMs);
    }
    for (const call of calls) {
      // Either an earlier attempt has formed another batch, or a copy of this process uses the same producer ID.
      if (problem.code === SEQUENCE_REUSED && call.options.idempotencyKey === undefined && call.sending)
        [call.hasUnknownAttempt, call.sending.producer.isUsable] = [true, false];
      this.#fail(call, new AltairError(problem));
    }
  }

  /** @param {number[]} indexes */
  #take(indexes) {
    return indexes.flatMap((index) => {
      const call = this.#awaited.get(index);
      this.#awaited.delete(index);
      return call ?? [];
    });
  }

  /** @param {ProduceCall} call @param {unknown} error */
  #fail(call, error) {
    call.fail(error);
    this.#owner.release(call);
  }
}

/** @param {Producer | undefined} producer */
function producerJson(producer) {
  return `{"producer_id":"${producer?.id}","sequence":${producer?.sequence}}`;
}

/**
 * True if separate requests may succeed, and cannot write a message twice.
 * @param {ProduceCall[]} calls
 * @param {AltairError} error
 */
function canSendSeparately(calls, error) {
  // No attempt can have succeeded in a cluster that lacks the operation.
  if (error.code && [404, 405, 501].includes(error.status)) return true;
  return isRefusal(error) && !calls.some((call) => call.hasUnknownAttempt);
}

/** True if a broker or a proxy does not accept the request as a whole. @param {AltairError} error */
function isRefusal(error) {
  return [400, 403, 404, 405, 413].includes(error.status);
}

/** @param {Iterable<ProduceCall>} calls @param {AltairError} error */
function recordFailure(calls, error) {
  for (const call of calls) {
    call.lastError = error;
    call.hasUnknownAttempt ||= mayHaveBeenApplied(error) && !isRefusal(error);
  }
}
