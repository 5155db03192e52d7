import { AltairError } from "../error.js";
import { fromBase64 } from "../message.js";
import { toJsonStrict } from "../serialize.js";
import { CallGroup, ProduceCall } from "./produce-call.js";
import { SendQueue } from "./send-queue.js";
import { sendBatch } from "./separate-requests.js";

/** The limit on the JSON of all unfinished `produce` calls, and the least that one call counts. */
const MAX_PENDING_CHARS = 512 << 20;
const MIN_CALL_CHARS = 512;

/**
 * Preserves the call order of messages with the same key or explicit partition. Each write waits for the previous
 * write with the same ordering key, and messages that wait for the same write form a group.
 */
export class OrderedWriter {
  #brokers;
  #timeout;
  /** Only calls with the same token share requests. @type {Map<string, SendQueue>} */
  #queues = new Map();
  /** @type {import("./send-queue.js").ClusterState} */
  #cluster = { idleProducers: [], unsupportedUntil: 0 };
  #pendingChars = 0;
  /**
   * The latest unfinished write for each ordering key. `done` resolves to the time at which it succeeded, or else to the
   * time from which its timeout was measured.
   * @type {Map<string, { done: Promise<number>, keys: string[], group: CallGroup | undefined }>}
   */
  #lastWrites = new Map();

  /** @param {import("../broker-pool.js").Brokers} brokers @param {number} timeout */
  constructor(brokers, timeout) {
    this.#brokers = brokers;
    this.#timeout = timeout;
  }

  /** @param {Record<string, any>} message @param {import("./produce-call.js").CallOptions} options */
  write(message, options) {
    checkIdempotencyKey(options.idempotencyKey);
    if (this.#pendingChars >= MAX_PENDING_CHARS) return Promise.reject(bufferFullError());
    const keys = orderingKeys(options.topic, message);
    const call = new ProduceCall(message, options, this.#brokers.currentToken());
    const group = this.#joinGroup(call, keys) ?? this.#startGroup(call, keys);
    const chars = Math.max(call.chars, MIN_CALL_CHARS);
    group.reservedChars += chars;
    this.#pendingChars += chars;
    return call.result;
  }

  /**
   * Adds a call to the group before it, unless it must also wait for another write.
   * @param {ProduceCall} call
   * @param {string[]} keys
   */
  #joinGroup(call, keys) {
    const [last, other = last] = keys.flatMap((key) => this.#lastWrites.get(key) ?? []);
    if (other !== last || !last?.group?.tryAdd(call)) return undefined;
    for (const key of keys.filter((key) => !this.#lastWrites.has(key))) {
      last.keys.push(key);
      this.#lastWrites.set(key, last);
    }
    return last.group;
  }

  /** @param {ProduceCall} call @param {string[]} keys */
  #startGroup(call, keys) {
    const group = new CallGroup(call);
    const queue = this.#queues.get(call.token) ?? new SendQueue(this.#brokers, this.#timeout, this.#cluster);
    if (queue.groupCount === 0) this.#queues.set(call.token, queue);
    queue.groupCount += 1;
    /** @type {(startTime: number, resolve?: (value: void) => void) => void} */
    const start = (startTime, resolve) => {
      group.unblockedAt = startTime;
      group.onFinished = () => {
        this.#pendingChars -= group.reservedChars;
        queue.groupCount -= 1;
        if (queue.groupCount === 0) this.#queues.delete(call.token);
        resolve?.();
      };
      queue.add(group);
    };
    if (keys.length === 0) start(0);
    else void this.#enqueue(keys, (startTime) => new Promise((resolve) => start(startTime, resolve)), group);
    return group;
  }

  /**
   * @param {string} topic
   * @param {string | undefined} acks
   * @param {Record<string, any>[]} messages
   * @param {{ atomic?: boolean, idempotencyKey?: string }} [options]
   */
  writeBatch(topic, acks, messages, { atomic, idempotencyKey } = {}) {
    const json = toJsonStrict({ topic, acks, atomic, messages });
    const keys = new Set(messages.flatMap((message) => orderingKeys(topic, message)));
    checkIdempotencyKey(idempotencyKey);
    return this.#enqueue([...keys], (startTime) =>
      sendBatch(this.#brokers, json, messages.length, startTime + this.#timeout, idempotencyKey),
    );
  }

  /**
   * Runs a write that has its own request, in call order with all other writes of the same key.
   * @template Result
   * @param {string} topic
   * @param {string} keyBase64
   * @param {(startTime: number) => Promise<Result>} startWrite
   */
  writeKey(topic, keyBase64, startWrite) {
    return this.#enqueue(orderingKeys(topic, { key_base64: keyBase64 }), startWrite);
  }

  /**
   * Calls `startWrite` once all earlier writes with these ordering keys have finished.
   * @template Result
   * @param {string[]} keys
   * @param {(startTime: number) => Promise<Result>} startWrite
   * @param {CallGroup} [group]
   * @returns {Promise<Result>}
   */
  #enqueue(keys, startWrite, group) {
    let startTime = Date.now();
    const predecessors = keys.flatMap((key) => this.#lastWrites.get(key)?.done ?? []);
    // The timeout starts when the last predecessor succeeds. Time spent waiting for a predecessor that fails counts
    // against the timeout.
    const start = (/** @type {number[]} */ successTimes) => {
      startTime = successTimes.reduce((a, b) => Math.max(a, b), startTime);
      return startWrite(startTime);
    };
    const writing = predecessors.length > 0 ? Promise.all(predecessors).then(start) : start([]);
    const done = writing.then(
      () => (group && !group.hasSucceeded ? startTime : Date.now()),
      () => startTime,
    );
    const entry = { done, keys, group };
    for (const key of keys) this.#lastWrites.set(key, entry);
    done.then(() => {
      for (const key of keys) if (this.#lastWrites.get(key) === entry) this.#lastWrites.delete(key);
    });
    return writing;
  }
}

/** @param {unknown} key */
function checkIdempotencyKey(key) {
  if (key !== undefined && (typeof key !== "string" || !/^[\x21-\x7e]{1,255}$/.test(key)))
    throw new TypeError("idempotencyKey must be a string of 1 to 255 visible ASCII characters");
}

function bufferFullError() {
  return new AltairError({
    code: "ALT-7004",
    detail: "the client already holds 512 MiB of unfinished produce calls",
    hint: "wait for earlier calls before making more",
    retriable: true,
    definite: true,
  });
}

/**
 * Returns a message's ordering keys: one for its key and one for its explicit partition, if it has them. A message
 * never overtakes an earlier message that shares an ordering key. Delayed messages are not ordered.
 * @param {string} topic
 * @param {Record<string, any>} message
 */
function orderingKeys(topic, { key, key_base64: keyBase64, partition, delay, deliver_at: deliverAt }) {
  if (delay !== undefined || deliverAt !== undefined) return [];
  const keyText = keyBase64 === undefined ? key : new TextDecoder().decode(fromBase64(keyBase64));
  return [
    ...(keyText == null ? [] : [`${topic} key ${typeof keyText === "object" ? canonicalJson(keyText) : keyText}`]),
    ...(partition == null ? [] : [`${topic} partition ${partition}`]),
  ];
}

/**
 * Serializes a key that a schema encodes. The order of its fields does not affect the encoded key, so they are sorted.
 * @param {object} key
 */
function canonicalJson(key) {
  const sortFields = (/** @type {object} */ object) =>
    Object.fromEntries(Object.entries(object).sort(([a], [b]) => (a < b ? -1 : 1)));
  return JSON.stringify(key, (_, value) => (typeof value === "object" && value !== null ? sortFields(value) : value));
}
