// The health table of a broker: the status, rates and status history of each of its components.

import { dataTable, statusBadge, toSentence } from "./components.js";
import { h } from "./dom.js";
import { formatBytes, formatCompact, formatDateTime, formatIsoTime } from "./format.js";

/** @typedef {{ time: string, status: string, message: string }} StatusChange */
/**
 * @typedef {object} ComponentHealth
 * @property {string} status
 * @property {string} message
 * @property {Record<string, unknown>} details
 * @property {Record<string, number>} rates
 * @property {StatusChange[]} history oldest first
 */
/** @typedef {{ status: string, components: Record<string, ComponentHealth> }} BrokerHealth */

/**
 * Ordered from best to worst.
 * @type {Record<string, "good" | "warn" | "bad">}
 */
const SEVERITY_BY_STATUS = { healthy: "good", degraded: "warn", unhealthy: "bad" };
/** @type {Record<string, string>} */
const COMPONENT_LABELS = {
  wal: "Write-ahead log",
  partition_logs: "Partition logs",
  stored_data: "Stored data",
  raft_groups: "Raft groups",
  metadata: "Metadata",
  peers: "Peer brokers",
  clock: "Clock",
  disk: "Disk",
  remote_storage: "Remote storage",
  writes: "Writes",
  connections: "Connections",
  push: "Webhooks",
  caches: "Caches",
  background_tasks: "Background tasks",
  limits: "Size limits",
};

/**
 * Lists the components of a broker, least healthy first.
 * @param {BrokerHealth} health
 */
export function brokerHealthTable({ components }) {
  const statusOrder = Object.keys(SEVERITY_BY_STATUS);
  const sorted = Object.entries(components).sort(
    ([, a], [, b]) => statusOrder.indexOf(b.status) - statusOrder.indexOf(a.status),
  );
  return dataTable(
    "Broker components",
    [
      { title: "Component" },
      { title: "Status", className: "wrap" },
      { title: "Per second", className: "desktop-only" },
      { title: "Since", className: "wrap" },
    ],
    sorted.map(([name, component]) => ({
      key: name,
      cells: [
        COMPONENT_LABELS[name] ?? name,
        statusWithMessage(component),
        formatRates(component),
        statusHistory(component),
      ],
    })),
  );
}

/** @param {{ status: string, message: string }} report */
function statusWithMessage({ status, message }) {
  return [
    statusBadge(SEVERITY_BY_STATUS[status] ?? "muted", toSentence(status).slice(0, -1)),
    message && h("small", null, toSentence(message)),
  ];
}

/** @param {ComponentHealth} component */
function formatRates({ rates }) {
  const formatted = Object.entries(rates).map(([name, rate]) => {
    const unit = name.replace("_per_second", "").replaceAll("_", " ");
    if (unit === "bytes") return formatBytes(rate);
    const number = formatCompact(rate);
    return `${number} ${number === "1" ? unit.replace(/s$/, "") : unit}`;
  });
  return formatted.join(", ");
}

/**
 * Shows when the component entered its current status. The user can expand it to see earlier changes.
 * @param {ComponentHealth} component
 */
function statusHistory({ history }) {
  const [latest, ...earlier] = history.toReversed();
  if (!latest) return "";
  if (earlier.length === 0) return timeOfChange(latest);
  return h(
    "details",
    null,
    h("summary", null, timeOfChange(latest)),
    h(
      "ul",
      null,
      earlier.map((change) =>
        h("li", { "data-key": change.time }, timeOfChange(change), " ", statusWithMessage(change)),
      ),
    ),
  );
}

/** @param {StatusChange} change */
function timeOfChange({ time }) {
  const ms = Date.parse(time);
  return h("time", { datetime: formatIsoTime(ms) }, formatDateTime(ms));
}
