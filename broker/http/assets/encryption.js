// The section of the Brokers page that shows the state of encryption at rest.

import { apiGet } from "./api.js";
import { commandBlock, dataTable, statusBadge, toSentence } from "./components.js";
import { h } from "./dom.js";
import { formatBytes, formatDateTime, UNKNOWN } from "./format.js";
import { withClusterAccess } from "./permissions.js";
import { cliCommand } from "./shell-commands.js";

/**
 * @typedef {object} BrokerEncryption
 * @property {number} id
 * @property {boolean | null} encrypted null if there is an error
 * @property {string | null} root_key
 * @property {number | null} rotated_ms
 * @property {number | null} old_key_bytes
 * @property {string | null} key_source_warning
 * @property {{ detail: string } | null} error
 */

/** Long, because each request makes every broker check its key source, which can be a key management service. */
const POLL_INTERVAL_MS = 60_000;

/** @param {import("./page.js").Page} page */
export function encryptionSection(page) {
  const container = h("div", { class: "stack" });
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    load: (signal) => withClusterAccess(() => apiGet(["encryption"], {}, signal)),
    render: (status) =>
      status
        ? [encryptionTable(status.brokers), commandBlock(cliCommand("encryption status"))]
        : h("p", { class: "muted" }, "You need the describe permission on the cluster to see the state of encryption."),
  });
  return h("section", null, h("h2", null, "Encryption at rest"), container);
}

/** @param {BrokerEncryption[]} brokers */
function encryptionTable(brokers) {
  const isInUse = brokers.some(({ encrypted }) => encrypted);
  return dataTable(
    "Encryption by broker",
    [
      { title: "Broker" },
      { title: "State", className: "wrap" },
      { title: "Root key ID" },
      { title: "Rotated", className: "desktop-only" },
      { title: "Data with old keys", className: "numeric desktop-only" },
    ],
    brokers.map((broker) => ({
      key: String(broker.id),
      cells: [
        broker.id,
        encryptionState(broker, isInUse),
        broker.root_key ? h("code", null, broker.root_key) : UNKNOWN,
        broker.rotated_ms === null ? UNKNOWN : formatDateTime(broker.rotated_ms),
        broker.old_key_bytes === null ? UNKNOWN : formatBytes(broker.old_key_bytes),
      ],
    })),
  );
}

/**
 * @param {BrokerEncryption} broker
 * @param {boolean} isInUse true if any broker in the cluster is encrypted
 */
function encryptionState({ encrypted, key_source_warning: warning, error }, isInUse) {
  if (error) return [statusBadge("warn", "Unknown"), h("small", null, toSentence(error.detail))];
  if (warning) return [statusBadge("bad", "Encrypted: do not restart"), h("small", null, toSentence(warning))];
  return encrypted ? statusBadge("good", "Encrypted") : statusBadge(isInUse ? "warn" : "muted", "Not encrypted");
}
