import { isDelivery, isQueue, isSettleResult } from "../response-shapes.js";
import { CrashIsolation, createWorkerId } from "./crash-isolation.js";
import { HandlerPool } from "./handler-pool.js";
import { LeaseKeeper } from "./lease-keeper.js";
import { Notifier } from "./notifier.js";
import { backoffMs, isTransient, QueueEndpoint } from "./queue-endpoint.js";
import { MAX_RECEIVE_MESSAGES, validateOptions } from "./work-options.js";

/** @import { WorkerState } from "./crash-isolation.js" */
/** @import { PrefetchBuffer } from "./prefetch-buffer.js" */
/** @import { QueueResponse } from "./queue-endpoint.js" */
/** @import { QueueMessage } from "./queue-message.js" */
/** @import { PriorityWorkOptions, WorkOptions } from "./work-options.js" */
/** @typedef {{ endpoint: QueueEndpoint, leaseMs: number, isKeyed: boolean }} QueueDescription */
/** @typedef {QueueDescription & { leases: LeaseKeeper, buffer: PrefetchBuffer }} ActiveQueue */

const MAX_UNCONFIRMED_OUTCOMES = 20_000;
const ATTEMPT_TIMEOUT_MS = 10_000;
/** Short, because a stop waits for the receive in flight. Aborting it would leave the messages in transit to expire. */
const RECEIVE_WAIT_MS = 1000;
/** While all handlers are busy, a receive must end before stale messages are released, or it would take them back. */
const BUSY_RECEIVE_WAIT_MS = 250;
const EARLY_RESPONSE_BACKOFF_MS = 100;
const MAX_LOGGED_JOBS = 20;

let runningWorkers = 0;
let hasWarnedOfSharedProcess = false;

/** Receives the messages of its queues for a `HandlerPool`, until it is stopped or gets a permanent error. */
export class QueueWorker {
  #brokers;
  #endpoints;
  #options;
  #handler;
  #id = createWorkerId();
  #isolation = new CrashIsolation();
  #progress = new Notifier();
  #stopRequest = new Notifier();
  /** @type {unknown} */
  #fatalError;

  /**
   * @param {import("../broker-pool.js").Brokers} brokers
   * @param {WorkOptions | PriorityWorkOptions} options
   * @param {(message: QueueMessage) => unknown} handler
   */
  constructor(brokers, options, handler) {
    this.#options = validateOptions(options);
    if (typeof handler !== "function") throw new TypeError("the handler must be a function");
    this.#brokers = brokers;
    this.#endpoints = this.#options.queues.map((queue) => new QueueEndpoint(brokers, queue));
    this.#handler = (/** @type {QueueMessage} */ message) => {
      brokers.metrics.messagesConsumed += 1;
      return handler(message);
    };
  }

  async run() {
    const { signal } = this.#options;
    signal?.addEventListener("abort", this.#wake);
    countWorker();
    try {
      const queues = await Promise.all(this.#endpoints.map((endpoint) => this.#describe(endpoint).catch(this.#fail)));
      if (!this.#isStopping()) await this.#work(queues.filter((queue) => queue !== undefined));
    } finally {
      runningWorkers -= 1;
      signal?.removeEventListener("abort", this.#wake);
    }
    if (this.#fatalError) throw this.#fatalError;
  }

  /** @param {QueueEndpoint} endpoint @returns {Promise<QueueDescription | undefined>} Undefined after a stop. */
  async #describe(endpoint) {
    for (let attempt = 1; !this.#isStopping(); attempt += 1) {
      const response = await endpoint.send("", undefined, isQueue, ATTEMPT_TIMEOUT_MS, attempt > 1);
      const { body, error } = response;
      if (!error)
        return {
          endpoint,
          leaseMs: this.#options.leaseMs ?? body.settings.lease_ms,
          isKeyed: body.mode === "keyed-queue",
        };
      // No broker has responded yet, so the addresses are probably wrong.
      if (!error.code && !error.retriable && attempt >= this.#brokers.count) throw error;
      await this.#backOff(endpoint, response, attempt);
    }
    return undefined;
  }

  /** @param {QueueDescription[]} descriptions */
  async #work(descriptions) {
    const { concurrency, prefetch, timeLimitMs } = this.#options;
    const pool = new HandlerPool({
      concurrency,
      prefetch,
      timeLimitMs,
      handler: this.#handler,
      isStopping: this.#isStopping,
      isIsolating: () => this.#isolation.isActive,
      onError: (error, message) => this.#report(message.queue, error, message),
      onFatalError: this.#fail,
      onProgress: () => this.#progress.notify(),
    });
    const queues = descriptions.map((description) => {
      const { endpoint, leaseMs, isKeyed } = description;
      const onError = (/** @type {unknown} */ error) => this.#report(endpoint.queue, error);
      const leases = new LeaseKeeper(endpoint, leaseMs, {
        onError,
        onFatalError: this.#fail,
        onProgress: pool.startJobs,
      });
      return { ...description, leases, buffer: pool.addQueue({ name: endpoint.queue, isKeyed, leases }) };
    });
    const receiving = queues.map((queue) => this.#receiveLoop(queue, pool).catch(this.#fail));
    while (!this.#isStopping()) await this.#stopRequest.wait();
    logRunningJobs(pool.runningMessages);
    await Promise.all(receiving);
    pool.close();
    while (!pool.isIdle) await this.#progress.wait();
    await Promise.all(queues.map(({ leases }) => leases.close()));
  }

  /** @param {ActiveQueue} queue @param {HandlerPool} pool */
  async #receiveLoop(queue, pool) {
    let failures = 0;
    while (!this.#isStopping()) {
      const state = this.#isolation.selectState(queue.endpoint.queue, pool.isDrained, performance.now());
      const limit = queue.leases.unconfirmedCount < MAX_UNCONFIRMED_OUTCOMES ? MAX_RECEIVE_MESSAGES : 0;
      const max = state === "working" ? Math.min(pool.demand(queue.buffer), limit) : 1;
      if (!state || max === 0) {
        await this.#progress.wait();
        continue;
      }
      const response = await this.#receive(queue, pool, state, max, failures > 0);
      failures = response.error ? failures + 1 : 0;
      if (response.error) await this.#backOff(queue.endpoint, response, failures);
    }
  }

  /**
   * @param {ActiveQueue} queue @param {HandlerPool} pool
   * @param {WorkerState} state @param {number} max @param {boolean} isRetry
   */
  async #receive({ endpoint, leaseMs, isKeyed, leases, buffer }, pool, state, max, isRetry) {
    const [sendTime, blockedMsBefore, cursor] = [performance.now(), leases.blockedMs, this.#brokers.cursor];
    const path = this.#options.decode ? "/receive?decode=true" : "/receive";
    const waitMs = pool.freeCount > buffer.startableCount ? RECEIVE_WAIT_MS : BUSY_RECEIVE_WAIT_MS;
    const request = {
      max,
      wait: `${state === "working" ? waitMs : 0}ms`,
      lease: `${leaseMs}ms`,
      in_order: isKeyed && buffer.window.allowsKeyRuns,
    };
    const headers = { "altair-worker": `id=${this.#id}, state=${state}, oldest_job_ms=${pool.oldestJobMs(state)}` };
    buffer.claimPriority(sendTime);
    this.#isolation.recordRequest(endpoint.queue, state, sendTime);
    const response = await endpoint.send(path, request, isDelivery, ATTEMPT_TIMEOUT_MS, isRetry, headers);
    const { messages, isolate_ms: isolateMs } = response.body ?? {};
    // The response may have been unread for as long as the event loop was blocked, while its leases were running.
    const leaseStartTime = performance.now() - (leases.blockedMs - blockedMsBefore);
    if (state === "empty" && messages?.length) {
      // The broker blames a suspect for a crash only after a renewal has shown that it arrived.
      const renewal = { extend: [messages[0].lease], by: request.lease };
      await endpoint.send("/settle", renewal, isSettleResult, Math.min(leaseMs / 3, ATTEMPT_TIMEOUT_MS), false);
    }
    this.#isolation.recordResponse(endpoint.queue, state, isolateMs, performance.now());
    if (response.error) return response;
    const isOrdinary = state === "working" && !isolateMs;
    pool.add(buffer, response.body, isOrdinary ? max : 0, leaseStartTime);
    // A broker that is shutting down responds without waiting.
    if (isOrdinary && messages.length === 0 && performance.now() - sendTime < waitMs / 2) {
      this.#brokers.failOver(cursor);
      await this.#stopRequest.wait(EARLY_RESPONSE_BACKOFF_MS);
    }
    return response;
  }

  /**
   * Waits before the retry of a failed request, or throws its error if that is permanent.
   * @param {QueueEndpoint} endpoint
   * @param {QueueResponse} response
   * @param {number} failures
   */
  async #backOff(endpoint, { error, retryAfterMs }, failures) {
    if (error && !isTransient(error)) throw error;
    // Report an outage once, and only if a failover does not help. A wrong address would otherwise be silent.
    if (failures === this.#brokers.count + 1) this.#report(endpoint.queue, error);
    if (!this.#isStopping()) await this.#stopRequest.wait(retryAfterMs ?? backoffMs(failures));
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

  /** @param {string} queue @param {unknown} error @param {QueueMessage} [message] */
  async #report(queue, error, message) {
    const { onError } = this.#options;
    try {
      if (onError) await onError(error, message);
      else console.error("altair: queue %s%s:", queue, message ? `, ${position(message)}` : "", error);
    } catch (thrown) {
      this.#fail(thrown);
    }
  }
}

/** Warns once if workers share a process, because neither can then run a job alone. */
function countWorker() {
  runningWorkers += 1;
  if (runningWorkers === 1 || hasWarnedOfSharedProcess) return;
  hasWarnedOfSharedProcess = true;
  console.warn(
    "altair: another queue worker runs in this process, so a job can be dead-lettered for a crash that " +
      "the other worker caused; use one worker with several queues, or one process per worker",
  );
}

/** @param {QueueMessage} message */
function position({ topic, partition, offset }) {
  return `${topic}/${partition}@${offset}`;
}

/** @param {QueueMessage[]} messages */
function logRunningJobs(messages) {
  if (messages.length === 0) return;
  const jobs = messages.slice(0, MAX_LOGGED_JOBS).map((message) => `${position(message)} (queue ${message.queue})`);
  if (messages.length > jobs.length) jobs.push("...");
  console.warn("altair: stopping; waiting for %d running job(s): %s", messages.length, jobs.join(", "));
}
