import { Brokers } from "./broker-pool.js";
import { AltairError, refused } from "./error.js";
import { Message } from "./message.js";
import { checkNames } from "./serialize.js";
import { openSocket } from "./socket.js";

/**
 * @typedef {object} SubscribeOptions
 * @property {string | string[]} topics one may be a pattern: `orders.*` is any one part, `orders.>` one or more
 * @property {string} [group] share the topics with the other members of this group, which remembers how far it is
 * @property {string} [groupId] the same
 * @property {string} [from] where to begin: `earliest`, `latest`, `-100`, `@-15m`, `@2026-11-20T10:00Z`. A group begins there where
 *   it has committed nothing. Unless told: `latest`, and `earliest` in a group
 * @property {string} [filter] only messages that pass, such as `header.region ~ "eu-*"`; a group counts the others as handled
 * @property {boolean} [fromBeginning] true is `from: "earliest"`, false `from: "latest"`
 * @property {boolean} [autoCommit] true unless told: a message is committed once it was handled
 * @property {number} [autoCommitInterval] how long commits are gathered, in ms: 1000
 * @property {number} [sessionTimeout] silence after which a broker counts as gone, in ms: 10000. Browsers decide by themselves
 * @property {number} [heartbeatInterval] how often the broker is asked for a sign of life, in ms: 3000
 */
/** @typedef {{ topic: string, partition: number, from: number, to: number }} Missed the offsets from `from` up to `to`, which is there */
/**
 * @typedef {object} Events
 * @property {(message: Message) => unknown} message the next one comes when the promise that this returns is fulfilled
 * @property {() => void} caughtUp all that there was has been read
 * @property {(gap: Missed) => void} missed messages were removed before they were read here
 * @property {(error: Error) => void} error the subscription has ended; without a listener the error is thrown
 * @property {() => void} disconnect the connection was lost, and is opened again
 * @property {() => void} close it has ended
 */

const OPTIONS = [
  ...["topics", "group", "groupId", "from", "fromBeginning", "filter"],
  ...["autoCommit", "autoCommitInterval", "sessionTimeout", "heartbeatInterval"],
];
/** So many messages may wait to be handled. */
const WAITING_MAX = 1000;
/** The same where the socket cannot pause: then it is opened again. */
const UNPAUSED_MAX = 20_000;
const REOPEN_MS = 250;
const REOPEN_MAX_MS = 10_000;
/** Somebody else reads the partition now, and begins behind what was committed: no fault of anybody. */
const MOVED = ["ALT-8004", "ALT-8005", "ALT-8006", "ALT-8010"];

/**
 * Messages as they come: `for await (const message of subscription)`, or `on("message", …)`. It opens its connection again when it is
 * lost, at another broker if there is one, and goes on where it was. In a group, what was not committed by then comes again.
 */
export class Subscription {
  #brokers;
  #query;
  #group;
  #options;
  /** @type {Message[]} */
  #waiting = [];
  /** Wakes whoever waits for a message. */
  #wake = () => {};
  /** What to commit: for each partition its newest handled message. @type {Map<string, string>} */
  #acks = new Map();
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  #committing;
  /** @type {import("./socket.js").Socket | undefined} */
  #socket;
  #isOpen = false;
  /** Behind which event to go on, without a group. */
  #lastId = "";
  #closed = false;
  /** @type {Error | undefined} */
  #failure;
  /** @type {{ [Name in keyof Events]?: Set<Events[Name]> }} */
  #listeners = {};
  #isPumped = false;

  /**
   * @param {string[] | Brokers} brokers
   * @param {SubscribeOptions} options
   */
  constructor(brokers, options) {
    checkNames(options, OPTIONS, "a subscription");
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
    if (topics.length === 0 || topics.includes("")) throw new TypeError("no topic is named");
    if (patterns.length > 1) throw new TypeError("a subscription has one pattern; open another one for the next");
    this.#query = new URLSearchParams(topics.map((topic) => [patterns.includes(topic) ? "pattern" : "topic", topic]));
    if (this.#group) this.#query.set("group", this.#group);
    if (from) this.#query.set("from", from);
    if (options.filter) this.#query.set("filter", options.filter);
    this.#run();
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
    if (name === "message" && !this.#isPumped) this.#pump();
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
   * Remembers for the group that this message and all before it in its partition are done. Needed with `autoCommit: false` only.
   * @param {Message} message
   */
  commit({ topic, partition, offset }) {
    if (!this.#group) throw new TypeError("only a group remembers what was read: subscribe with a group");
    this.#acks.set(`${topic}/${partition}`, `${topic}/${partition}@${offset}`);
    if (!this.#options.autoCommit) this.#commitNow();
    else this.#committing ??= setTimeout(() => this.#commitNow(), this.#options.autoCommitInterval);
  }

  /** Commits what was handled, and leaves the group. */
  close() {
    if (this.#closed) return;
    this.#commitNow();
    this.#closed = true;
    this.#waiting = [];
    this.#socket?.close();
    this.#wake();
    this.#emit("close");
  }

  /**
   * A message counts as handled when the next one is asked for. Whoever leaves the loop closes the subscription; the last message then
   * comes again unless it was committed.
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
    this.#isPumped = true;
    for (;;) {
      const message = this.#waiting.shift();
      if (message) {
        if (this.#waiting.length < WAITING_MAX / 2) this.#socket?.resume?.();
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

  async #pump() {
    try {
      for await (const message of this.#messages()) {
        for (const listener of this.#listeners.message ?? []) await listener(message);
      }
    } catch (error) {
      const failure = error instanceof Error ? error : new Error(String(error));
      if (this.#listeners.error?.size) this.#emit("error", failure);
      // Nobody listens: as loud as an error that nobody catches.
      else
        queueMicrotask(() => {
          throw failure;
        });
    } finally {
      // Whoever hears of the end knows why by then.
      this.close();
    }
  }

  /**
   * @template {Exclude<keyof Events, "message">} Name
   * @param {Name} name
   * @param {Parameters<Events[Name]>} given
   */
  #emit(name, ...given) {
    for (const listener of this.#listeners[name] ?? []) Reflect.apply(listener, undefined, given);
  }

  #commitNow() {
    clearTimeout(this.#committing);
    this.#committing = undefined;
    // Without a connection they wait for the next one.
    if (!this.#isOpen) return;
    for (const ack of this.#acks.values()) this.#socket?.send(JSON.stringify({ ack }));
    this.#acks.clear();
  }

  /** Keeps a connection open until the subscription ends. */
  async #run() {
    for (let failures = 0; !this.#closed; ) {
      const query = new URLSearchParams(this.#query);
      if (this.#lastId) query.set("last_event_id", this.#lastId);
      const turn = this.#brokers.turn;
      const { url: address, authorization } = this.#brokers.at(turn);
      const url = `${address}/ws/v1/consume?${query}`;
      const hasOpened = await this.#session(url.replace(/^http/, "ws"), authorization);
      if (this.#closed || this.#failure) return;
      const refusal = hasOpened ? undefined : await reasonOf(url, authorization);
      if (refusal) {
        this.#fail(refusal);
        return;
      }
      this.#brokers.leave(turn);
      if (hasOpened) this.#emit("disconnect");
      // The group sends again what was not committed.
      if (this.#group) this.#waiting = [];
      failures = hasOpened ? 0 : failures + 1;
      const pause = Math.min(REOPEN_MS * 2 ** failures, REOPEN_MAX_MS) * (0.5 + Math.random() / 2);
      await new Promise((resolve) => setTimeout(resolve, pause));
      while (this.#waiting.length > WAITING_MAX && !this.#closed)
        await new Promise((resolve) => setTimeout(resolve, REOPEN_MS));
    }
  }

  /**
   * One connection from its beginning to its end; tells whether it opened.
   * @param {string} url
   * @param {string | undefined} authorization
   * @returns {Promise<boolean>}
   */
  #session(url, authorization) {
    return new Promise((resolve) => {
      let hasOpened = false;
      const opened = () => {
        hasOpened = true;
        this.#isOpen = true;
        this.#commitNow();
      };
      const closed = () => {
        this.#isOpen = false;
        this.#socket = undefined;
        resolve(hasOpened);
      };
      const said = (/** @type {string} */ text) => this.#hear(JSON.parse(text));
      openSocket(url, { opened, said, closed }, { ...this.#options, authorization }).then(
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

  /** @param {{ message?: import("./message.js").MessageDocument, id?: string, caught_up?: boolean, missed?: Missed, error?: import("./error.js").Problem }} said */
  #hear({ message, id, caught_up: caughtUp, missed, error }) {
    if (this.#closed) return;
    if (id) this.#lastId = id;
    if (message) {
      this.#waiting.push(new Message(message));
      if (this.#waiting.length >= WAITING_MAX) this.#socket?.pause?.();
      if (this.#waiting.length >= UNPAUSED_MAX && !this.#socket?.pause) this.#socket?.close();
      this.#wake();
    } else if (caughtUp) {
      this.#emit("caughtUp");
    } else if (missed) {
      this.#emit("missed", missed);
    } else if (error && !error.retriable && !MOVED.includes(error.code ?? "")) {
      this.#fail(new AltairError(error));
    }
  }

  /** @param {Error} error */
  #fail(error) {
    this.#failure = error;
    this.#wake();
    this.#socket?.close();
  }
}

/**
 * Why a socket does not open, if trying again would not help: asked without one, the broker says so.
 * @param {string} url
 * @param {string | undefined} authorization
 */
async function reasonOf(url, authorization) {
  const UPGRADE_REQUIRED = 426;
  try {
    const headers = new Headers(authorization ? { authorization } : {});
    const answer = await fetch(url, { headers, signal: AbortSignal.timeout(5000) });
    const error = refused(answer, await answer.text());
    return error.retriable || answer.status === UPGRADE_REQUIRED || answer.ok ? undefined : error;
  } catch {
    return undefined;
  }
}
