import { isProblem } from "./response-shapes.js";

/**
 * The body of a broker's error response.
 *
 * @typedef {object} Problem
 * @property {string} [title]
 * @property {string} [detail]
 * @property {number} [status]
 * @property {string} [code]
 * @property {string} [reason]
 * @property {string} [hint]
 * @property {boolean} [retriable]
 * @property {boolean} [definite]
 */

const MAX_QUOTED_CHARS = 200;

/** A failed request, with its cause and a suggested fix. */
export class AltairError extends Error {
  /**
   * @param {Problem} problem
   * @param {ErrorOptions} [options]
   */
  constructor(problem, options) {
    super(problem.detail || problem.title || "the request failed", options);
    this.name = "AltairError";
    /** The error code, such as ALT-2001. `altair-cli error` explains it. Empty if no broker responded. */
    this.code = problem.code ?? "";
    /** The cause of the error. May be empty. */
    this.reason = problem.reason ?? "";
    /** A suggested fix. May be empty. */
    this.hint = problem.hint ?? "";
    /** The HTTP status, or 0 if there was no response. */
    this.status = problem.status ?? 0;
    /** True if the same request may succeed later or on another broker. */
    this.retriable = problem.retriable ?? false;
    /** True if the request definitely had no effect. */
    this.definite = problem.definite ?? false;
  }
}

/**
 * Converts a failed or unexpected HTTP response and its body to an `AltairError`. If the response is not a broker's own
 * error, the result has no code and the outcome of the request is unknown.
 * @param {import("./transport.js").ResponseHead} response
 * @param {string} body
 */
export function errorFromResponse(response, body) {
  const { url, status, statusText, ok } = response;
  const problem = parseJson(body);
  if (isProblem(problem)) return new AltairError({ ...problem, status });
  // A browser hides the status of a redirect.
  const isRedirect = response.type === "opaqueredirect" || (status >= 300 && status < 400);
  return new AltairError({
    detail: `${url} responded with ${status} ${statusText}${ok ? ", but not as a broker would" : ""}`,
    reason: isRedirect ? "the SDK does not follow redirects" : body.trim().slice(0, MAX_QUOTED_CHARS),
    hint: "check that the address leads to a broker's HTTP port, and check any proxy in between",
    status,
    retriable: status >= 500 || status === 408 || status === 429,
  });
}

/** Returns undefined if the text is not JSON. @param {string} text @returns {any} */
export function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
