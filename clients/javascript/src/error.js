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
 * Converts a failed HTTP response and its body to an `AltairError`.
 * @param {Response} response
 * @param {string} body
 */
export function errorFromResponse(response, body) {
  try {
    return new AltairError({ ...JSON.parse(body), status: response.status });
  } catch {
    // The body is not JSON, so the response came from a proxy or from a server that is not a broker.
    const detail = `${response.url} responded with ${response.status} ${response.statusText}`;
    return new AltairError({ detail, status: response.status, retriable: response.status >= 500 });
  }
}
