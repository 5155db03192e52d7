// Writes through the operations that every broker version has.

import { AltairError } from "../error.js";
import { isBatchReceipt, isReceipt } from "../response-shapes.js";
import { newIdempotencyKey, sendWithRetries } from "../retries.js";
import { mergeJson } from "./produce-call.js";

/** @import { Brokers } from "../broker-pool.js" */
/** @import { CallGroup, ProduceCall } from "./produce-call.js" */

/**
 * @param {Brokers} brokers
 * @param {string} body
 * @param {number} count The number of messages in the body.
 * @param {number} deadline
 */
export function sendBatch(brokers, body, count, deadline, idempotencyKey = newIdempotencyKey()) {
  const [headers, shape] = [{ "idempotency-key": idempotencyKey }, isBatchReceipt(count)];
  return sendWithRetries(
    brokers,
    { method: "POST", path: "/messages/batch", body, headers, shape, isIdempotent: true },
    deadline,
  );
}

/**
 * Settles the calls of a group without sharing a request with other groups. Never rejects.
 * @param {Brokers} brokers
 * @param {CallGroup} group
 */
export async function sendSeparately(brokers, group) {
  const { topic = null, acks } = group.first.options;
  const target = JSON.stringify({ topic, acks });
  const outcomes = group.calls.length > 1 ? await sendTogether(brokers, target, group.calls) : [];
  for (const [index, call] of group.calls.entries()) {
    try {
      if (call.isSettled) continue;
      const outcome = mustSendAlone(outcomes[index]) ? await sendAlone(brokers, target, call) : outcomes[index];
      if ("error" in outcome) throw outcome.error;
      call.resolve({ topic, ...outcome });
      group.hasSucceeded = true;
    } catch (error) {
      call.reject(error);
    }
  }
  group.onFinished?.();
}

/** @param {Brokers} brokers @param {string} target @param {ProduceCall[]} calls @returns {Promise<any[]>} */
function sendTogether(brokers, target, calls) {
  const body = mergeJson(target, `{"messages":[${calls.map((call) => call.messageJson).join(",")}]}`);
  return sendBatch(brokers, body, calls.length, Math.min(...calls.map((call) => call.deadline))).then(
    ({ results }) =>
      results.map((/** @type {any} */ result) => (result.error ? { error: new AltairError(result.error) } : result)),
    (error) => calls.map(() => ({ error })),
  );
}

/** @param {Brokers} brokers @param {string} target @param {ProduceCall} call */
function sendAlone(brokers, target, { options, trace, messageJson, deadline }) {
  const headers = { "idempotency-key": options.idempotencyKey ?? newIdempotencyKey(), ...trace };
  const body = mergeJson(target, messageJson);
  return sendWithRetries(
    brokers,
    { method: "POST", path: "/messages", body, headers, shape: isReceipt, isIdempotent: true },
    deadline,
  );
}

/** True if a message is unsent, or may have been rejected only because its batch is invalid or too large. */
function mustSendAlone(/** @type {any} */ outcome) {
  return !outcome || (outcome.error?.definite && [400, 413].includes(outcome.error.status));
}
