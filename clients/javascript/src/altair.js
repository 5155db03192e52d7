import { Brokers } from "./broker-pool.js";
import { AltairError } from "./error.js";
import { cancelDelayedRequest, jobActionRequest, rethrowWithUpgradeHint } from "./job-actions.js";
import { keyListPath, keyPath, keyToBase64, keyWriteHeaders, valueToBody } from "./key-requests.js";
import { Message } from "./message.js";
import { OrderedWriter } from "./producer/ordered-writer.js";
import { isBrokerList, isKeyPage, isMessage, isReceipt, isTopic } from "./response-shapes.js";
import { newIdempotencyKey, sendWithRetries } from "./retries.js";
import { pathSegment, rejectUnknownFields, toJsonStrict, toRestMessage } from "./serialize.js";
import { Subscription } from "./subscription.js";
import { QueueWorker } from "./worker/queue-worker.js";

/** @typedef {import("./serialize.js").MessageInput} NewMessage */
/**
 * Has no effect: every write is idempotent, so the broker acknowledges it only once it is on disk on a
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
/** A client for an Altair cluster. Any broker can serve any request. Pass several addresses to enable failover. */
export class Altair {
  #brokers;
  #timeout;
  #writer;

  /**
   * @param {string | string[]} addresses Broker URLs, such as http://localhost:8080.
   * @param {Settings} [settings]
   */
  constructor(addresses, settings = {}) {
    rejectUnknownFields(settings, ["timeout", "token", "tokenSource", "user", "password"], "the client settings");
    this.#brokers = new Brokers(addresses, settings);
    this.#timeout = Number(settings.timeout ?? 30_000);
    if (Number.isNaN(this.#timeout)) throw new TypeError("the client's timeout must be a number of milliseconds");
    this.#writer = new OrderedWriter(this.#brokers, this.#timeout);
  }

  /**
   * Produces a message. Transient failures are retried without creating duplicates. Messages with the same key are
   * written in call order, even if the caller does not await each call. Calls with the same `idempotencyKey` and
   * message write only once, even from different processes. Concurrent calls share requests.
   *
   * Aborting `signal` rejects the call with the signal's reason. If the message was already sent, it may be written.
   * @param {NewMessage & { topic: string, acks?: Acks, idempotencyKey?: string, signal?: AbortSignal }} message
   * @returns {Promise<Receipt>}
   */
  async produce({ topic, acks, idempotencyKey, signal, ...message }) {
    return this.#countMessages(1, this.#writer.write(toRestMessage(message), { topic, acks, idempotencyKey, signal }));
  }

  /**
   * Produces several messages in one request. Transient failures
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
    for (let after = ""; ;) {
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
   * Ends a job's backoff, or delivers a finished job again, only to this queue or subscription. The request is not
   * repeated after an unknown outcome.
   * @param {string} queue
   * @param {import("./job-actions.js").Position} position
   * @param {{ unfinishedOnly?: boolean }} [options] `unfinishedOnly` leaves a finished job alone.
   * @returns {Promise<import("./job-actions.js").RetryOutcome>}
   */
  async retryJob(queue, position, options = {}) {
    rejectUnknownFields(options, ["unfinishedOnly"], "the retry options");
    return this.#actOnJob(jobActionRequest("retry", queue, position, { unfinished_only: options.unfinishedOnly }));
  }

  /**
   * Cancels a job, even if it is running. Resolves to false if it was already finished.
   * @param {string} queue
   * @param {import("./job-actions.js").Position} position
   * @returns {Promise<boolean>}
   */
  async cancelJob(queue, position) {
    return (await this.#actOnJob(jobActionRequest("cancel", queue, position))) === "cancelled";
  }

  /**
   * Cancels a job unless it has started. The receipt or `schedule_id` of a delayed job also works once it is due.
   * @param {string} queue
   * @param {import("./job-actions.js").Position} job
   * @returns {Promise<import("./job-actions.js").CancelOutcome>}
   */
  async cancelWaitingJob(queue, job) {
    return this.#actOnJob(jobActionRequest("cancel", queue, job, { waiting_only: true }));
  }

  /**
   * Cancels a delayed message. Resolves to false if it is due, already cancelled or unknown.
   * @param {string | { schedule_id?: string }} delayed The message's receipt, or its `schedule_id`.
   * @returns {Promise<boolean>}
   */
  async cancelDelayed(delayed) {
    return Boolean(await this.#requestWithRetries(cancelDelayedRequest(delayed), Date.now()).catch(ignore("ALT-8107")));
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

  /** @param {import("./retries.js").RestRequest} request */
  async #actOnJob(request) {
    const response = await this.#requestWithRetries(request, Date.now()).catch(rethrowWithUpgradeHint);
    const [{ outcome, error }] = response.results;
    if (error) throw new AltairError(error);
    return outcome;
  }

  /** @param {string} path @param {ResponseShape} shape */
  #read(path, shape) {
    return this.#requestWithRetries({ method: "GET", path, headers: {}, shape, isIdempotent: true }, Date.now());
  }

  /**
   * @param {import("./retries.js").RestRequest} request
   * @param {number} startTime The time from which the timeout is measured.
   */
  #requestWithRetries(request, startTime) {
    return sendWithRetries(this.#brokers, request, startTime + this.#timeout);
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
}

/** Returns a rejection handler that rethrows all errors except those with this code. @param {string} code */
function ignore(code) {
  return (/** @type {unknown} */ error) => {
    if (!(error instanceof AltairError && error.code === code)) throw error;
  };
}
