import { AltairError } from "./error.js";
import { fromBase64 } from "./message.js";
import { toText } from "./serialize.js";

/** Letters of the messages that go together: what is written of them is less, and fits into one batch of any topic. */
const TOGETHER_MAX = 256 << 10;
const MESSAGES_MAX = 1000;

/** @typedef {(path: string, text: string, since: number) => Promise<any>} Send `since` is when the time for it began */
/**
 * Messages that go together. As long as those before them are on their way, others may join.
 *
 * @typedef {object} Group
 * @property {string | undefined} acks
 * @property {string[]} texts
 * @property {number} letters
 * @property {boolean} isOpen
 * @property {Promise<any[]>} outcomes a receipt or an error for each
 */

/**
 * Keeps the messages of one key in the order in which they were given: each follows the last one, and those that wait for the same one
 * go together.
 */
export class Writes {
  #send;
  /** The last write of each key that is on its way; `done` tells when it succeeded, or 0. @type {Map<string, { done: Promise<number>, group?: Group }>} */
  #lanes = new Map();

  /** @param {Send} send */
  constructor(send) {
    this.#send = send;
  }

  /**
   * @param {string} topic
   * @param {string | undefined} acks
   * @param {Record<string, any>} message
   */
  async one(topic, acks, message) {
    const text = toText(message);
    const lanes = lanesOf(topic, message);
    let group = lanes.length === 1 ? this.#lanes.get(String(lanes[0]))?.group : undefined;
    const fits =
      group?.isOpen &&
      group.acks === acks &&
      group.letters + text.length <= TOGETHER_MAX &&
      group.texts.length < MESSAGES_MAX;
    if (!group || !fits) {
      /** @type {Group} */
      const next = { acks, texts: [], letters: 0, isOpen: true, outcomes: Promise.resolve([]) };
      next.outcomes = this.#follow(lanes, (since) => this.#begin(topic, next, since), next);
      group = next;
    }
    const at = group.texts.push(text) - 1;
    group.letters += text.length;
    const outcome = (await group.outcomes)[at];
    if (outcome instanceof Error) throw outcome;
    return outcome;
  }

  /**
   * @param {string} topic
   * @param {string | undefined} acks
   * @param {Record<string, any>[]} messages
   */
  many(topic, acks, messages) {
    const text = toText({ topic, acks, messages });
    const lanes = new Set(messages.flatMap((message) => lanesOf(topic, message)));
    return this.#follow([...lanes], (since) => this.#send("/messages/batch", text, since));
  }

  /**
   * Begins once the last writes of these lanes have ended.
   * @template Answer
   * @param {string[]} lanes
   * @param {(since: number) => Promise<Answer>} begin
   * @param {Group} [group]
   * @returns {Promise<Answer>}
   */
  #follow(lanes, begin, group) {
    const called = Date.now();
    const before = Promise.all(lanes.map((lane) => this.#lanes.get(lane)?.done ?? 0));
    // Whoever waits for others that are written has all its time afterwards; if those had no success, it has waited like them.
    const writing = before.then((succeeded) => begin(succeeded.reduce((a, b) => Math.max(a, b), called)));
    const isLost = (/** @type {any} */ answer) => Array.isArray(answer) && answer.every((one) => one instanceof Error);
    const done = writing.then(
      (answer) => (isLost(answer) ? 0 : Date.now()),
      () => 0,
    );
    const last = { done, ...(group && { group }) };
    for (const lane of lanes) this.#lanes.set(lane, last);
    done.then(() => {
      for (const lane of lanes) if (this.#lanes.get(lane) === last) this.#lanes.delete(lane);
    });
    return writing;
  }

  /**
   * @param {string} topic
   * @param {Group} group
   * @param {number} since
   * @returns {Promise<any[]>}
   */
  async #begin(topic, group, since) {
    group.isOpen = false;
    const { acks, texts } = group;
    const head = toText({ topic, acks }).slice(0, -1);
    const alone = (/** @type {string} */ text) =>
      this.#send("/messages", `${head},${text.slice(1)}`, since).catch((error) => error);
    if (texts.length === 1) return [await alone(String(texts[0]))];
    const outcomes = await this.#send("/messages/batch", `${head},"messages":[${texts.join(",")}]}`, since).then(
      ({ results }) =>
        results.map((/** @type {any} */ one) => (one.error ? new AltairError(one.error) : { topic, ...one })),
      (error) => texts.map(() => error),
    );
    for (const [at, text] of texts.entries()) if (isOfOthers(outcomes[at])) outcomes[at] = await alone(text);
    return outcomes;
  }
}

/** True if a message may have been refused for what is wrong with another one, or because they are too large together. */
function isOfOthers(/** @type {any} */ outcome) {
  return outcome instanceof AltairError && outcome.definite && [400, 413].includes(outcome.status);
}

/**
 * What a message must not overtake: those of its key, and those for the partition that it names. One that waits for its time keeps no
 * order.
 * @param {string} topic
 * @param {Record<string, any>} message
 */
function lanesOf(topic, { key, key_base64: bytes, partition, delay, deliver_at: time }) {
  if (delay !== undefined || time !== undefined) return [];
  const ofKey = bytes === undefined ? key : new TextDecoder().decode(fromBase64(bytes));
  return [
    ...(ofKey == null ? [] : [`${topic} key ${ofKey}`]),
    ...(partition == null ? [] : [`${topic} partition ${partition}`]),
  ];
}
