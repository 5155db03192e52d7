// Parses the records of a webhook's log topic. Producers can write to that topic too, so every field is checked.

/**
 * @typedef {object} DeliveryLogEntry
 * @property {string} id the partition and offset in the log topic
 * @property {string} position the delivered record, such as `events/0@4`
 * @property {number} attempt
 * @property {string} webhook_id
 * @property {number} time_ms
 * @property {number} status the HTTP status, or 0 if there was no response
 * @property {number} duration_ms
 * @property {boolean} succeeded
 * @property {string | null} error_code
 */

const FIELD_TYPES = {
  position: "string",
  attempt: "number",
  webhook_id: "string",
  time_ms: "number",
  status: "number",
  duration_ms: "number",
  succeeded: "boolean",
};

/**
 * Returns the attempts of one subscription, newest first, and skips all other records.
 * @param {{ partition: number, offset: number, value?: string | null }[]} records
 * @param {string} subscription
 * @returns {DeliveryLogEntry[]}
 */
export function parseDeliveryLog(records, subscription) {
  const entries = records.flatMap(({ partition, offset, value }) => {
    let entry;
    try {
      entry = JSON.parse(value ?? "");
    } catch {
      return [];
    }
    const isAttempt =
      entry?.subscription === subscription &&
      Object.entries(FIELD_TYPES).every(([name, type]) => typeof entry[name] === type) &&
      typeof (entry.error_code ?? "") === "string";
    return isAttempt ? [{ ...entry, id: `${partition}@${offset}` }] : [];
  });
  return entries.sort((a, b) => b.time_ms - a.time_ms);
}
