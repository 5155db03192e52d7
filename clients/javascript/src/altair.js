import { Brokers } from "./broker-pool.js";
import { AltairError } from "./error.js";
import { Writes } from "./ordered-writer.js";
import { checkNames, outgoing, toText } from "./serialize.js";
import { Subscription } from "./subscription.js";

/** @typedef {import("./serialize.js").NewMessage} NewMessage */
/** @typedef {"all" | "leader" | "none"} Acks on how many disks a message must be; all = on a majority */
/**
 * @typedef {object} Receipt
 * @property {string} topic
 * @property {number} partition null while the message waits for its time
 * @property {number | null} offset null after `acks: "none"`
 * @property {boolean} duplicate true if an earlier attempt had written it already
 * @property {string} [schedule_id] under this id it waits for its time, and can be cancelled
 */
/** @typedef {{ partition: number, offset: number | null, schedule_id?: string } | { error: AltairError }} BatchResult */
/** @typedef {{ timeout?: number } & import("./broker-pool.js").Login} Settings `timeout` is how long a request is tried, in ms: 30000 */

/** After this time a request that can be sent again is sent again: connections get lost without a sign. */
const ATTEMPT_MS = 10_000;
/** So much longer brokers wait for messages, if they are asked to. */
const WAIT_MAX_MS = 20_000;
const PAUSE_MS = 100;
const PAUSE_MAX_MS = 2000;

/** A cluster. Any of its brokers answers for all; with the addresses of several, one may be down. */
export class Altair {
  #brokers;
  #timeout;
  /** Under one idempotency key the brokers write once, however often the request comes. */
  #writes = new Writes((path, text, since) => {
    const headers = { "idempotency-key": random() };
    return this.#call({ method: "POST", path, text, headers, isRepeatable: true }, since);
  });

  /**
   * @param {string | string[]} addresses such as http://localhost:8080
   * @param {Settings} [settings]
   */
  constructor(addresses, settings = {}) {
    checkNames(settings, ["timeout", "token", "user", "password"], "a client");
    this.#brokers = new Brokers(addresses, settings);
    this.#timeout = settings.timeout ?? 30_000;
  }

  /**
   * Writes a message. Tried again until it is written, and written once whatever was lost on the way. Messages of one key are
   * written in the order of the calls, also if nobody waits for one before the next.
   * @param {NewMessage & { topic: string, acks?: Acks }} message
   * @returns {Promise<Receipt>}
   */
  async produce({ topic, acks, ...message }) {
    return this.#writes.one(topic, acks, outgoing(message));
  }

  /**
   * Writes messages together, which is much faster than one by one. Tried again until all are written or nothing helps; some may
   * fail while others are written: see `results`, in the order of `messages`.
   * @param {{ topic: string, messages: NewMessage[], acks?: Acks }} batch
   * @returns {Promise<{ topic: string, written: number, results: BatchResult[] }>}
   */
  async produceBatch({ topic, messages, acks, ...others }) {
    checkNames(others, ["topic", "messages", "acks"], "a batch");
    const answer = await this.#writes.many(topic, acks, messages.map(outgoing));
    const results = answer.results.map((/** @type {any} */ one) =>
      one.error ? { error: new AltairError(one.error) } : one,
    );
    return { ...answer, results };
  }

  /**
   * Reads topics as messages come, alone or as a member of a group.
   * @param {import("./subscription.js").SubscribeOptions} options
   */
  subscribe(options) {
    return new Subscription(this.#brokers, options);
  }

  /**
   * Any other call of the broker's REST interface: `request("POST", "/topics", { name: "orders" })`.
   * @param {string} method
   * @param {string} path below /api/v1
   * @param {unknown} [body]
   * @returns {Promise<any>}
   */
  async request(method, path, body) {
    const text = body === undefined ? undefined : toText(body);
    return this.#call({ method, path, text, headers: {}, isRepeatable: method === "GET" }, Date.now());
  }

  /**
   * @param {{ method: string, path: string, text: string | undefined, headers: Record<string, string>, isRepeatable: boolean }} call
   * @param {number} since when its time began
   */
  async #call({ method, path, text, headers, isRepeatable }, since) {
    const until = since + this.#timeout;
    const json = { headers: { "content-type": "application/json", ...headers }, body: text };
    const what = { method, ...(text === undefined ? { headers } : json) };
    const attemptMs = ATTEMPT_MS + (/[?&]wait=/.test(path) ? WAIT_MAX_MS : 0);
    if (!isRepeatable) await this.#brokers.find();
    for (let attempt = 1; ; attempt += 1) {
      const left = until - Date.now();
      if (left <= 0 && attempt === 1 && this.#timeout > 0) throw unsent();
      // What cannot be sent again gets all the time there is.
      const within = isRepeatable ? Math.min(left, attemptMs) : left;
      const { answer, error, after, isLeft } = await this.#brokers.ask(`/api/v1${path}`, what, within);
      // Before there is a pause, all are asked.
      const isNext = isLeft && attempt % this.#brokers.count !== 0;
      const pause = isNext
        ? 0
        : (after ?? Math.min(PAUSE_MS * 2 ** (attempt - 1), PAUSE_MAX_MS) * (0.5 + Math.random() / 2));
      const isOver = Date.now() + pause >= until;
      if (error === undefined) {
        // The broker knows what of a batch it has written, and writes the rest.
        const isPart = isRepeatable && answer?.results?.some((/** @type {any} */ one) => one.error?.retriable);
        if (!isPart || isOver) return answer;
      } else if (!error.retriable || !(isRepeatable || error.definite) || isOver) throw error;
      await new Promise((resolve) => setTimeout(resolve, pause));
    }
  }
}

function unsent() {
  const reason = "what had to come before it, such as messages of the same key, took all the time";
  return new AltairError({
    detail: "not sent in time",
    reason,
    retriable: true,
    definite: true,
    hint: "see why that failed",
  });
}

/** Random letters; `crypto.randomUUID` is missing on pages without https. */
function random() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
