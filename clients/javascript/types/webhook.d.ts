export type WebhookVerification = {
    /**
     * The subscription's `whsec_…` secret, or several of which one must match.
     */
    secret: string | string[];
    headers: {
        get(name: string): string | null;
    } | Record<string, string | string[] | undefined>;
    /**
     * The body as it was received, before any parsing.
     */
    body: string | import("./serialize.js").Buffers;
    /**
     * The maximum difference between the request's timestamp and the local clock,
     * in milliseconds or as text. Default: `5m`.
     */
    tolerance?: number | string;
};
/**
 * @typedef {object} WebhookVerification
 * @property {string | string[]} secret The subscription's `whsec_…` secret, or several of which one must match.
 * @property {{ get(name: string): string | null } | Record<string, string | string[] | undefined>} headers
 * @property {string | import("./serialize.js").Buffers} body The body as it was received, before any parsing.
 * @property {number | string} [tolerance] The maximum difference between the request's timestamp and the local clock,
 *   in milliseconds or as text. Default: `5m`.
 */
/** A webhook request is unsigned, forged, altered or too old. Respond to it with status 401. */
export declare class WebhookVerificationError extends Error {
    name: string;
}
/**
 * Resolves if a broker recently signed this request, and otherwise rejects with a `WebhookVerificationError`. Invalid
 * arguments cause a `TypeError`. Of the headers, only `webhook-id` and `webhook-timestamp` are signed.
 * @param {WebhookVerification} verification
 * @returns {Promise<void>}
 */
export declare function verifyWebhook(verification: WebhookVerification): Promise<void>;
