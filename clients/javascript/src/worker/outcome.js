// The outcome of a handler call, and the errors with which a handler chooses it.

import { toMilliseconds } from "../serialize.js";

const MAX_REASON_CHARS = 1000;
const MAX_FRAMES = 5;
/** Too long for a retry, but still a valid duration. An invalid one would fail the whole settle request. */
const MAX_SENT_DELAY_MS = 365 * 86_400_000;

/**
 * The list of a settle request that a lease goes into, and the field that accompanies that list.
 *
 * @typedef {{ list: "done" | "release" | "failed" | "rejected", afterMs?: number, reason?: string }} Outcome
 */

/** Thrown by a handler to have its message redelivered after a delay. This does not count towards `max_attempts`. */
export class Retry extends Error {
  /** @param {number | string} delay Milliseconds, or a duration such as `30s`. */
  constructor(delay) {
    const delayMs = toMilliseconds("the retry delay", delay);
    super(`retry after ${delayMs} ms`);
    this.name = "Retry";
    /** @readonly */
    this.delayMs = delayMs;
  }
}

/** Thrown by a handler to dead-letter its message without further attempts. The error's message is the reason. */
export class Reject extends Error {
  name = "Reject";
}

/**
 * Calls a handler and classifies its result. Never rejects.
 * @template Message
 * @param {(message: Message) => unknown} handler
 * @param {Message} message
 * @returns {Promise<{ outcome: Outcome, error?: unknown }>}
 */
export async function callHandler(handler, message) {
  try {
    await handler(message);
    return { outcome: { list: "done" } };
  } catch (error) {
    return { outcome: outcomeFromThrown(error), error };
  }
}

/**
 * @param {unknown} thrown
 * @returns {Outcome}
 */
export function outcomeFromThrown(thrown) {
  if (thrown instanceof Retry) return { list: "release", afterMs: Math.min(thrown.delayMs, MAX_SENT_DELAY_MS) };
  return { list: thrown instanceof Reject ? "rejected" : "failed", reason: formatReason(describe(thrown)) };
}

/**
 * Appends the innermost frames of a failure to its reason, which is shortened if they would not fit.
 * @param {Outcome} outcome
 * @param {unknown} thrown
 * @returns {Outcome}
 */
export function addLocation(outcome, thrown) {
  if (outcome.list !== "failed") return outcome;
  const location = describeFrames(thrown).slice(0, MAX_REASON_CHARS / 2);
  return { ...outcome, reason: formatReason(outcome.reason?.slice(0, MAX_REASON_CHARS - location.length) + location) };
}

/** Omits directories, and the frames of the runtime and of the worker. @param {any} thrown */
function describeFrames(thrown) {
  try {
    const [stack = ""] = String(thrown?.stack).split(
      /\n +at (?:async )?(?:QueueWorker\.#handler|#handler|callHandler) /,
    );
    return (stack.match(/(?<=^ {4}at ).*:\d+\)?$/gm) ?? [])
      .filter((frame) => !/(^|[( ])node:/.test(frame))
      .slice(0, MAX_FRAMES)
      .map((frame) => `\n  at ${frame.replace(/^([^(/\\]*\()?.*[/\\]/, "$1")}`)
      .join("");
  } catch {
    return "";
  }
}

/** @param {string} text */
function formatReason(text) {
  // A lone surrogate would make the broker reject the whole request, including the outcomes of other messages.
  return text.slice(0, MAX_REASON_CHARS).replace(/\p{Surrogate}/gu, "\ufffd");
}

/** @param {any} thrown */
function describe(thrown) {
  try {
    return String(thrown?.message || thrown);
  } catch {
    return "the handler threw a value that cannot be converted to a string";
  }
}
