import { Brokers } from "./broker-pool.js";
import { AltairError, errorFromResponse } from "./error.js";
import { Message } from "./message.js";
import { rejectUnknownFields } from "./serialize.js";
import { openSocket } from "./socket.js";
import { commitStartOffsets } from "./start-offsets.js";

/**
 * @typedef {object} SubscribeOptions
 * @property {string | string[]} topics Topic names. One can be a pattern: in `orders.*` the wildcard matches one name
 *   segment, and in `orders.>` one or more.
 * @property {string} [group] The consumer group to join. Its members share the partitions and commit their offsets.
 * @property {string} [groupId] Alias of `group`.
 * @property {string} [from] The start position: `earliest`, `latest`, `-100`, `@-15m` or `@2026-11-20T10:00Z`. In a
 *   group, committed offsets take precedence. Default: `earliest` in a group, otherwise `latest`.
 * @property {string} [filter] Delivers only matching messages, for example `header.region ~ "eu-*"`. A group counts
 *   the other messages as consumed.
 * @property {boolean} [decode] Decodes keys and values that were written with a registered schema.
 * @property {boolean} [fromBeginning] True means `from: "earliest"`, and false means `from: "latest"`.
 * @property {boolean} [autoCommit] Commits each message after it is handled. Default: true.
 * @property {number} [autoCommitInterval] How long commits are batched, in milliseconds. Default: 1000.
 * @property {number} [sessionTimeout] Time without data from the broker after which the subscription reconnects, in
 *   milliseconds. Default: 10000. Ignored in browsers.
 * @property {number} [heartbeatInterval] Interval between pings to the broker, in milliseconds. Default: 3000.
 */
/**
 * A range of deleted offsets, from `from` (inclusive) to `to` (exclusive).
 *
 * @typedef {{ topic: string, partition: number, from: number, to: number }} Missed
 */
/**
 * @typedef {object} Events
 * @property {(message: Message) => unknown} message If the listener returns a promise, the next message is delivered
 *   after it is fulfilled.
 * @property {() => void} caughtUp All existing messages have been received.
 * @property {(gap: Missed) => void} missed Messages were deleted before this subscription consumed them.
 * @property {(error: Error) => void} error The subscription has failed. Without a listener, the error is thrown.
 * @property {() => void} connect A connection was opened, for the first time or after a `disconnect`.
 * @property {() => void} disconnect The connection was lost, and the subscription is reconnecting.
 * @property {() => void} close The subscription has ended.
 */

const OPTION_NAMES = [
  ...["topics", "group", "groupId", "from", "fromBeginning", "filter", "decode"],
  ...["autoCommit", "autoCommitInterval", "sessionTimeout", "heartbeatInterval"],
];
/** The socket is paused when this many messages are buffered. */
const MAX_BUFFERED_MESSAGES = 1000;
/** A socket that cannot pause is closed when this many messages are buffered, and reopened once they have drained. */
const MAX_BUFFERED_WITHOUT_PAUSE = 20_000;
const RECONNECT_BACKOFF_MS = 250;
const MAX_RECONNECT_BACKOFF_MS = 10_000;
/**
 * Errors that reject a commit after a rebalance or offset reset. They are not fatal, because the partition's current
 * owner resumes from the committed offset.
 */
const STALE_COMMIT_CODES = ["ALT-8004", "ALT-8005", "ALT-8006", "ALT-8010"];

/**
 * A stream of messages. Consume it with `for await (const message of subscription)` or `on("message", …)`. If the
 * connection is lost, the subscription reconnects, to another broker if possible, and resumes from its position. In a
 * group, uncommitted messages are then redelivered.
 */
export class Subscription {
  #brokers;
  #query;
  #group;
  #options;
  /** @type {Message[]} */
  #buffer = [];
  /** Wakes the iterator if it is waiting for a message. */
  #wake = () => {};
  /** For each partition, the latest handled message to commit. @type {Map<string, { ack: string, message: Message }>} */
  #pendingCommits = new Map();
  /** The assignment epoch of each message that the current connection has delivered. @type {WeakMap<Message, number>} */
  #epochs = new WeakMap();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #commitTimer;
  /** @type {import("./socket.js").Socket | undefined} */
  #socket;
  #isOpen = false;
  /** The event to resume after when reconnecting. Used only without a group. */
  #lastEventId = "";
  #closed = false;
  /** @type {Error | undefined} */
  #failure;
  /** @type {{ [Name in keyof Events]?: Set<Events[Name]> }} */
  #listeners = {};
  #isConsuming = false;

  /**
   * @param {string[] | Brokers} brokers
   * @param {SubscribeOptions} options
   */
  constructor(brokers, options) {
    rejectUnknownFields(options, OPTION_NAMES, "the subscription options");
    this.#brokers = brokers instanceof Brokers ? brokers : new Brokers(brokers, {});
    this.#group = options.group ?? options.groupId;
    this.#options = {
      autoCommit: true,
      autoCommitInterval: 1000,
      sessionTimeout: 10_000,
      heartbeatInterval: 3000,
      ...options,
    };
    const { fromBeginning } = options;
    const from = options.from ?? (fromBeginning === undefined ? undefined : fromBeginning ? "earliest" : "latest");
    const topics = [options.topics].flat();
    const patterns = topics.filter((topic) => /[*>]/.test(topic));
    if (topics.length === 0 || topics.includes(""))
      throw new TypeError("at least one topic is required, and topic names must not be empty");
    if (patterns.length > 1)
      throw new TypeError("a subscription supports only one topic pattern; create one subscription per pattern");
    this.#query = new URLSearchParams(topics.map((topic) => [patterns.includes(topic) ? "pattern" : "topic", topic]));
    if (this.#group) this.#query.set("group", this.#group);
    if (from) this.#query.set("from", from);
    if (options.filter) this.#query.set("filter", options.filter);
    if (options.decode) this.#query.set("decode", "true");
    this.#reconnectLoop().catch((error) => this.#fail(error));
  }

  /**
   * @template {keyof Events} Name
   * @param {Name} name
   * @param {Events[Name]} listener
   */
  on(name, listener) {
    /** @type {Set<Events[Name]>} */
    const listeners = this.#listeners[name] ?? new Set();
    Object.assign(this.#listeners, { [name]: listeners });
    listeners.add(listener);
    if (name === "message" && !this.#isConsuming) this.#dispatchToListeners();
    return this;
  }

  /**
   * @template {keyof Events} Name
   * @param {Name} name
   * @param {Events[Name]} listener
   */
  off(name, listener) {
    this.#listeners[name]?.delete(listener);
    return this;
  }

  /**
   * Commits this message, and all earlier messages of its partition, for the group. Only needed with
   * `autoCommit: false`.
   * @param {Message} message
   */
  commit(message) {
    if (!this.#group) throw new TypeError("commit() requires a consumer group; subscribe with the group option");
    const partition = `${message.topic}/${message.partition}`;
    this.#pendingCommits.set(partition, { ack: `${partition}@${message.offset}`, message });
    if (!this.#options.autoCommit) this.#flushCommits();
    else this.#commitTimer ??= setTimeout(() => this.#flushCommits(), this.#options.autoCommitInterval);
  }

  /** Commits the handled messages and leaves the group. */
  close() {
    if (this.#closed) return;
    this.#flushCommits();
    this.#closed = true;
    this.#buffer = [];
    this.#socket?.close();
    this.#wake();
    this.#emit("close");
  }

  /**
   * A message counts as handled when the next one is requested. Leaving the loop closes the subscription, and the
   * current message is then redelivered unless it was committed.
   * @returns {AsyncGenerator<Message, void, undefined>}
   */
  async *[Symbol.asyncIterator]() {
    try {
      yield* this.#messages();
    } finally {
      this.close();
    }
  }

  /** @returns {AsyncGenerator<Message, void, undefined>} */
  async *#messages() {
    this.#isConsuming = true;
    for (;;) {
      const message = this.#buffer.shift();
      if (message) {
        if (this.#buffer.length < MAX_BUFFERED_MESSAGES / 2) this.#socket?.resume?.();
        this.#brokers.metrics.messagesConsumed += 1;
        yield message;
        if (this.#group && this.#options.autoCommit && !this.#closed) this.commit(message);
      } else if (this.#failure) {
        throw this.#failure;
      } else if (this.#closed) {
        return;
      } else {
        await new Promise((/** @type {(value?: unknown) => void} */ wake) => {
          this.#wake = wake;
        });
      }
    }
  }

  /** Delivers messages to the `message` listeners, one at a time, until the subscription ends. */
  async #dispatchToListeners() {
    try {
      for await (const message of this.#messages()) {
        for (const listener of this.#listeners.message ?? []) await listener(message);
      }
    } catch (error) {
      const failure = error instanceof Error ? error : new Error(String(error));
      if (this.#listeners.error?.size) this.#emit("error", failure);
      // Without an `error` listener, report the failure as an uncaught exception.
      else
        queueMicrotask(() => {
          throw failure;
        });
    } finally {
      // `close` is emitted after `error`, so that its listeners already know the cause.
      this.close();
    }
  }

  /**
   * @template {Exclude<keyof Events, "message">} Name
   * @param {Name} name
   * @param {Parameters<Events[Name]>} args
   */
  #emit(name, ...args) {
    for (const listener of this.#listeners[name] ?? []) Reflect.apply(listener, undefined, args);
  }

  #flushCommits() {
    clearTimeout(this.#commitTimer);
    this.#commitTimer = undefined;
    // While disconnected, keep the commits and send them on the next connection.
    if (!this.#isOpen) return;
    // With the epoch, the broker ignores a commit that would undo a reset of the group's offsets.
    for (const { ack, message } of this.#pendingCommits.values())
      this.#socket?.send(JSON.stringify({ ack, epoch: this.#epochs.get(message) }));
    this.#pendingCommits.clear();
  }

  /** @param {string} group */
  async #commitStartOffsets(group) {
    for (let failures = 0; !this.#closed; failures += 1) {
      try {
        // Afterwards, a partition without an offset was created later, so all of its messages are new.
        if (await commitStartOffsets(this.#brokers, group, this.#query)) this.#query.set("from", "earliest");
        return;
      } catch (error) {
        if (!(error instanceof AltairError)) throw error;
        // The WebSocket reports a permanent error if it is affected too. A proxy may forward only the WebSocket.
        if (!error.retriable && error.status < 500) return;
      }
      await backOff(failures);
    }
  }

  /** Keeps a connection open until the subscription ends. */
  async #reconnectLoop() {
    if (this.#group && (this.#query.get("from") ?? "earliest") !== "earliest")
      await this.#commitStartOffsets(this.#group);
    for (let failures = 0, hasEverOpened = false; !this.#closed;) {
      const query = new URLSearchParams(this.#query);
      if (this.#lastEventId) query.set("last_event_id", this.#lastEventId);
      const cursor = this.#brokers.cursor;
      const { url: address, authorization } = this.#brokers.addressAt(cursor);
      const url = `${address}/ws/v1/consume?${query}`;
      const hasOpened = await this.#runConnection(url.replace(/^http/, "ws"), authorization);
      if (this.#closed || this.#failure) return;
      const permanentError = hasOpened ? undefined : await fetchPermanentError(url, authorization);
      hasEverOpened ||= hasOpened;
      // Once the addresses have worked, only a broker's own error is permanent. A proxy's error has no code.
      if (permanentError && (permanentError.code || !hasEverOpened)) {
        this.#fail(permanentError);
        return;
      }
      this.#brokers.failOver(cursor);
      if (hasOpened) {
        this.#brokers.metrics.disconnects += 1;
        this.#emit("disconnect");
      }
      // In a group, the broker redelivers the uncommitted messages.
      if (this.#group) this.#buffer = [];
      failures = hasOpened ? 0 : failures + 1;
      await backOff(failures);
      while (this.#buffer.length > MAX_BUFFERED_MESSAGES && !this.#closed)
        await new Promise((resolve) => setTimeout(resolve, RECONNECT_BACKOFF_MS));
    }
  }

  /**
   * Runs one connection until it closes. Resolves to true if the connection was ever open.
   * @param {string} url
   * @param {string | undefined} authorization
   * @returns {Promise<boolean>}
   */
  #runConnection(url, authorization) {
    return new Promise((resolve) => {
      let hasOpened = false;
      const onOpen = () => {
        hasOpened = true;
        this.#isOpen = true;
        this.#flushCommits();
        this.#emit("connect");
      };
      const onClose = () => {
        this.#isOpen = false;
        this.#socket = undefined;
        this.#epochs = new WeakMap();
        resolve(hasOpened);
      };
      const onMessage = (/** @type {string} */ text) => this.#handleEvent(JSON.parse(text));
      openSocket(url, { onOpen, onMessage, onClose }, { ...this.#options, authorization }).then(
        (socket) => {
          this.#socket = socket;
          if (this.#closed) socket.close();
        },
        (error) => {
          this.#fail(error);
          resolve(false);
        },
      );
    });
  }

  /** @param {{ message?: import("./message.js").MessageDocument, epoch?: number, id?: string, caught_up?: boolean, missed?: Missed, error?: import("./error.js").Problem }} event */
  #handleEvent({ message, epoch, id, caught_up: caughtUp, missed, error }) {
    if (this.#closed) return;
    if (id) this.#lastEventId = id;
    if (message) {
      const delivered = new Message(message);
      if (epoch !== undefined) this.#epochs.set(delivered, epoch);
      this.#buffer.push(delivered);
      if (this.#buffer.length >= MAX_BUFFERED_MESSAGES) this.#socket?.pause?.();
      if (this.#buffer.length >= MAX_BUFFERED_WITHOUT_PAUSE && !this.#socket?.pause) this.#socket?.close();
      this.#wake();
    } else if (caughtUp) {
      this.#emit("caughtUp");
    } else if (missed) {
      this.#emit("missed", missed);
    } else if (error && !error.retriable && !STALE_COMMIT_CODES.includes(error.code ?? "")) {
      this.#fail(new AltairError(error));
    }
  }

  /** @param {Error} error */
  #fail(error) {
    if (error instanceof AltairError && error.code === "ALT-8101") {
      const call = `work({ queue: ${JSON.stringify(this.#group)} }, handler)`;
      error.hint = `to process a queue, call ${call} instead of subscribe(); otherwise use a different group name`;
    }
    this.#failure = error;
    this.#wake();
    this.#socket?.close();
  }
}

/** @param {number} failures */
function backOff(failures) {
  const maxMs = Math.min(RECONNECT_BACKOFF_MS * 2 ** failures, MAX_RECONNECT_BACKOFF_MS);
  return new Promise((resolve) => setTimeout(resolve, maxMs * (0.5 + Math.random() / 2)));
}

/**
 * Finds out why a WebSocket handshake failed by repeating it as a plain HTTP request, whose error body can be read.
 * Returns the error if it is permanent, and undefined if reconnecting may succeed.
 * @param {string} url
 * @param {string | undefined} authorization
 */
async function fetchPermanentError(url, authorization) {
  const UPGRADE_REQUIRED = 426;
  try {
    const headers = new Headers(authorization ? { authorization } : {});
    const response = await fetch(url, { headers, redirect: "manual", signal: AbortSignal.timeout(5000) });
    const error = errorFromResponse(response, await response.text());
    return error.retriable || response.status === UPGRADE_REQUIRED || response.ok ? undefined : error;
  } catch {
    return undefined;
  }
}
