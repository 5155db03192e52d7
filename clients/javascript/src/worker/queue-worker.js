import { rejectUnknownFields, toMilliseconds } from "../serialize.js";
import { HandlerPool } from "./handler-pool.js";
import { LeaseKeeper } from "./lease-keeper.js";
import { Notifier } from "./notifier.js";
import { backoffMs, isTransient, QueueEndpoint } from "./queue-endpoint.js";

/** @import { QueueMessage } from "./queue-message.js" */
/**
 * @typedef {object} WorkOptions
 * @property {string} queue
 * @property {number} [concurrency] The maximum number of handlers that run at once. Default: 1.
 * @property {AbortSignal} [signal] Stops the worker: running handlers finish, and the other messages are released.
 * @property {number | string} [lease] The lease duration, in milliseconds or as text such as `30s`, from 1 second to
 *   12 hours. Default: the queue's.
 * @property {number} [prefetch] Limits how many messages are received ahead of the handlers, from 0 to 10000.
 *   Default: 1000.
 * @property {boolean} [decode] Decodes keys and values that were written with a registered schema.
 * @property {(error: unknown, message?: QueueMessage) => unknown} [onError] Called for errors that do not stop the
 *   worker. `message` is set if a handler threw the error. Default: logs with `console.error`.
 */

const OPTION_NAMES = ["queue", "concurrency", "signal", "lease", "prefetch", "decode", "onError"];
const MAX_RECEIVE_MESSAGES = 10_000;
const MAX_UNCONFIRMED_OUTCOMES = 20_000;
const ATTEMPT_TIMEOUT_MS = 10_000;
/** Short, because a stop waits for the receive in flight. Aborting it would leave the messages in transit to expire. */
const RECEIVE_WAIT_MS = 1000;
const EARLY_RESPONSE_BACKOFF_MS = 100;

/** Receives the messages of a queue for a `HandlerPool`, until it is stopped or gets a permanent error. */
export class QueueWorker {
  #brokers;
  #endpoint;
  #options;
  #handler;
  #progress = new Notifier();
  #stopRequest = new Notifier();
  /** @type {unknown} */
  #fatalError;

  /**
   * @param {import("../broker-pool.js").Brokers} brokers
   * @param {WorkOptions} options
   * @param {(message: QueueMessage) => unknown} handler
   */
  constructor(brokers, options, handler) {
    this.#options = validateOptions(options);
    if (typeof handler !== "function") throw new TypeError("the handler must be a function");
    this.#brokers = brokers;
    this.#endpoint = new QueueEndpoint(brokers, options.queue);
    this.#handler = (/** @type {QueueMessage} */ message) => {
      brokers.metrics.messagesConsumed += 1;
      return handler(message);
    };
  }

  async run() {
    const { signal, leaseMs } = this.#options;
    signal?.addEventListener("abort", this.#wake);
    try {
      const queue = await this.#retry((isRetry) => this.#endpoint.send("", undefined, ATTEMPT_TIMEOUT_MS, isRetry));
      if (!this.#isStopping()) await this.#work(leaseMs ?? queue.settings.lease_ms, queue.mode === "keyed-queue");
    } finally {
      signal?.removeEventListener("abort", this.#wake);
    }
    if (this.#fatalError) throw this.#fatalError;
  }

  /** @param {number} leaseMs @param {boolean} isKeyed */
  async #work(leaseMs, isKeyed) {
    const { concurrency, prefetch } = this.#options;
    const listener = { onError: this.#report, onFatalError: this.#fail, onProgress: () => this.#progress.notify() };
    const leases = new LeaseKeeper(this.#endpoint, leaseMs, listener);
    const settings = { concurrency, prefetch, isKeyed, handler: this.#handler, isStopping: this.#isStopping };
    const pool = new HandlerPool(leases, { ...settings, ...listener });
    const request = { wait: `${RECEIVE_WAIT_MS}ms`, lease: `${leaseMs}ms`, in_order: isKeyed };
    while (!this.#isStopping()) {
      const max = Math.min(pool.demand, MAX_RECEIVE_MESSAGES);
      if (max === 0 || leases.unconfirmedCount >= MAX_UNCONFIRMED_OUTCOMES) await this.#progress.wait();
      else await this.#retry((isRetry) => this.#receive({ ...request, max }, pool, leases, isRetry)).catch(this.#fail);
    }
    pool.releaseWaiting();
    while (!pool.isIdle) await this.#progress.wait();
    await leases.close();
  }

  /** @param {{ max: number }} request @param {HandlerPool} pool @param {LeaseKeeper} leases @param {boolean} isRetry */
  async #receive(request, pool, leases, isRetry) {
    const [sendTime, blockedMsBefore, cursor] = [performance.now(), leases.blockedMs, this.#brokers.cursor];
    const path = this.#options.decode ? "/receive?decode=true" : "/receive";
    const response = await this.#endpoint.send(path, request, ATTEMPT_TIMEOUT_MS, isRetry);
    if (response.error) return response;
    const { messages } = response.body;
    // The response may have been unread for as long as the event loop was blocked, while its leases were running.
    pool.add(messages, request.max, performance.now() - (leases.blockedMs - blockedMsBefore));
    // A broker that is shutting down responds without waiting.
    if (messages.length === 0 && performance.now() - sendTime < RECEIVE_WAIT_MS / 2) {
      this.#brokers.failOver(cursor);
      await this.#stopRequest.wait(EARLY_RESPONSE_BACKOFF_MS);
    }
    return response;
  }

  /**
   * Returns the body of the first successful attempt, or undefined if the worker stops first.
   * @param {(isRetry: boolean) => Promise<import("./queue-endpoint.js").QueueResponse>} send
   */
  async #retry(send) {
    for (let attempt = 1; !this.#isStopping(); attempt += 1) {
      const { body, error, retryAfterMs } = await send(attempt > 1);
      if (!error) return body;
      if (!isTransient(error)) throw error;
      // Report an outage once, and only if a failover does not help. A wrong address would otherwise be silent.
      if (attempt === this.#brokers.count + 1) this.#report(error);
      if (!this.#isStopping()) await this.#stopRequest.wait(retryAfterMs ?? backoffMs(attempt));
    }
    return undefined;
  }

  #isStopping = () => Boolean(this.#fatalError || this.#options.signal?.aborted);

  #wake = () => {
    this.#progress.notify();
    this.#stopRequest.notify();
  };

  /** @param {unknown} error */
  #fail = (error) => {
    this.#fatalError ??= error;
    this.#wake();
  };

  /** @param {unknown} error @param {QueueMessage} [message] */
  #report = async (error, message) => {
    const { queue, onError } = this.#options;
    const position = message ? `, ${message.topic}/${message.partition}@${message.offset}` : "";
    try {
      if (onError) await onError(error, message);
      else console.error("altair: queue %s%s:", queue, position, error);
    } catch (thrown) {
      this.#fail(thrown);
    }
  };
}

/** @param {WorkOptions} options */
function validateOptions(options) {
  if (typeof options !== "object" || options === null)
    throw new TypeError('the worker options must be an object, such as { queue: "billing" }');
  rejectUnknownFields(options, OPTION_NAMES, "the worker options");
  const { concurrency = 1, prefetch = 1000, lease, signal, onError } = options;
  const leaseMs = lease === undefined ? undefined : toMilliseconds("lease", lease);
  if (!Number.isSafeInteger(concurrency) || concurrency < 1)
    throw new TypeError("concurrency must be a positive integer");
  if (!Number.isInteger(prefetch) || prefetch < 0 || prefetch > MAX_RECEIVE_MESSAGES)
    throw new TypeError(`prefetch must be an integer from 0 to ${MAX_RECEIVE_MESSAGES}`);
  if (leaseMs !== undefined && (leaseMs < 1000 || leaseMs > 12 * 3_600_000))
    throw new TypeError(`lease must be from 1 second to 12 hours, got ${leaseMs} ms`);
  if (signal !== undefined && typeof signal?.aborted !== "boolean")
    throw new TypeError("signal must be an AbortSignal");
  if (onError !== undefined && typeof onError !== "function") throw new TypeError("onError must be a function");
  return { ...options, concurrency, prefetch, leaseMs };
}
