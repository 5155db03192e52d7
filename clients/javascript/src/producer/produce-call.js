// A call of `produce`, and a group of calls that must stay together.

import { AltairError } from "../error.js";
import { errorAfterUnknownAttempt } from "../key-requests.js";
import { toJsonStrict } from "../serialize.js";

/**
 * @typedef {object} CallOptions
 * @property {string} topic
 * @property {string | undefined} acks
 * @property {string | undefined} idempotencyKey
 * @property {AbortSignal | undefined} signal
 */
/** @typedef {{ id: string, sequence: number, callCount: number, isUsable: boolean }} Producer */
/** @typedef {{ producer: Producer, group: CallGroup, partition?: number }} Sending `partition` is the broker's choice. */

/** The limits of one request, unless it has a single larger message. Proxies commonly accept 1 MiB. */
export const MAX_REQUEST_CHARS = 256 << 10;
export const MAX_REQUEST_MESSAGES = 1000;
/** The name under which `@opentelemetry/api` registers the application's propagator. */
const OPENTELEMETRY = Symbol.for("opentelemetry.js.api.1");

/** @type {WeakMap<AbortSignal, Set<ProduceCall>>} */
const callsBySignal = new WeakMap();

export class ProduceCall {
  calledAt = Date.now();
  /** Set when the call leaves the queue for the first time. */
  deadline = 0;
  isSettled = false;
  /** True if an attempt may have written the message. */
  hasUnknownAttempt = false;
  /** @type {AltairError | undefined} */
  lastError;
  /** How often the broker has rejected the message for now. */
  rejections = 0;
  /** Set from the first attempt until no request will send the message under that identity. @type {Sending | undefined} */
  sending;
  trace = currentTrace();
  runInContext = captureContext();
  /** @type {{ resolve: (receipt: unknown) => void, reject: (error: unknown) => void } | undefined} */
  #resolvers;
  /** @type {Promise<any>} */
  result = new Promise((resolve, reject) => {
    this.#resolvers = { resolve, reject };
  });

  /**
   * @param {Record<string, any>} message In the format of the REST API.
   * @param {CallOptions} options
   * @param {string} token What the token source returns for this caller, if there is one.
   */
  constructor(message, options, token) {
    const { topic = null, acks, idempotencyKey, signal } = options;
    signal?.throwIfAborted();
    this.options = options;
    this.token = token;
    this.partition = message.partition;
    this.messageJson = toJsonStrict(message);
    this.optionsJson = JSON.stringify({ topic, acks, idempotency_key: idempotencyKey, ...this.trace });
    this.chars = this.messageJson.length + this.optionsJson.length;
    if (signal) callsOf(signal).add(this);
  }

  /** @param {unknown} receipt */
  resolve(receipt) {
    this.#settle()?.resolve(receipt);
  }

  /** @param {unknown} error */
  reject(error) {
    this.#settle()?.reject(error);
  }

  /** Like `reject`, but allows for earlier attempts. @param {unknown} error */
  fail(error) {
    const isUnknown = this.hasUnknownAttempt && error instanceof AltairError && !isOversized(error);
    this.reject(isUnknown ? errorAfterUnknownAttempt(error, {}) : error);
  }

  /** Rejects a call whose message is still being sent with those of others. */
  timeOutWhileSending() {
    const detail = "the call timed out, and the message may or may not have been written";
    const problem = { code: "ALT-3006", detail, reason: this.lastError?.message ?? "", retriable: true };
    this.reject(new AltairError(problem, { cause: this.lastError }));
  }

  #settle() {
    this.isSettled = true;
    const { signal } = this.options;
    const calls = signal && callsBySignal.get(signal);
    if (calls?.delete(this) && calls.size === 0) signal?.removeEventListener("abort", cancelCalls);
    return this.#resolvers;
  }
}

/** Consecutive calls for one partition. They are always in the same request, where the broker keeps their order. */
export class CallGroup {
  /** False once the group has been sent. */
  isOpen = true;
  /** When the writes that the group has waited for last succeeded, or 0. */
  unblockedAt = 0;
  queuedAt = 0;
  /** The number of calls that are in a request, or wait for a retry. */
  sentCount = 0;
  needsSeparateRequests = false;
  hasSucceeded = false;
  /** The group's share of the client's memory limit. */
  reservedChars = 0;
  /** @type {(() => void) | undefined} */
  onFinished;

  /** @param {ProduceCall} first */
  constructor(first) {
    this.calls = [first];
    this.chars = first.chars;
    this.first = first;
  }

  /**
   * Returns false if the call cannot join. The broker does not order messages that have idempotency keys.
   * @param {ProduceCall} call
   */
  tryAdd(call) {
    const canJoin =
      this.isOpen &&
      this.first.partition === call.partition &&
      this.first.token === call.token &&
      this.first.options.acks === call.options.acks &&
      (this.first.options.idempotencyKey ?? call.options.idempotencyKey) === undefined &&
      this.calls.length < MAX_REQUEST_MESSAGES &&
      this.chars + call.chars <= MAX_REQUEST_CHARS;
    if (!canJoin) return false;
    this.calls.push(call);
    this.chars += call.chars;
    return true;
  }
}

/** The broker can close the connection while it receives an oversized request, but never applies one. */
function isOversized(/** @type {AltairError} */ error) {
  return error.status === 413 && error.code === "ALT-1001";
}

/** Returns the calls that a signal cancels. They share a listener, because a signal searches its listeners linearly. */
function callsOf(/** @type {AbortSignal} */ signal) {
  const calls = callsBySignal.get(signal) ?? new Set();
  if (calls.size === 0) {
    callsBySignal.set(signal, calls);
    signal.addEventListener("abort", cancelCalls);
  }
  return calls;
}

/** @this {AbortSignal} */
function cancelCalls() {
  for (const call of callsBySignal.get(this) ?? []) call.reject(this.reason);
}

/** Combines two JSON objects, of which the first is not empty. @param {string} first @param {string} second */
export function mergeJson(first, second) {
  return second === "{}" ? first : `${first.slice(0, -1)},${second.slice(1)}`;
}

/**
 * Returns a function that runs one task at a time in the current asynchronous context, which a token source or a tracer
 * can read. A promise runs its callbacks in the context in which they were registered.
 * @returns {(task: () => void) => void}
 */
function captureContext() {
  /** @type {(task: () => void) => void} */
  let submit;
  const awaitTask = () =>
    void new Promise((resolve) => {
      submit = resolve;
    }).then((task) => {
      awaitTask();
      task();
    });
  awaitTask();
  return (task) => submit(task);
}

/** Returns the W3C headers of the active OpenTelemetry span, if any. */
function currentTrace() {
  const { propagation, context } = Reflect.get(globalThis, OPENTELEMETRY) ?? {};
  if (!propagation || !context) return undefined;
  /** @type {Record<string, string>} */
  const headers = {};
  /** @type {(carrier: unknown, name: string, value: string) => void} */
  const set = (_, name, value) => {
    if (name === "traceparent" || name === "tracestate") headers[name] = value;
  };
  propagation.inject(context.active(), headers, { set });
  return headers;
}
