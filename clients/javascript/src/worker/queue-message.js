import { Message } from "../message.js";

/** @typedef {import("../message.js").MessageDocument & { lease: string, attempt: number }} LeasedDocument */

/** A message that is leased to a worker. It adds only getters, so it can be produced again like any message. */
export class QueueMessage extends Message {
  #attempt;
  #lease;

  /** @param {LeasedDocument} document @param {{ signal: AbortSignal }} lease */
  constructor(document, lease) {
    super(document);
    this.#attempt = document.attempt;
    this.#lease = lease;
  }

  /** The number of this delivery, starting at 1. */
  get attempt() {
    return this.#attempt;
  }

  /** Aborted if the lease is lost, after which another worker may get the message. A stop does not abort it. */
  get signal() {
    return this.#lease.signal;
  }
}
