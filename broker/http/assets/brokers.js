// The broker list, and the page of a single broker with its disk usage, health and replicas.

import { apiGet } from "./api.js";
import { brokerHealthTable } from "./broker-health.js";
import { fetchCluster, isBrokerUp } from "./cluster.js";
import { commandBlock, dataTable, emptyState, errorBox, statusBadge } from "./components.js";
import { h, setChildren, svg } from "./dom.js";
import { encryptionSection } from "./encryption.js";
import { fetchDiagnoses, pollDiagnosis, statusWithCause } from "./explain.js";
import { formatBytes, formatNumber, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { cliCommand } from "./shell-commands.js";
import { brokerStatus } from "./status.js";

/** @typedef {import("./api.js").Broker} Broker */
/** @typedef {import("./broker-health.js").BrokerHealth} BrokerHealth */
/** @typedef {{ topics: number, other: number, free: number }} DiskUsage in bytes */

const POLL_INTERVAL_MS = 5000;
const MAX_LISTED_PARTITIONS = 200;

/** @param {import("./page.js").Page} page */
export function brokerListPage(page) {
  const list = h("div", { class: "stack" });
  setChildren(page.container, page.title("Brokers"), list, encryptionSection(page));
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: list,
    load: async (signal) => {
      const [cluster, diagnoses] = await Promise.all([fetchCluster(), fetchDiagnoses("broker", signal)]);
      const diskRequests = cluster.brokers.map(async (broker) => {
        const health = isBrokerUp(broker)
          ? apiGet(["brokers", String(broker.id), "health"], {}, signal)
          : Promise.resolve(null);
        return /** @type {const} */ ([broker.id, diskUsage(await health.catch(() => null))]);
      });
      return { cluster, diagnoses, disks: new Map(await Promise.all(diskRequests)) };
    },
    render: ({ cluster, diagnoses, disks }) => [
      dataTable(
        "Brokers",
        [
          { title: "Broker" },
          { title: "Status" },
          { title: "Disk", className: "gauge" },
          { title: "Leaders", className: "numeric desktop-only" },
          { title: "Replicas", className: "numeric desktop-only" },
          { title: "Rack", className: "desktop-only" },
          { title: "Address", className: "desktop-only" },
          { title: "Version", className: "desktop-only" },
        ],
        cluster.brokers.map((broker) => ({
          key: String(broker.id),
          cells: [
            [
              h("a", { href: pageUrl(["brokers", String(broker.id)]) }, `broker ${broker.id}`),
              broker.id === cluster.controller_id && h("small", null, "controller"),
            ],
            statusWithCause(brokerStatus(broker), diagnoses.get(String(broker.id))),
            diskUsageBar(disks.get(broker.id)),
            formatNumber(broker.leaders),
            formatNumber(broker.replicas),
            broker.rack || { content: "none", className: "muted" },
            broker.grpc_address,
            broker.version,
          ],
        })),
      ),
      h(
        "p",
        { class: "muted" },
        "A partition's leader handles its writes. The load is balanced when all brokers lead a similar number of partitions.",
      ),
      commandBlock(cliCommand("broker list")),
    ],
  });
}

/**
 * Extracts the disk usage from a broker's health report. Returns undefined if the report does not include it.
 * @param {BrokerHealth | null} health
 * @returns {DiskUsage | undefined}
 */
function diskUsage(health) {
  const { free_bytes: free, total_bytes: total } = health?.components.disk?.details ?? {};
  const topics = Number(health?.components.partition_logs?.details?.size_bytes ?? 0);
  if (typeof free !== "number" || typeof total !== "number") return undefined;
  return { topics, other: Math.max(0, total - free - topics), free };
}

/** @param {DiskUsage | undefined} disk */
function diskUsageBar(disk) {
  if (!disk) return h("span", { class: "muted" }, "unknown");
  const total = Math.max(1, disk.topics + disk.other + disk.free);
  const label = `${formatBytes(disk.topics)} used by topics, ${formatBytes(disk.other)} used by other files, ${formatBytes(disk.free)} free`;
  const segment = (/** @type {string} */ className, /** @type {number} */ start, /** @type {number} */ bytes) =>
    svg("rect", { class: className, x: (100 * start) / total, width: (100 * bytes) / total, height: 8 });
  return [
    svg(
      "svg",
      { class: "disk-usage", viewBox: "0 0 100 8", preserveAspectRatio: "none", role: "img", "aria-label": label },
      segment("topics", 0, disk.topics),
      segment("other", disk.topics, disk.other),
    ),
    h(
      "small",
      null,
      `${formatBytes(disk.topics)} topics · ${formatBytes(disk.other)} other · ${formatBytes(disk.free)} free`,
    ),
  ];
}

/**
 * Builds the compact broker table for the overview page.
 * @param {Broker[]} brokers
 */
export function brokerSummaryTable(brokers) {
  return dataTable(
    "Brokers",
    [
      { title: "Broker" },
      { title: "Status" },
      { title: "Leaders", className: "numeric" },
      { title: "Replicas", className: "numeric" },
    ],
    brokers.map((broker) => ({
      key: String(broker.id),
      cells: [
        h("a", { href: pageUrl(["brokers", String(broker.id)]) }, `broker ${broker.id}`),
        statusBadge(...brokerStatus(broker)),
        formatNumber(broker.leaders),
        formatNumber(broker.replicas),
      ],
    })),
  );
}

/** @param {import("./page.js").Page} page */
export function brokerPage(page) {
  const id = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const diagnosis = h("section");
  setChildren(page.container, page.title(`Broker ${id}`), diagnosis, body);
  pollDiagnosis(page, "broker", id, diagnosis);
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: async (signal) => {
      // The health request fails if the broker is down. The rest of the page is still shown.
      const health = apiGet(["brokers", id, "health"], {}, signal).catch((error) => ({ error }));
      return { broker: await apiGet(["brokers", id], {}, signal), health: await health };
    },
    render: brokerDetails,
    renderNotFound: () =>
      emptyState("Broker not found", h("p", null, h("a", { href: pageUrl(["brokers"]) }, "All brokers"))),
  });
}

/** @param {{ broker: Broker, health: BrokerHealth | { error: unknown } }} data */
function brokerDetails({ broker, health }) {
  const properties = [
    ["Status", statusBadge(...brokerStatus(broker))],
    ["Disk", diskUsageBar("error" in health ? undefined : diskUsage(health))],
    ["Rack", broker.rack || "none"],
    ["gRPC address", broker.grpc_address],
    ["HTTP address", broker.http_address],
    ["Metadata role", broker.metadata_role],
    ["Version", broker.version],
  ];
  return [
    h(
      "dl",
      { class: "properties" },
      properties.map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, value))),
    ),
    h("section", null, h("h2", null, "Health"), "error" in health ? errorBox(health.error) : brokerHealthTable(health)),
    h(
      "section",
      null,
      h("h2", null, `Leader of ${pluralize(broker.leads?.length ?? broker.leaders, "partition")}`),
      partitionsByTopic(broker.leads ?? []),
    ),
    h(
      "section",
      null,
      h(
        "h2",
        null,
        `Follower of ${pluralize(broker.follows?.length ?? broker.replicas - broker.leaders, "partition")}`,
      ),
      partitionsByTopic(broker.follows ?? []),
    ),
    commandBlock(cliCommand("broker describe", String(broker.id))),
  ];
}

/** @param {string[]} partitions names such as `orders/3` */
function partitionsByTopic(partitions) {
  /** @type {Map<string, string[]>} */
  const indexesByTopic = new Map();
  for (const name of partitions.slice(0, MAX_LISTED_PARTITIONS)) {
    const slash = name.lastIndexOf("/");
    const topic = name.slice(0, slash);
    indexesByTopic.set(topic, [...(indexesByTopic.get(topic) ?? []), name.slice(slash + 1)]);
  }
  if (indexesByTopic.size === 0) return h("p", { class: "muted" }, "None");
  return [
    h(
      "ul",
      { class: "partition-list" },
      [...indexesByTopic].map(([topic, indexes]) =>
        h(
          "li",
          { "data-key": topic },
          h("a", { href: pageUrl(["topics", topic]) }, topic),
          " ",
          h("span", { class: "muted" }, indexes.join(" ")),
        ),
      ),
    ),
    partitions.length > MAX_LISTED_PARTITIONS &&
      h("p", { class: "muted" }, `and ${pluralize(partitions.length - MAX_LISTED_PARTITIONS, "more partition")}`),
  ];
}
