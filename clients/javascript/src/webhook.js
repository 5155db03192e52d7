// Verifies the signatures of webhook requests, which follow the Standard Webhooks specification.

import { fromBase64, toBase64 } from "./message.js";
import { asBytes, rejectUnknownFields, toMilliseconds } from "./serialize.js";

/**
 * @typedef {object} WebhookVerification
 * @property {string | string[]} secret The subscription's `whsec_…` secret, or several of which one must match.
 * @property {{ get(name: string): string | null } | Record<string, string | string[] | undefined>} headers
 * @property {string | import("./serialize.js").Buffers} body The body as it was received, before any parsing.
 * @property {number | string} [tolerance] The maximum difference between the request's timestamp and the local clock,
 *   in milliseconds or as text. Default: `5m`.
 */

/** A webhook request is unsigned, forged, altered or too old. Respond to it with status 401. */
export class WebhookVerificationError extends Error {
  name = "WebhookVerificationError";
}

/**
 * Resolves if a broker recently signed this request, and otherwise rejects with a `WebhookVerificationError`. Invalid
 * arguments cause a `TypeError`. Of the headers, only `webhook-id` and `webhook-timestamp` are signed.
 * @param {WebhookVerification} verification
 * @returns {Promise<void>}
 */
export async function verifyWebhook(verification) {
  rejectUnknownFields(verification, ["secret", "headers", "body", "tolerance"], "the webhook verification");
  const { secret, headers, body, tolerance = "5m" } = verification;
  const toleranceMs = toMilliseconds("tolerance", tolerance);
  const keys = [secret].flat().map(decodeSecret);
  if (keys.length === 0) throw new TypeError("at least one secret is required");
  const content = typeof body === "string" ? body : asBytes(body)?.slice();
  if (content === undefined) throw new TypeError("the body must be the raw string or bytes, not parsed JSON");

  const timestamp = requireHeader(headers, "webhook-timestamp");
  if (!/^\d+$/.test(timestamp) || Math.abs(Date.now() - Number(timestamp) * 1000) > toleranceMs)
    throw new WebhookVerificationError(`the timestamp is not within ${toleranceMs / 1000} s of this machine's time`);
  const signatures = requireHeader(headers, "webhook-signature").split(" ");
  const signed = await new Blob([`${requireHeader(headers, "webhook-id")}.${timestamp}.`, content]).arrayBuffer();
  for (const key of keys) {
    const hmacKey = await crypto.subtle.importKey("raw", key, { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
    const expected = `v1,${toBase64(new Uint8Array(await crypto.subtle.sign("HMAC", hmacKey, signed)))}`;
    if (signatures.some((signature) => equalsInConstantTime(signature, expected))) return;
  }
  throw new WebhookVerificationError("no signature matches the secret and the body");
}

/** @param {string} secret */
function decodeSecret(secret) {
  try {
    const key = fromBase64(secret.trim().replace(/^whsec_/, ""));
    if (key.length > 0) return key;
  } catch {
    // The secret is not a string, or not base64.
  }
  throw new TypeError("a webhook secret must be whsec_ followed by a key in base64");
}

/** @param {WebhookVerification["headers"]} headers @param {string} name */
function requireHeader(headers, name) {
  const value =
    typeof headers.get === "function"
      ? headers.get(name)
      : Object.entries(headers).find(([key]) => key.toLowerCase() === name)?.[1];
  if (!value) throw new WebhookVerificationError(`the request has no ${name} header`);
  return [value].flat().join(" ");
}

/**
 * `crypto.subtle.verify` would hash the body once per signature, and the sender chooses how many there are.
 * @param {string} actual
 * @param {string} expected
 */
function equalsInConstantTime(actual, expected) {
  let difference = actual.length ^ expected.length;
  for (let i = 0; i < expected.length; i += 1) difference |= actual.charCodeAt(i) ^ expected.charCodeAt(i);
  return difference === 0;
}
