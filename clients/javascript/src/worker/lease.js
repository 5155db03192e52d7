import { AltairError } from "../error.js";

/** The lease of one delivery. All times are those of `performance.now()`. */
export class Lease {
  /** Created on first use, because most handlers never read the signal. @type {AbortController | undefined} */
  #controller;
  #durationMs;
  #expiresAt = 0;
  #renewsAt = 0;
  #isLost = false;
  /** Called once, when the lease is lost. */
  onLost = () => {};

  /** @param {string} token @param {number} durationMs @param {number} startTime */
  constructor(token, durationMs, startTime) {
    this.token = token;
    this.#durationMs = durationMs;
    this.restart(startTime);
  }

  get signal() {
    this.#controller ??= new AbortController();
    if (this.checkLost()) this.#abortAsLost();
    return this.#controller.signal;
  }

  /** @param {number} startTime */
  restart(startTime) {
    this.#expiresAt = startTime + this.#durationMs;
    this.#renewsAt = startTime + this.#durationMs / 3;
  }

  /**
   * Continues with the lease of a redelivery. Returns false if the handler may have given up early, because its result
   * must then not settle the new lease.
   * @param {string} token @param {number} startTime
   */
  tryAdopt(token, startTime) {
    if (this.signal.aborted) return false;
    this.token = token;
    this.restart(startTime);
    return true;
  }

  /** Returns true once per third of the duration. @param {number} now */
  takeRenewal(now) {
    if (now < this.#renewsAt) return false;
    this.#renewsAt = now + this.#durationMs / 3;
    return true;
  }

  /** Marks an expired lease as lost, and returns true if the lease is lost for any reason. */
  checkLost(now = performance.now()) {
    if (now >= this.#expiresAt) this.markLost();
    return this.#isLost;
  }

  markLost() {
    if (this.#isLost) return;
    this.#isLost = true;
    this.onLost();
    this.#abortAsLost();
  }

  /** A settled lease cannot expire. */
  markSettled() {
    this.#expiresAt = Number.POSITIVE_INFINITY;
  }

  /** Aborts the signal, although the lease is still held. @param {Error} reason */
  abort(reason) {
    this.#controller ??= new AbortController();
    this.#controller.abort(reason);
  }

  #abortAsLost() {
    const detail = "the lease was lost, so another worker may be processing this message";
    this.#controller?.abort(new AltairError({ code: "ALT-8102", detail }));
  }
}
