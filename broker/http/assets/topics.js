// The list of topics, and the dialog that creates a topic.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { fetchCluster } from "./cluster.js";
import { commandBlock, dataTable, emptyState, formField, openDialog, selectInput, settingLabel } from "./components.js";
import { h, setChildren } from "./dom.js";
import { fetchDiagnoses, statusWithCause } from "./explain.js";
import {
  formatBytes,
  formatCompact,
  formatDuration,
  formatExactDuration,
  formatNumber,
  pluralize,
  UNKNOWN,
} from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { historySparkline } from "./history-charts.js";
import { listPage } from "./list-page.js";
import { permissionButtons, withClusterAccess } from "./permissions.js";
import { cliCommand, curlCommand } from "./shell-commands.js";
import { topicStatus } from "./status.js";

/** @typedef {import("./api.js").Topic} Topic */
/** @typedef {import("./api.js").Stats} Stats */
/**
 * @typedef {object} TopicListData
 * @property {Topic[]} topics
 * @property {string | null} next
 * @property {Stats | undefined} stats
 * @property {import("./api.js").Cluster | undefined} cluster
 * @property {import("./explain.js").DiagnosesByName} diagnoses
 */

const POLL_INTERVAL_MS = 10_000;
/** The broker's statistics include only this many topics, the busiest ones. */
const MAX_TOPICS_IN_STATS = 50;
const DAY_MS = 86_400_000;

/**
 * Fetches the first 100 topic names that contain `substring`.
 * @param {string} substring
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
export async function fetchTopicNames(substring, signal) {
  const response = await apiGet(["topics"], { name: substring, limit: 100 }, signal);
  return response.topics.map((/** @type {Topic} */ topic) => topic.name);
}

/** @param {import("./page.js").Page} page */
export function topicListPage(page) {
  const label = page.query.get("label");
  listPage(page, {
    route: "topics",
    title: "Topics",
    itemNoun: "topic",
    createButton: permissionButtons("topic", "")("create", "Create topic", () => openCreateTopicDialog(), {
      class: "primary",
      "aria-keyshortcuts": "c",
    }),
    extraParams: { label },
    aboveList: h(
      "p",
      { class: "muted" },
      label && [
        "Filtered by label ",
        h("code", null, label),
        ". ",
        h("a", { href: pageUrl(["topics"]) }, "Clear filter"),
        " · ",
      ],
      h("a", { href: pageUrl(["deleted-topics"]) }, "Deleted topics"),
      " · ",
      h("a", { href: pageUrl(["mirrors"]) }, "Mirrors"),
    ),
    intervalMs: POLL_INTERVAL_MS,
    load: async (query, signal) => {
      const [response, stats, cluster, diagnoses] = await Promise.all([
        apiGet(["topics"], { ...query, label }, signal),
        withClusterAccess(() => apiGet(["stats"], {}, signal)),
        withClusterAccess(fetchCluster),
        fetchDiagnoses("topic", signal),
      ]);
      return { ...response, stats, cluster, diagnoses };
    },
    getItems: (/** @type {TopicListData} */ { topics }) => topics,
    sortKeys: {
      state: (topic, { cluster }) => ["muted", "good", "warn", "bad"].indexOf(topicStatus(topic, cluster)[0]),
      written: (topic, { stats }) => findTopicStats(stats, topic.name)?.records_per_second ?? 0,
      size: (topic, { stats }) => findTopicStats(stats, topic.name)?.size_bytes ?? 0,
      partitions: (topic) => topic.partition_count,
    },
    render: (topics, data, sortable) => topicTable(topics, data, sortable, page.signal),
    renderEmpty: () =>
      label
        ? emptyState("No topic has this label", h("p", null, h("a", { href: pageUrl(["topics"]) }, "All topics")))
        : emptyState(
            "No topics yet",
            h(
              "p",
              null,
              "A topic is a named log of records. Producers write to it, and any number of consumers can read it.",
            ),
            permissionButtons("topic", "")("create", "Create topic", () => openCreateTopicDialog(), {
              class: "primary",
            }),
            commandBlock(cliCommand("topic create", "orders")),
          ),
  });
}

/**
 * @param {Topic[]} topics
 * @param {TopicListData} data
 * @param {import("./list-page.js").MakeSortable} sortable
 * @param {AbortSignal} signal
 */
function topicTable(topics, { stats, cluster, diagnoses }, sortable, signal) {
  return dataTable(
    "Topics",
    [
      sortable("name", { title: "Topic", className: "wrap" }),
      sortable("state", { title: "Status" }),
      sortable("written", { title: "Records/s", className: "numeric" }),
      { title: "Last hour", className: "desktop-only" },
      sortable("size", { title: "Size", className: "numeric desktop-only" }),
      sortable("partitions", { title: "Partitions × replicas", className: "numeric desktop-only" }),
      { title: "Retention", className: "numeric desktop-only" },
    ],
    topics.map((topic) => ({
      key: topic.name,
      cells: [
        [
          h("a", { href: pageUrl(["topics", topic.name]) }, topic.name),
          topic.config.description && h("small", null, topic.config.description),
          topicLabelLinks(topic),
        ],
        statusWithCause(topicStatus(topic, cluster), diagnoses.get(topic.name)),
        formatCompact(findTopicStats(stats, topic.name)?.records_per_second),
        historySparkline("topic", topic.name, "records_in", signal),
        `${formatBytes(findTopicStats(stats, topic.name)?.size_bytes)}${isTiered(topic) ? " local" : ""}`,
        {
          content: `${topic.partition_count} × ${topic.replication_factor}`,
          title: `${pluralize(topic.partition_count, "partition")} with ${pluralize(topic.replication_factor, "replica")} each`,
        },
        formatRetention(topic.config),
      ],
    })),
  );
}

/**
 * Renders a topic's labels. Each label links to the list of topics that have it.
 * @param {Topic} topic
 */
export function topicLabelLinks(topic) {
  const labels = Object.entries(topic.labels).map(([key, value]) => `${key}=${value}`);
  const toLink = (/** @type {string} */ label) =>
    h("a", { class: "label", href: pageUrl(["topics"], { label }) }, label);
  return labels.length > 0 && h("span", { class: "labels" }, labels.map(toLink));
}

/**
 * Returns a topic's produce rate and size, or undefined if they are unknown because the statistics were truncated to
 * busier topics or the user may not see them.
 * @param {Stats | undefined} stats
 * @param {string} name
 */
export function findTopicStats(stats, name) {
  if (!stats) return undefined;
  const idle = { records_per_second: 0, bytes_per_second: 0, size_bytes: 0 };
  return (
    stats.topics.find((topic) => topic.name === name) ?? (stats.topics.length < MAX_TOPICS_IN_STATS ? idle : undefined)
  );
}

/**
 * Returns the number of retained records, or null if a partition leader did not respond.
 * @param {Topic} topic
 */
function countRecords(topic) {
  return sumOverPartitions(topic, ({ records, high_watermark: end, log_start_offset: start }) =>
    end === null || end === undefined ? null : (records ?? end - (start ?? 0)),
  );
}

/**
 * Formats the number of records. For a compacted topic it is an upper bound, because compaction leaves gaps between
 * offsets.
 * @param {Topic} topic
 */
export function formatRecordCount(topic) {
  const count = countRecords(topic);
  return `${count && topic.config.cleanup_policy?.includes("compact") ? "up to " : ""}${formatNumber(count)}`;
}

/** @param {Topic} topic */
export function isTiered(topic) {
  return topic.config.remote_storage_enable === "true";
}

/**
 * The two sizes of a tiered topic are not added up, because a record can count in both.
 * @param {Topic} topic
 */
export function formatTopicSize(topic) {
  const local = formatBytes(sumOverPartitions(topic, (partition) => partition.size_bytes ?? null));
  const remote = formatBytes(sumOverPartitions(topic, (partition) => partition.remote_bytes ?? null));
  return isTiered(topic) ? `${local} local, ${remote} remote` : local;
}

/**
 * Returns null if the value of any partition is unknown.
 * @param {Topic} topic
 * @param {(partition: import("./api.js").Partition) => number | null} getValue
 */
function sumOverPartitions(topic, getValue) {
  return topic.partitions.reduce((/** @type {number | null} */ sum, partition) => {
    const value = getValue(partition);
    return sum === null || value === null ? null : sum + value;
  }, 0);
}

/**
 * Describes how long records are retained. Retention does not apply to a topic that is only compacted.
 * @param {Topic["config"]} config
 */
export function formatRetention({ retention_ms: retention, cleanup_policy: policy = "delete" }) {
  if (retention === undefined) return UNKNOWN;
  if (policy.includes("compact"))
    return policy.includes("delete") && retention !== "none"
      ? `Compacted, ${formatDuration(Number(retention))}`
      : "Compacted";
  return retention === "none" ? "Unlimited" : formatDuration(Number(retention));
}

/**
 * Opens the dialog that creates a topic. The default and the maximum replication factor depend on the cluster's size.
 */
export async function openCreateTopicDialog() {
  const cluster = await withClusterAccess(fetchCluster).catch(() => null);
  // Brokers that are down count too, so that a temporary outage does not lower the replication factor of a new topic.
  const brokerCount = cluster?.brokers.length;
  // If the cluster's size is unknown, the field stays empty and the broker chooses the replication factor.
  const maxReplicas = brokerCount || undefined;
  const replicationHint = h("span");
  openDialog({
    title: "Create topic",
    submitLabel: "Create",
    content: [
      formField(
        "Name",
        h("input", {
          name: "name",
          required: true,
          maxlength: 249,
          spellcheck: "false",
          autocomplete: "off",
          autocapitalize: "off",
        }),
        "Use letters, digits, dots, dashes and underscores. Dots form a hierarchy, as in shop.orders.",
      ),
      formField(
        "Partitions",
        h("input", { name: "partitions", type: "number", min: 1, max: 10_000, value: 10 }),
        "Limits how many consumers in a group can work in parallel. You can add partitions later, but not remove them.",
      ),
      formField(
        "Replication factor",
        h("input", {
          name: "replication_factor",
          type: "number",
          min: 1,
          max: maxReplicas,
          value: maxReplicas && Math.min(3, maxReplicas),
        }),
        replicationHint,
      ),
      formField(
        settingLabel("Cleanup policy", "cleanup_policy"),
        selectInput("cleanup", [
          ["", "Delete old records"],
          ["compact", "Compact: keep the latest record of each key"],
          ["table", "Compact, with a key index for lookups"],
        ]),
      ),
      formField(
        settingLabel("Retention time", "retention_ms"),
        selectInput(
          "retention",
          [
            ["", "Broker default (usually 7 days)"],
            [String(DAY_MS), "1 day"],
            [String(30 * DAY_MS), "30 days"],
            [String(365 * DAY_MS), "1 year"],
            ["none", "Unlimited"],
          ],
          "",
        ),
      ),
      formField(
        settingLabel("Description", "description"),
        h("input", { name: "description", maxlength: 200 }),
        "Optional. Tells other users what the topic is for.",
      ),
    ],
    onChange: (values) =>
      setChildren(
        replicationHint,
        brokerCount
          ? describeFaultTolerance(Number(values.replication_factor), brokerCount)
          : "Leave it empty to use the default.",
      ),
    commands: (values) => {
      const body = buildCreateBody(values);
      return [
        cliCommand(
          "topic create",
          values.name || "NAME",
          ["--partitions", values.partitions],
          ["--rf", values.replication_factor],
          [
            "--retention",
            values.retention === "none" || !values.retention
              ? values.retention
              : formatExactDuration(Number(values.retention)),
          ],
          ["--cleanup", values.cleanup && "compact"],
          ["--config", values.cleanup === "table" && "key_index=true"],
          ["--config", values.description && `description=${values.description}`],
        ),
        curlCommand("POST", apiUrl(["topics"]), body),
      ];
    },
    onSubmit: async (values) => {
      const topic = await apiRequest("POST", apiUrl(["topics"]), { body: buildCreateBody(values) });
      location.hash = pageUrl(["topics", topic.name]);
    },
  });
}

/**
 * @param {number} replicationFactor
 * @param {number} brokerCount
 */
function describeFaultTolerance(replicationFactor, brokerCount) {
  const toleratedFailures = Math.ceil(replicationFactor / 2) - 1;
  const clusterSize = `This cluster has ${pluralize(brokerCount, "broker")}. `;
  if (replicationFactor === 1) return `${clusterSize}With one replica, a disk failure loses the records.`;
  return toleratedFailures === 0
    ? `${clusterSize}With two replicas, the records survive one disk failure, but writes need both replicas to be up.`
    : `${clusterSize}The topic stays writable while ${pluralize(toleratedFailures, "broker is", "brokers are")} down.`;
}

/** @param {Record<string, string>} values */
function buildCreateBody(values) {
  /** @type {Record<string, string>} */
  const config = {};
  if (values.retention) config.retention_ms = values.retention;
  if (values.cleanup) config.cleanup_policy = "compact";
  if (values.cleanup === "table") config.key_index = "true";
  if (values.description) config.description = values.description;
  return {
    name: values.name?.trim() ?? "",
    ...(values.partitions ? { partitions: Number(values.partitions) } : {}),
    ...(values.replication_factor ? { replication_factor: Number(values.replication_factor) } : {}),
    ...(Object.keys(config).length > 0 ? { config } : {}),
  };
}
