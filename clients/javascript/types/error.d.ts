export type Problem = {
    title?: string;
    detail?: string;
    status?: number;
    code?: string;
    reason?: string;
    hint?: string;
    retriable?: boolean;
    definite?: boolean;
};
/** A failed request, with its cause and a suggested fix. */
export declare class AltairError extends Error {
    /** The error code, such as ALT-2001. `altair-cli error` explains it. Empty if no broker responded. */
    code: string;
    /** The cause of the error. May be empty. */
    reason: string;
    /** A suggested fix. May be empty. */
    hint: string;
    /** The HTTP status, or 0 if there was no response. */
    status: number;
    /** True if the same request may succeed later or on another broker. */
    retriable: boolean;
    /** True if the request definitely had no effect. */
    definite: boolean;
    /**
     * @param {Problem} problem
     * @param {ErrorOptions} [options]
     */
    constructor(problem: Problem, options?: ErrorOptions);
}
/**
 * Converts a failed or unexpected HTTP response and its body to an `AltairError`. If the response is not a broker's own
 * error, the result has no code and the outcome of the request is unknown.
 * @param {import("./transport.js").ResponseHead} response
 * @param {string} body
 */
export declare function errorFromResponse(response: import("./transport.js").ResponseHead, body: string): AltairError;
/** Returns undefined if the text is not JSON. @param {string} text @returns {any} */
export declare function parseJson(text: string): any;
