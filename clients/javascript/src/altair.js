import { Brokers, watchTimeout } from "./broker-pool.js";
import { AltairError } from "./error.js";
import {
  errorAfterUnknownAttempt,
  keyListPath,
  keyPath,
  keyToBase64,
  keyWriteHeaders,
  valueToBody,
} from "./key-requests.js";
import { Message } from "./message.js";
import { OrderedWriter } from "./ordered-writer.js";
import { isBrokerList, isKeyPage, isMessage, isReceipt, isTopic } from "./response-shapes.js";
import { pathSegment, rejectUnknownFields, toJsonStrict, toRestMessage } from "./serialize.js";
import { Subscription } from "./subscription.js";
import { QueueWorker } from "./worker/queue-worker.js";

/** @typedef {import("./serialize.js").MessageInput} NewMessage */
/**
 * Has no effect: every write has an idempotency key, so the broker acknowledges it only once it is on disk on a
 * majority of replicas (`all`).
 *
 * @typedef {"all" | "leader" | "none"} Acks
 */
/**
 * @typedef {object} Receipt
 * @property {string} topic
 * @property {number} partition Null for a delayed message.
 * @property {number | null} offset Null for a delayed message, and for a duplicate of an atomic batch.
 * @property {boolean} duplicate True if an earlier attempt had already written the message.
 * @property {string} [schedule_id] The ID of a delayed message, which can be used to cancel it.
 * @property {true} [in_memory] Set if the broker stores messages in memory, and loses them when it exits.
 */
/** @typedef {{ partition: number, offset: number | null, schedule_id?: string, in_memory?: true } | { error: AltairError }} BatchResult */
/**
 * Client settings. `timeout` limits the total time of a request, including retries, in milliseconds. Default: 30000.
 *
 * @typedef {{ timeout?: number } & import("./broker-pool.js").Credentials} Settings
 */
/**
 * A topic to create. Omitted fields get the broker's defaults.
 *
 * @typedef {object} NewTopic
 * @property {string} name
 * @property {number} [partitions]
 * @property {number} [replicationFactor]
 * @property {Record<string, string>} [config] Topic settings, such as `{ retention: "7d" }`.
 * @property {Record<string, string>} [labels]
 */

/** @import { Condition, Key } from "./key-requests.js" */
/** @import { ResponseShape } from "./response-shapes.js" */
/** @import { QueueMessage } from "./worker/queue-message.js" */
/** @import { PriorityWorkOptions, WorkOptions } from "./worker/work-options.js" */
/**
 * @typedef {object} RestRequest
 * @property {string} method
 * @property {string} path
 * @property {string | Uint8Array<ArrayBuffer> | undefined} [body]
 * @property {Record<string, string>} headers
 * @property {ResponseShape} [shape]
 * @property {boolean} isIdempotent
 * @property {boolean} [isKeyWrite]
 */

/** Timeout for one attempt of an idempotent request. It is needed because a connection can fail silently. */
const ATTEMPT_TIMEOUT_MS = 10_000;
/** The longest that a broker holds a long-poll request. Added to the attempt timeout of such requests. */
const MAX_LONG_POLL_MS = 20_000;
const INITIAL_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 2000;
/** A retry starts only if at least this much of the timeout remains. */
const MIN_RETRY_ATTEMPT_MS = 25;

/** A client for an Altair cluster. Any broker can serve any request. Pass several addresses to enable failover. */
export class Altair {
  #brokers;
  #timeout;
  /** Each write gets an idempotency key, so that retries do not create duplicates. */
  #writer = new OrderedWriter((path, text, shape, startTime, idempotencyKey = newIdempotencyKey()) => {
    if (typeof idempotencyKey !== "string" || !/^[\x21-\x7e]{1,255}$/.test(idempotencyKey))
      throw new TypeError("idempotencyKey must be a string of 1 to 255 visible ASCII characters");
    const headers = { "idempotency-key": idempotencyKey };
    return this.#requestWithRetries(
      { method: "POST", path, body: text, headers, shape, isIdempotent: true },
      startTime,
    );
  });

  /**
   * @param {string | string[]} addresses Broker URLs, such as http://localhost:8080.
   * @param {Settings} [settings]
   */
  constructor(addresses, settings = {}) {
    rejectUnknownFields(settings, ["timeout", "token", "tokenSource", "user", "password"], "the client settings");
    this.#brokers = new Brokers(addresses, settings);
    this.#timeout = settings.timeout ?? 30_000;
  }

  /**
   * Produces a message. Transient failures are retried without creating duplicates. Messages with the same key are
   * written in call order, even if the caller does not await each call. Calls with the same `idempotencyKey` and
   * message write only once, even from different processes.
   * @param {NewMessage & { topic: string, acks?: Acks, idempotencyKey?: string }} message
   * @returns {Promise<Receipt>}
   */
  async produce({ topic, acks, idempotencyKey, ...message }) {
    return this.#countMessages(1, this.#writer.write(topic, acks, toRestMessage(message), idempotencyKey));
  }

  /**
   * Produces several messages in one request, which is much faster than one request per message. Transient failures
   * are retried until the timeout. Some messages can fail while others are written, so check `results`, which has the
   * same order as `messages`. With `atomic`, either all messages are written or none.
   * @param {{ topic: string, messages: NewMessage[], acks?: Acks, atomic?: boolean, idempotencyKey?: string }} batch
   * @returns {Promise<{ topic: string, written: number, results: BatchResult[] }>}
   */
  async produceBatch({ topic, messages, acks, atomic, idempotencyKey, ...others }) {
    rejectUnknownFields(others, ["topic", "messages", "acks", "atomic", "idempotencyKey"], "the batch");
    const response = await this.#countMessages(
      messages.length,
      this.#writer.writeBatch(topic, acks, messages.map(toRestMessage), { atomic, idempotencyKey }),
    );
    const results = response.results.map((/** @type {any} */ result) =>
      result.error ? { error: new AltairError(result.error) } : result,
    );
    return { ...response, results };
  }

  /**
   * Returns the current message of a key, or null if the key is absent or deleted. The topic needs `key_index`.
   * @param {string} topic
   * @param {Key} key
   * @param {import("./key-requests.js").GetOptions} [options]
   * @returns {Promise<Message | null>}
   */
  async get(topic, key, options) {
    const document = await this.#read(keyPath(topic, key, options), isMessage).catch(ignore("ALT-4003"));
    return document ? new Message(document) : null;
  }

  /**
   * Sets the value of a key, in call order with all other writes of that key. Transient failures are retried without
   * applying the write twice. The topic needs `key_index`.
   * @param {string} topic
   * @param {Key} key
   * @param {unknown} value Encoded as by `produce`. Null deletes the key.
   * @param {import("./key-requests.js").PutOptions} [options]
   * @returns {Promise<Receipt & { offset: number }>}
   */
  async put(topic, key, value, options = {}) {
    const isDelete = value === null;
    const headers = {
      "content-type": "application/octet-stream",
      "idempotency-key": newIdempotencyKey(),
      ...keyWriteHeaders(options, isDelete),
    };
    const operation = isDelete ? { method: "DELETE" } : { method: "PUT", body: valueToBody(value) };
    const request = {
      ...operation,
      path: keyPath(topic, key),
      headers,
      shape: isReceipt,
      isIdempotent: true,
      isKeyWrite: true,
    };
    const send = (/** @type {number} */ startTime) => this.#requestWithRetries(request, startTime);
    return this.#countMessages(1, this.#writer.writeKey(topic, keyToBase64(key), send));
  }

  /**
   * Deletes a key by writing a tombstone. Without a condition, it also succeeds if the key is absent.
   * @param {string} topic
   * @param {Key} key
   * @param {Pick<Condition, "ifOffset" | "ifExists">} [condition]
   */
  delete(topic, key, condition) {
    return this.put(topic, key, null, condition);
  }

  /**
   * Yields the current message of each key, in no particular order. A key that is written during the listing can be
   * repeated. The topic needs `key_index`.
   * @param {string} topic
   * @param {import("./key-requests.js").ListOptions} [options]
   * @returns {AsyncGenerator<Message, void, undefined>}
   */
  async *keys(topic, options) {
    const path = keyListPath(topic, options);
    for (let after = ""; ; ) {
      const page = await this.#read(path + after, isKeyPage);
      for (const document of page.keys) yield new Message(document);
      if (!page.next) return;
      after = `&after=${encodeURIComponent(page.next)}`;
    }
  }

  /**
   * Returns a snapshot of the counters of this client, its subscriptions and its workers.
   * @returns {import("./metrics.js").Metrics}
   */
  metrics() {
    return { ...this.#brokers.metrics };
  }

  /**
   * Consumes topics as a stream, either standalone or as a member of a consumer group.
   * @param {import("./subscription.js").SubscribeOptions} options
   */
  subscribe(options) {
    return new Subscription(this.#brokers, options);
  }

  /**
   * Calls the handler for each message of a queue, and renews the message's lease meanwhile. Returning acknowledges
   * the message. Throwing `Reject` dead-letters it, `Retry` delays it, and any other error counts as a failed attempt.
   *
   * Resolves after `options.signal` has stopped the worker. Rejects after a permanent error, such as an unknown queue
   * or revoked credentials. In both cases, all handlers have finished or exceeded `options.timeLimit`. Unavailable
   * brokers are retried indefinitely.
   * @overload
   * @param {PriorityWorkOptions | WorkOptions} options
   * @param {(message: QueueMessage) => unknown} handler
   * @returns {Promise<void>}
   * @overload
   * @param {WorkOptions} options
   * @param {(message: QueueMessage) => unknown} handler
   * @returns {Promise<void>}
   */
  work(
    /** @type {PriorityWorkOptions | WorkOptions} */ options,
    /** @type {(message: QueueMessage) => unknown} */ handler,
  ) {
    // The last overload keeps `queue` required in `Parameters<Altair["work"]>`. The method is not async, because tsc
    // would then omit its documentation from the declarations.
    return (async () => new QueueWorker(this.#brokers, options, handler).run())();
  }

  /**
   * Creates a topic, or fails with ALT-2101 if it exists. That error is also possible after a lost response.
   * @param {NewTopic} topic
   * @returns {Promise<void>}
   */
  async createTopic(topic) {
    rejectUnknownFields(topic, ["name", "partitions", "replicationFactor", "config", "labels"], "the topic");
    const { replicationFactor, ...fields } = topic;
    const body = toJsonStrict({ ...fields, replication_factor: replicationFactor });
    const request = { method: "POST", path: "/topics", body, headers: {}, shape: isTopic, isIdempotent: true };
    await this.#requestWithRetries(request, Date.now());
  }

  /**
   * Creates a topic unless it exists, in which case it changes nothing and needs no create permission.
   * @param {NewTopic} topic
   * @returns {Promise<void>}
   */
  async ensureTopic(topic) {
    if (typeof topic === "string") throw new TypeError("the topic must be an object with named fields");
    const existing = await this.#read(`/topics/${pathSegment("topic", topic.name)}`, isTopic).catch(ignore("ALT-2001"));
    if (!existing) await this.createTopic(topic).catch(ignore("ALT-2101"));
  }

  /**
   * Adds the addresses that the brokers advertise, so that a client with one address can fail over. It needs the
   * describe permission on the cluster. Do not use it behind a load balancer that hides the brokers.
   * @returns {Promise<void>}
   */
  async discover() {
    const { brokers } = await this.#read("/brokers", isBrokerList);
    for (const { http_address: address } of brokers) if (address) this.#brokers.add(address);
  }

  /**
   * Calls any endpoint of the broker's REST API, for example `request("POST", "/topics", { name: "orders" })`.
   * @param {string} method
   * @param {string} path Relative to /api/v1.
   * @param {unknown} [body]
   * @returns {Promise<any>}
   */
  async request(method, path, body) {
    const text = body === undefined ? undefined : toJsonStrict(body);
    return this.#requestWithRetries(
      { method, path, body: text, headers: {}, isIdempotent: method === "GET" },
      Date.now(),
    );
  }

  /** @param {string} path @param {ResponseShape} shape */
  #read(path, shape) {
    return this.#requestWithRetries({ method: "GET", path, headers: {}, shape, isIdempotent: true }, Date.now());
  }

  /**
   * Waits for a write of `count` messages, and adds their outcomes to the metrics.
   * @param {number} count
   * @param {Promise<any>} write
   */
  async #countMessages(count, write) {
    let written = 0;
    try {
      const response = await write;
      written = response.results?.filter((/** @type {any} */ result) => !result.error).length ?? count;
      return response;
    } finally {
      this.#brokers.metrics.messagesProduced += written;
      this.#brokers.metrics.messagesFailed += count - written;
    }
  }

  /**
   * @param {RestRequest} request
   * @param {number} startTime The time from which the timeout is measured.
   */
  async #requestWithRetries({ method, path, body: requestBody, headers, shape, isIdempotent, isKeyWrite }, startTime) {
    const deadline = startTime + this.#timeout;
    const content = { headers: { "content-type": "application/json", ...headers }, body: requestBody };
    /** @type {import("./broker-pool.js").BrokerRequest} */
    const init = { method, shape, ...(requestBody === undefined ? { headers } : content) };
    const { metrics } = this.#brokers;
    const firstAttemptTime = Date.now();
    let hasUnknownAttempt = false;
    const maxAttemptMs = ATTEMPT_TIMEOUT_MS + (/[?&]wait=/.test(path) ? MAX_LONG_POLL_MS : 0);
    if (!isIdempotent) await this.#brokers.selectLiveBroker();
    // Without a retry or another broker, aborting early would only turn a slow response into an unknown outcome.
    const watch = !isIdempotent && this.#brokers.count === 1 ? watchTimeout : undefined;
    for (let attempt = 1; ; attempt += 1) {
      const remainingMs = deadline - Date.now();
      if (remainingMs <= 0 && attempt === 1 && this.#timeout > 0) throw timedOutBeforeSendError();
      // A non-idempotent request cannot be retried after a timeout, so its attempt gets all the remaining time.
      const timeoutMs = isIdempotent ? Math.min(remainingMs, maxAttemptMs) : remainingMs;
      // The broker uses the age to tell whether it may have forgotten the idempotency key.
      if (hasUnknownAttempt) init.headers["altair-retry-age-ms"] = String(Math.max(1, Date.now() - firstAttemptTime));
      metrics.requests += 1;
      if (attempt > 1) metrics.retries += 1;
      const response = await this.#brokers.send(`/api/v1${path}`, init, timeoutMs, watch);
      const { body, error, retryAfterMs, failedOver } = response;
      if (error) metrics.requestErrors += 1;
      // Try every broker once before backing off.
      const retryImmediately = failedOver && attempt % this.#brokers.count !== 0;
      const backoffMs = retryImmediately
        ? 0
        : (retryAfterMs ??
          Math.min(INITIAL_BACKOFF_MS * 2 ** (attempt - 1), MAX_BACKOFF_MS) * (0.5 + Math.random() / 2));
      // A response that no broker sent says nothing about the other addresses.
      const hasUntriedAddress = !error?.code && attempt < this.#brokers.count;
      // When a partially written batch is retried, the broker writes only the messages that are still missing.
      const canRetry = error
        ? (error.retriable || hasUntriedAddress) && (isIdempotent || error.definite)
        : isIdempotent && body?.results?.some((/** @type {any} */ result) => result.error?.retriable);
      if (!canRetry || !(await backOff(backoffMs, deadline))) {
        if (error === undefined) return body;
        throw hasUnknownAttempt ? errorAfterUnknownAttempt(error, headers) : error;
      }
      if (error && isKeyWrite && !error.definite && !isConnectionRefused(error)) hasUnknownAttempt = true;
    }
  }
}

/**
 * Waits before a retry. Returns false if too little time remains for another attempt, whose timeout would then
 * hide the error of the previous one.
 * @param {number} backoffMs
 * @param {number} deadline
 */
async function backOff(backoffMs, deadline) {
  const latestStart = deadline - MIN_RETRY_ATTEMPT_MS;
  if (Date.now() + backoffMs >= latestStart) return false;
  await new Promise((resolve) => setTimeout(resolve, backoffMs));
  // The timer fires late if the event loop is busy.
  return Date.now() < latestStart;
}

/** Returns a rejection handler that rethrows all errors except those with this code. @param {string} code */
function ignore(code) {
  return (/** @type {unknown} */ error) => {
    if (!(error instanceof AltairError && error.code === code)) throw error;
  };
}

/** True if the request was never sent. Only Node reports this cause. */
function isConnectionRefused(/** @type {any} */ error) {
  return error.cause?.cause?.code === "ECONNREFUSED";
}

function timedOutBeforeSendError() {
  const reason = "the timeout expired while waiting for earlier requests, such as messages with the same key";
  return new AltairError({
    detail: "the request timed out before it was sent",
    reason,
    retriable: true,
    definite: true,
    hint: "check why the earlier requests failed",
  });
}

/** Returns a random hex string. `crypto.randomUUID` is not available on pages that are served without HTTPS. */
function newIdempotencyKey() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
