import { AltairError } from "./error.js";
import { fromBase64 } from "./message.js";
import { isBatchReceipt, isReceipt } from "./response-shapes.js";
import { toJsonStrict } from "./serialize.js";

/**
 * Maximum JSON length of the messages that are batched automatically. The stored records are smaller than their JSON,
 * so they fit into one record batch of any topic.
 */
const MAX_BATCH_CHARS = 256 << 10;
const MAX_BATCH_MESSAGES = 1000;

/** @import { ResponseShape } from "./response-shapes.js" */
/**
 * Sends a JSON request body, with retries. The timeout is measured from `startTime`.
 *
 * @typedef {(path: string, text: string, shape: ResponseShape, startTime: number, idempotencyKey?: string) => Promise<any>} SendRequest
 */
/**
 * Messages that will be sent in one request. More can be added while the preceding write is in flight.
 *
 * @typedef {object} PendingBatch
 * @property {string | undefined} acks
 * @property {string[]} jsonMessages
 * @property {number} chars Total length of `jsonMessages`.
 * @property {boolean} isOpen False once the batch has been sent.
 * @property {Promise<any[]>} outcomes A receipt or an error for each message.
 */

/**
 * Preserves the call order of messages with the same key or explicit partition. Each write waits for the previous
 * write with the same ordering key, and messages that wait for the same write are batched into one request.
 */
export class OrderedWriter {
  #send;
  /**
   * The latest unfinished write for each ordering key. `done` resolves to the time at which it succeeded, or to 0 if it
   * failed.
   * @type {Map<string, { done: Promise<number>, batch?: PendingBatch }>}
   */
  #lastWrites = new Map();

  /** @param {SendRequest} send */
  constructor(send) {
    this.#send = send;
  }

  /**
   * @param {string} topic
   * @param {string | undefined} acks
   * @param {Record<string, any>} message
   * @param {string} [idempotencyKey] It identifies a whole request, so the message is not batched with others.
   */
  async write(topic, acks, message, idempotencyKey) {
    const json = toJsonStrict(idempotencyKey === undefined ? message : { topic, acks, ...message });
    const keys = orderingKeys(topic, message);
    if (idempotencyKey !== undefined)
      return this.#enqueue(keys, (startTime) => this.#send("/messages", json, isReceipt, startTime, idempotencyKey));
    let batch = keys.length === 1 ? this.#lastWrites.get(String(keys[0]))?.batch : undefined;
    const canAppend =
      batch?.isOpen &&
      batch.acks === acks &&
      batch.chars + json.length <= MAX_BATCH_CHARS &&
      batch.jsonMessages.length < MAX_BATCH_MESSAGES;
    if (!batch || !canAppend) {
      /** @type {PendingBatch} */
      const newBatch = { acks, jsonMessages: [], chars: 0, isOpen: true, outcomes: Promise.resolve([]) };
      newBatch.outcomes = this.#enqueue(keys, (startTime) => this.#flush(topic, newBatch, startTime), newBatch);
      batch = newBatch;
    }
    const index = batch.jsonMessages.push(json) - 1;
    batch.chars += json.length;
    const outcome = (await batch.outcomes)[index];
    if (outcome instanceof Error) throw outcome;
    return outcome;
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
    const shape = isBatchReceipt(messages.length);
    return this.#enqueue([...keys], (startTime) =>
      this.#send("/messages/batch", json, shape, startTime, idempotencyKey),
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
   * @param {PendingBatch} [batch]
   * @returns {Promise<Result>}
   */
  #enqueue(keys, startWrite, batch) {
    const enqueuedAt = Date.now();
    const predecessors = Promise.all(keys.map((key) => this.#lastWrites.get(key)?.done ?? 0));
    // The timeout starts when the last predecessor succeeds. Time spent waiting for a predecessor that fails counts
    // against the timeout.
    const writing = predecessors.then((successTimes) =>
      startWrite(successTimes.reduce((a, b) => Math.max(a, b), enqueuedAt)),
    );
    const allFailed = (/** @type {any} */ result) =>
      Array.isArray(result) && result.every((outcome) => outcome instanceof Error);
    const done = writing.then(
      (result) => (allFailed(result) ? 0 : Date.now()),
      () => 0,
    );
    const entry = { done, ...(batch && { batch }) };
    for (const key of keys) this.#lastWrites.set(key, entry);
    done.then(() => {
      for (const key of keys) if (this.#lastWrites.get(key) === entry) this.#lastWrites.delete(key);
    });
    return writing;
  }

  /**
   * Sends a pending batch, and returns a receipt or an error for each message.
   * @param {string} topic
   * @param {PendingBatch} batch
   * @param {number} startTime
   * @returns {Promise<any[]>}
   */
  async #flush(topic, batch, startTime) {
    batch.isOpen = false;
    const { acks, jsonMessages } = batch;
    const bodyPrefix = toJsonStrict({ topic, acks }).slice(0, -1);
    const sendSingle = (/** @type {string} */ json) =>
      this.#send("/messages", `${bodyPrefix},${json.slice(1)}`, isReceipt, startTime).catch((error) => error);
    if (jsonMessages.length === 1) return [await sendSingle(String(jsonMessages[0]))];
    const outcomes = await this.#send(
      "/messages/batch",
      `${bodyPrefix},"messages":[${jsonMessages.join(",")}]}`,
      isBatchReceipt(jsonMessages.length),
      startTime,
    ).then(
      ({ results }) =>
        results.map((/** @type {any} */ result) =>
          result.error ? new AltairError(result.error) : { topic, ...result },
        ),
      (error) => jsonMessages.map(() => error),
    );
    for (const [index, json] of jsonMessages.entries())
      if (shouldRetryIndividually(outcomes[index])) outcomes[index] = await sendSingle(json);
    return outcomes;
  }
}

/**
 * True if a message may have been rejected only because another message in its batch is invalid, or because the batch
 * is too large.
 */
function shouldRetryIndividually(/** @type {any} */ outcome) {
  return outcome instanceof AltairError && outcome.definite && [400, 413].includes(outcome.status);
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
