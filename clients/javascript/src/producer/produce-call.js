// A call of `produce`, and a group of calls that must stay together.

import { toJsonStrict } from "../serialize.js";

/** @import { AltairError } from "../error.js" */
/**
 * @typedef {object} CallOptions
 * @property {string} topic
 * @property {string | undefined} acks
 * @property {string | undefined} idempotencyKey
 * @property {AbortSignal | undefined} signal
 */

/** The limits of one request, unless it has a single larger message. Proxies commonly accept 1 MiB. */
export const MAX_REQUEST_CHARS = 256 << 10;
export const MAX_REQUEST_MESSAGES = 1000;
/** The name under which `@opentelemetry/api` registers the application's propagator. */
const OPENTELEMETRY = Symbol.for("opentelemetry.js.api.1");

export class ProduceCall {
  calledAt = Date.now();
  /** Set when the call leaves the queue for the first time. */
  deadline = 0;
  isSettled = false;
  /** True if an attempt may have written the message. */
  hasUnknownAttempt = false;
  /** @type {AltairError | undefined} */
  lastError;
  trace = currentTrace();
  /** @type {{ resolve: (receipt: unknown) => void, reject: (error: unknown) => void } | undefined} */
  #resolvers;
  /** @type {(() => void) | undefined} */
  #onAbort;
  /** @type {Promise<any>} */
  result = new Promise((resolve, reject) => {
    this.#resolvers = { resolve, reject };
  });

  /** @param {Record<string, any>} message In the format of the REST API. @param {CallOptions} options */
  constructor(message, options) {
    const { topic = null, acks, idempotencyKey, signal } = options;
    signal?.throwIfAborted();
    this.options = options;
    this.messageJson = toJsonStrict(message);
    this.optionsJson = JSON.stringify({ topic, acks, idempotency_key: idempotencyKey, ...this.trace });
    this.chars = this.messageJson.length + this.optionsJson.length;
    if (!signal) return;
    this.#onAbort = () => this.reject(signal.reason);
    signal.addEventListener("abort", this.#onAbort);
  }

  /** @param {unknown} receipt */
  resolve(receipt) {
    this.#settle()?.resolve(receipt);
  }

  /** @param {unknown} error */
  reject(error) {
    this.#settle()?.reject(error);
  }

  #settle() {
    this.isSettled = true;
    if (this.#onAbort) this.options.signal?.removeEventListener("abort", this.#onAbort);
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
  /** The number of calls that are in a request. */
  sentCount = 0;
  /** How often the broker has rejected the group, and the least time before its next attempt. */
  rejections = 0;
  backoffMs = 0;
  hasSucceeded = false;
  /** The group's share of the client's memory limit. */
  reservedChars = 0;
  /** @type {(() => void) | undefined} */
  onFinished;

  /** @param {ProduceCall} first @param {unknown} partition The explicit partition of all calls, if any. */
  constructor(first, partition) {
    this.calls = [first];
    this.chars = first.chars;
    this.options = first.options;
    this.partition = partition;
  }

  /**
   * Returns false if the call cannot join. The broker does not order messages that have idempotency keys.
   * @param {ProduceCall} call
   * @param {unknown} partition
   */
  tryAdd(call, partition) {
    const canJoin =
      this.isOpen &&
      this.partition === partition &&
      this.options.acks === call.options.acks &&
      (this.options.idempotencyKey ?? call.options.idempotencyKey) === undefined &&
      this.calls.length < MAX_REQUEST_MESSAGES &&
      this.chars + call.chars <= MAX_REQUEST_CHARS;
    if (!canJoin) return false;
    this.calls.push(call);
    this.chars += call.chars;
    return true;
  }
}

/** Combines two JSON objects that are not empty. @param {string} first @param {string} second */
export function mergeJson(first, second) {
  return `${first.slice(0, -1)},${second.slice(1)}`;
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
