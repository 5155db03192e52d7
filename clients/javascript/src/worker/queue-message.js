import { Message } from "../message.js";

/** @typedef {import("../message.js").MessageDocument & { lease: string, attempt: number, last_attempt?: boolean }} LeasedDocument */

/** A message that is leased to a worker. It adds only getters, so it can be produced again like any message. */
export class QueueMessage extends Message {
  #attempt;
  #isLastAttempt;
  #lease;
  #queue;

  /** @param {LeasedDocument} document @param {{ signal: AbortSignal }} lease @param {string} [queue] */
  constructor(document, lease, queue = "") {
    super(document);
    this.#attempt = document.attempt;
    this.#isLastAttempt = document.last_attempt === true;
    this.#lease = lease;
    this.#queue = queue;
  }

  /** The name of the queue that delivered the message. */
  get queue() {
    return this.#queue;
  }

  /** The number of this delivery, starting at 1. */
  get attempt() {
    return this.#attempt;
  }

  /** True if one more failure exhausts the queue's `max_attempts`. Always false if that limit is 1. */
  get lastAttempt() {
    return this.#isLastAttempt;
  }

  /**
   * Aborted if the lease is lost or the time limit is exceeded, after which another worker may get the message. A stop
   * does not abort it.
   */
  get signal() {
    return this.#lease.signal;
  }
}
