import { AltairError } from "../error.js";
import { pathSegment } from "../serialize.js";

const INITIAL_BACKOFF_MS = 50;
const MAX_BACKOFF_MS = 1000;

/** @typedef {{ body?: any, error?: AltairError, retryAfterMs?: number }} QueueResponse */

/** Sends single attempts of a queue's REST requests. */
export class QueueEndpoint {
  #brokers;
  #path;

  /** @param {import("../broker-pool.js").Brokers} brokers @param {string} queue */
  constructor(brokers, queue) {
    this.queue = queue;
    this.#brokers = brokers;
    this.#path = `/api/v1/queues/${pathSegment("queue", queue)}`;
  }

  /**
   * Sends a POST, or a GET if there is no body. Fails over after a transient error, and never throws.
   * @param {string} path Relative to the queue.
   * @param {object | undefined} body
   * @param {import("../response-shapes.js").ResponseShape} shape
   * @param {number} timeoutMs
   * @param {boolean} isRetry
   * @param {Record<string, string>} [extraHeaders]
   * @returns {Promise<QueueResponse>}
   */
  async send(path, body, shape, timeoutMs, isRetry, extraHeaders) {
    const { cursor, metrics } = this.#brokers;
    const headers = { "content-type": "application/json", ...extraHeaders };
    const init = { method: body ? "POST" : "GET", headers, body: JSON.stringify(body), shape };
    metrics.requests += 1;
    if (isRetry) metrics.retries += 1;
    /** @type {QueueResponse} */
    const response = await this.#brokers.send(this.#path + path, init, timeoutMs, watchInSteps).catch((cause) => ({
      // For example, the application's token source has failed.
      error: new AltairError({ detail: "the request could not be sent", retriable: true }, { cause }),
    }));
    if (response.error) metrics.requestErrors += 1;
    // A broker that is stopping, or is cut off from the leader, can also refuse the leases of a request one by one.
    const error =
      response.error ?? response.body.refused?.find((/** @type {any} */ { error }) => isTransient(error))?.error;
    if (error && isTransient(error)) this.#brokers.failOver(cursor);
    return response;
  }
}

/** Only a broker's own error, which has a code, can be permanent. @param {AltairError} error */
export function isTransient({ retriable, definite, code }) {
  return retriable || !code || !definite;
}

/** @param {number} failures The number of consecutive failures, starting at 1. */
export function backoffMs(failures) {
  return Math.min(INITIAL_BACKOFF_MS * 2 ** failures, MAX_BACKOFF_MS) * (0.5 + Math.random() / 2);
}

/**
 * Counts the timeout in steps, so that a handler that blocks the event loop uses up only one step. A single timer
 * would fire before a response that has arrived is read, and the messages in that response would expire.
 * @type {import("../broker-pool.js").RequestWatchdog}
 */
function watchInSteps(timeoutMs, abort) {
  let remainingSteps = 20;
  const timer = setInterval(() => {
    remainingSteps -= 1;
    if (remainingSteps === 0) abort(timeoutMs);
  }, timeoutMs / remainingSteps);
  return () => clearInterval(timer);
}
