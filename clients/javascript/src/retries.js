// Repeats a request until it succeeds, fails permanently or times out.

import { watchTimeout } from "./broker-pool.js";
import { AltairError } from "./error.js";
import { errorAfterUnknownAttempt } from "./key-requests.js";

/** @import { BrokerRequest, Brokers } from "./broker-pool.js" */
/** @import { ResponseShape } from "./response-shapes.js" */
/**
 * @typedef {object} RestRequest
 * @property {string} method
 * @property {string} path
 * @property {string | Uint8Array<ArrayBuffer> | undefined} [body]
 * @property {Record<string, string>} headers
 * @property {ResponseShape} [shape]
 * @property {boolean} isIdempotent
 * @property {boolean} [isKeyWrite]
 * @property {() => string} [nextBody] Replaces `body` if the attempts differ.
 * @property {BrokerRequest["onLine"]} [onLine]
 * @property {(error: AltairError) => void} [onFailedAttempt]
 */

/** Timeout for one attempt of an idempotent request. It is needed because a connection can fail silently. */
const ATTEMPT_TIMEOUT_MS = 10_000;
/** The longest that a broker holds a long-poll request. Added to the attempt timeout of such requests. */
const MAX_LONG_POLL_MS = 20_000;
const INITIAL_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 2000;
/** A retry starts only if at least this much of the timeout remains. */
export const MIN_RETRY_ATTEMPT_MS = 25;

/**
 * @param {Brokers} brokers
 * @param {RestRequest} request
 * @param {number} deadline
 */
export async function sendWithRetries(brokers, request, deadline) {
  const { method, path, body: requestBody, headers, shape, isIdempotent, isKeyWrite, nextBody, onLine } = request;
  const content = { headers: { "content-type": "application/json", ...headers }, body: requestBody };
  /** @type {BrokerRequest} */
  const init = { method, shape, onLine, ...(requestBody === undefined && !nextBody ? { headers } : content) };
  const { metrics } = brokers;
  const firstAttemptTime = Date.now();
  let hasUnknownAttempt = false;
  const maxAttemptMs = ATTEMPT_TIMEOUT_MS + (/[?&]wait=/.test(path) ? MAX_LONG_POLL_MS : 0);
  if (!isIdempotent) await brokers.selectLiveBroker();
  // Without a retry or another broker, aborting early would only turn a slow response into an unknown outcome.
  const watch = !isIdempotent && brokers.count === 1 ? watchTimeout : undefined;
  for (let attempt = 1; ; attempt += 1) {
    const remainingMs = deadline - Date.now();
    if (remainingMs <= 0 && attempt === 1) throw timedOutBeforeSendError();
    // A non-idempotent request cannot be retried after a timeout, so its attempt gets all the remaining time.
    const timeoutMs = isIdempotent ? Math.min(remainingMs, maxAttemptMs) : remainingMs;
    // The broker uses the age to tell whether it may have forgotten the idempotency key.
    if (hasUnknownAttempt) init.headers["altair-retry-age-ms"] = String(Math.max(1, Date.now() - firstAttemptTime));
    if (nextBody) init.body = nextBody();
    metrics.requests += 1;
    if (attempt > 1) metrics.retries += 1;
    const response = await brokers.send(`/api/v1${path}`, init, timeoutMs, watch);
    const { body, error, retryAfterMs, failedOver } = response;
    if (error) {
      metrics.requestErrors += 1;
      request.onFailedAttempt?.(error);
    }
    // Try every broker once before backing off.
    const retryImmediately = failedOver && attempt % brokers.count !== 0;
    const backoffMs = retryImmediately
      ? 0
      : (retryAfterMs ?? Math.min(INITIAL_BACKOFF_MS * 2 ** (attempt - 1), MAX_BACKOFF_MS) * (0.5 + Math.random() / 2));
    // A response that no broker sent says nothing about the other addresses.
    const hasUntriedAddress = !error?.code && attempt < brokers.count;
    // When a partially written batch is retried, the broker writes only the messages that are still missing.
    const canRetry = error
      ? (error.retriable || hasUntriedAddress) && (isIdempotent || error.definite)
      : isIdempotent && body?.results?.some((/** @type {any} */ result) => result.error?.retriable);
    if (!canRetry || !(await backOff(backoffMs, deadline))) {
      if (error === undefined) return body;
      throw hasUnknownAttempt ? errorAfterUnknownAttempt(error, headers) : error;
    }
    if (error && isKeyWrite && mayHaveBeenApplied(error)) hasUnknownAttempt = true;
  }
}

/**
 * Waits before a retry. Returns false if too little time remains for another attempt, whose timeout would then
 * hide the error of the previous one.
 * @param {number} backoffMs
 * @param {number} deadline
 */
async function backOff(backoffMs, deadline) {
  const latestStart = deadline - MIN_RETRY_ATTEMPT_MS;
  if (Date.now() + backoffMs >= latestStart) return false;
  await new Promise((resolve) => setTimeout(resolve, backoffMs));
  // The timer fires late if the event loop is busy.
  return Date.now() < latestStart;
}

/** Only Node reports that a connection was refused, in which case the request was never sent. */
export function mayHaveBeenApplied(/** @type {any} */ error) {
  return !error.definite && error.cause?.cause?.code !== "ECONNREFUSED";
}

export function timedOutBeforeSendError() {
  const reason = "the timeout expired while waiting for earlier requests, such as messages with the same key";
  return new AltairError({
    detail: "the request timed out before it was sent",
    reason,
    retriable: true,
    definite: true,
    hint: "check why the earlier requests failed",
  });
}

/** The prefix tells the broker that the key must not evict those of applications. */
export function newIdempotencyKey() {
  return `altair-sdk:${randomId()}`;
}

/** Returns a random hex string. `crypto.randomUUID` is not available on pages that are served without HTTPS. */
export function randomId() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
