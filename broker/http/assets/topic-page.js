// The page of a single topic, with its newest records, consumers, partitions and settings.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { fetchCluster } from "./cluster.js";
import {
  commandBlock,
  dataTable,
  emptyState,
  formField,
  openDialog,
  settingLabel,
  statusBadge,
  toSentence,
} from "./components.js";
import { h, setChildren } from "./dom.js";
import { pollDiagnosis } from "./explain.js";
import {
  formatBytes,
  formatCompact,
  formatExactBytes,
  formatExactDuration,
  formatNumber,
  parseBytes,
  parseDuration,
  pluralize,
  requireDurationUnit,
  UNKNOWN,
} from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { pollHistoryCharts } from "./history-charts.js";
import { partialListNote, permissionButtons, withClusterAccess } from "./permissions.js";
import { openProduceDialog, RECORD_PRODUCED_EVENT } from "./produce-dialog.js";
import { fetchNewestRecords, skippedPartitionWarnings } from "./record-search.js";
import { recordList } from "./record-view.js";
import { cliCommand, curlCommand } from "./shell-commands.js";
import { brokerStatus, topicStatus } from "./status.js";
import { pollTopicConsumers } from "./topic-consumers.js";
import { TOPIC_SETTING_ROWS } from "./topic-setting-table.js";
import { topicVerification } from "./topic-verification.js";
import {
  findTopicStats,
  formatRecordCount,
  formatRetention,
  formatTopicSize,
  isTiered,
  openCreateTopicDialog,
  topicLabelLinks,
} from "./topics.js";

/** @typedef {import("./api.js").Topic} Topic */
/**
 * @typedef {object} TopicSetting
 * @property {string} label
 * @property {string} hint
 * @property {string} noneLabel how to display the value `none`
 * @property {string | undefined} cliOption the dedicated CLI option, if any; otherwise `--config` is used
 * @property {(value: string) => string} format converts an API value to the text that users see and edit
 * @property {(text: string) => string | undefined} parse converts that text to an API value; undefined if invalid
 */

const POLL_INTERVAL_MS = 5000;
const NEWEST_RECORD_COUNT = 10;
/**
 * Limits the average rate at which the newest records are reloaded, because large records load the broker and the
 * browser.
 */
const MAX_RELOAD_CHARS_PER_MS = 50;
/** Any further partitions are listed in a collapsed table. */
const MAX_VISIBLE_PARTITIONS = 24;
/** The prefix of the broker's warnings about existing records that an update deletes. */
const DATA_LOSS_PREFIX = "data loss: ";
/** The value of a local retention that follows the total retention. */
const SAME_AS_TOTAL = "-2";

const textCodec = { format: (/** @type {string} */ value) => value, parse: (/** @type {string} */ text) => text };
const durationCodec = {
  format: (/** @type {string} */ value) =>
    ["none", SAME_AS_TOTAL].includes(value) ? value : formatExactDuration(Number(value)),
  parse: (/** @type {string} */ text) => (text === "none" ? text : parseDuration(text)?.toString()),
};
const sizeCodec = {
  format: (/** @type {string} */ value) =>
    ["none", SAME_AS_TOTAL].includes(value) ? value : formatExactBytes(Number(value)),
  parse: (/** @type {string} */ text) => (text === "none" ? text : parseBytes(text)?.toString()),
};
const CODECS = { text: textCodec, duration: durationCodec, size: sizeCodec };
/** @type {Record<string, string>} */
const CLI_OPTIONS = {
  retention_ms: "--retention",
  retention_bytes: "--retention-bytes",
  min_insync_replicas: "--min-insync-replicas",
  cleanup_policy: "--cleanup",
};

/**
 * The editable settings, by configuration key.
 * @type {Record<string, TopicSetting>}
 */
const TOPIC_SETTINGS = Object.fromEntries(
  TOPIC_SETTING_ROWS.map(([key, label, format, hint]) => [
    key,
    {
      label,
      hint,
      noneLabel: format === "text" ? "none" : "unlimited",
      cliOption: CLI_OPTIONS[key],
      ...CODECS[format],
    },
  ]),
);

/** @param {import("./page.js").Page} page */
export function topicPage(page) {
  const name = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const list = recordList(page.query);
  const consumers = h("div", { class: "stack" });
  const diagnosis = h("section");
  const charts = h("div", { class: "charts" });
  const newestRecords = h("div", { class: "stack" });
  const summary = h("div");
  // These sections are attached once and never moved, because moving an element makes it lose the focus.
  const fixedSections = h(
    "div",
    { class: "stack", hidden: true },
    h("section", null, h("h2", null, "Newest records"), newestRecords),
    h("section", null, h("h2", null, "Consumers"), consumers, partialListNote("group")),
  );
  /** The current high watermarks of all partitions, joined into one string. */
  let endOffsets = "";
  /**
   * The value of `endOffsets` when the newest records were last loaded.
   * @type {string | null}
   */
  let loadedEndOffsets = null;
  let nextReloadAt = 0;
  /** @type {import("./record-search.js").ResultPage} */
  let newestResult = { messages: [], next: null };
  setChildren(
    page.container,
    page.title(
      name,
      h("a", { class: "button", href: pageUrl(["messages"], { topic: name, live: 1 }) }, "Live tail"),
      permissionButtons("topic", name)("write", "Produce record", () => openProduceDialog({ topic: name }), {
        class: "primary produce-action",
        "aria-keyshortcuts": "w",
      }),
    ),
    diagnosis,
    summary,
    charts,
    fixedSections,
    body,
    topicVerification(page, name),
  );
  pollDiagnosis(page, "topic", name, diagnosis);
  const chartSpecs = [
    { title: "Records per second", seriesNames: ["records_in"], formatValue: formatCompact },
    { title: "Bytes per second", seriesNames: ["bytes_in"], formatValue: formatBytes },
  ];
  pollHistoryCharts(page, { topic: name }, chartSpecs, charts);
  pollTopicConsumers(page, name, consumers);
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: async (signal) => {
      /** @type {[Topic, import("./api.js").Stats | undefined, import("./api.js").Cluster | undefined]} */
      const [topic, stats, cluster] = await Promise.all([
        apiGet(["topics", name], {}, signal),
        withClusterAccess(() => apiGet(["stats"], {}, signal)),
        withClusterAccess(fetchCluster),
      ]);
      endOffsets = topic.partitions.map((partition) => partition.high_watermark).join();
      return { topic, stats, cluster };
    },
    render: ({ topic, stats, cluster }) => {
      fixedSections.hidden = false;
      page.container.classList.toggle("read-only-topic", Boolean(topic.read_only));
      setChildren(summary, h("dl", { class: "properties" }, topicProperties(topic, stats, cluster)));
      return partitionAndSettingsSections(topic, cluster, () => refresh());
    },
    renderNotFound: () => {
      fixedSections.hidden = true;
      setChildren(summary);
      return emptyState(
        "Topic not found",
        h(
          "p",
          null,
          "The topic was deleted, or its name is misspelled in the URL. ",
          h("a", { href: pageUrl(["topics"]) }, "All topics"),
          " · ",
          h("a", { href: pageUrl(["deleted-topics"]) }, "Deleted topics"),
        ),
        permissionButtons("topic", "")("create", "Create topic", openCreateTopicDialog, { class: "primary" }),
      );
    },
  });
  // The records have their own poller, so that an unresponsive partition leader does not delay the rest of the page.
  const refreshRecords = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: newestRecords,
    load: async (signal) => {
      // Reload only if there are new records, and not while the user has expanded a record.
      if (endOffsets !== loadedEndOffsets && list.expandedIds.size === 0 && Date.now() >= nextReloadAt) {
        const endOffsetsAtRequest = endOffsets;
        newestResult = await fetchNewestRecords(name, NEWEST_RECORD_COUNT, signal);
        loadedEndOffsets = endOffsetsAtRequest;
        const totalChars = newestResult.messages.reduce(
          (sum, { value, value_base64: base64 }) => sum + (value ?? base64 ?? "").length,
          0,
        );
        nextReloadAt = Date.now() + totalChars / MAX_RELOAD_CHARS_PER_MS;
      }
      return newestResult;
    },
    render: ({ messages: records, unavailable: skipped = [] }) => {
      list.render(records);
      return [
        skippedPartitionWarnings(skipped),
        records.length > 0 && [
          list.element,
          h("p", null, h("a", { href: pageUrl(["messages"], { topic: name }) }, "Search all records")),
        ],
        records.length + skipped.length === 0 && [
          h("p", { class: "muted" }, "No records yet. To produce one, run:"),
          commandBlock(cliCommand("produce", name, "hello")),
        ],
      ];
    },
    renderNotFound: () => null,
  });
  const onRecordProduced = () => {
    nextReloadAt = 0;
    loadedEndOffsets = null;
    refresh();
    refreshRecords();
  };
  document.addEventListener(RECORD_PRODUCED_EVENT, onRecordProduced, { signal: page.signal });
}

/**
 * @param {Topic} topic
 * @param {import("./api.js").Stats | undefined} stats
 * @param {import("./api.js").Cluster | undefined} cluster
 */
function topicProperties(topic, stats, cluster) {
  const topicStats = findTopicStats(stats, topic.name);
  return [
    ["Status", statusBadge(...topicStatus(topic, cluster))],
    ...(stats
      ? [
          [
            "Produced per second",
            `${formatCompact(topicStats?.records_per_second)} records, ${formatBytes(topicStats?.bytes_per_second)}`,
          ],
        ]
      : []),
    ["Records", formatRecordCount(topic)],
    ["Size", formatTopicSize(topic)],
    ["Retention", formatRetention(topic.config)],
    .../** @type {[string, import("./dom.js").Child][]} */ (
      Object.keys(topic.labels).length > 0 ? [["Labels", topicLabelLinks(topic)]] : []
    ),
    .../** @type {[string, import("./dom.js").Child][]} */ (
      topic.read_only ? [["Read-only", readOnlyReason(topic)]] : []
    ),
  ].map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, value)));
}

/** @param {Topic} topic */
function readOnlyReason({ read_only: state, mirror }) {
  if (state === "mirrored") return h("a", { href: pageUrl(["mirrors"]) }, `Mirrored by ${mirror}`);
  return state === "sealed" ? "Sealed by a switchover to another cluster" : "Detached: no longer updated by a mirror";
}

/**
 * @param {Topic} topic
 * @param {import("./api.js").Cluster | undefined} cluster
 * @param {() => void} refresh
 */
function partitionAndSettingsSections(topic, cluster, refresh) {
  const actionButton = permissionButtons("topic", topic.name);
  return [
    h(
      "section",
      null,
      h("h2", null, pluralize(topic.partition_count, "partition")),
      partitionTable(topic, cluster),
      commandBlock(cliCommand("partition list", topic.name)),
    ),
    h(
      "section",
      null,
      h("h2", null, "Settings"),
      dataTable(
        "Settings",
        [{ title: "Setting" }, { title: "Value", className: "wrap" }, { title: "Source", className: "desktop-only" }],
        Object.entries(topic.config).map(([key, value]) => {
          const setting = TOPIC_SETTINGS[key];
          return {
            key,
            cells: [
              setting ? settingLabel(setting.label, key) : key,
              (value === SAME_AS_TOTAL && key.startsWith("local_") && "same as the total retention") ||
                (value === "none" && setting?.noneLabel) ||
                setting?.format(value) ||
                UNKNOWN,
              key.startsWith("retention_") && topic.config.cleanup_policy?.includes("delete") === false
                ? { content: "no effect with this cleanup policy", className: "muted" }
                : topic.overridden.includes(key)
                  ? "topic override"
                  : isInactiveTieringValue(key, value)
                    ? { content: "no effect without tiered storage", className: "muted" }
                    : { content: "default", className: "muted" },
            ],
          };
        }),
      ),
      topic.protected &&
        h("p", null, "This topic is protected: it cannot be deleted, and its retention cannot be reduced."),
      h(
        "p",
        { class: "actions" },
        actionButton("alter", "Edit settings…", () => openSettingsDialog(topic, refresh)),
        actionButton("alter", topic.protected ? "Remove protection…" : "Protect…", () =>
          openProtectionDialog(topic, refresh),
        ),
        !topic.protected &&
          actionButton("delete", "Delete topic…", () => openDeleteTopicDialog(topic), { class: "danger" }),
      ),
    ),
  ];
}

/**
 * @param {Topic} topic
 * @param {import("./api.js").Cluster | undefined} cluster
 */
function partitionTable(topic, cluster) {
  const isUp = (/** @type {number} */ brokerId) =>
    !cluster || cluster.brokers.some((broker) => broker.id === brokerId && brokerStatus(broker)[0] !== "bad");
  const toRow = (/** @type {import("./api.js").Partition} */ entry) => ({
    key: String(entry.partition),
    cells: [
      h("a", { href: pageUrl(["messages"], { topic: topic.name, partition: entry.partition }) }, entry.partition),
      entry.leader === null
        ? statusBadge("bad", "none")
        : [
            h("a", { href: pageUrl(["brokers", String(entry.leader)]) }, `broker ${entry.leader}`),
            !isUp(entry.leader) && [" ", statusBadge("bad", "down")],
          ],
      entry.replicas.map((brokerId) =>
        h(
          "span",
          {
            class: entry.isr.includes(brokerId) && isUp(brokerId) ? "replica" : "replica out-of-sync",
            title: `broker ${brokerId} is ${!isUp(brokerId) ? "down" : entry.isr.includes(brokerId) ? "in sync" : "not in sync"}`,
          },
          brokerId,
        ),
      ),
      formatNumber(entry.log_start_offset),
      formatNumber(entry.high_watermark),
      formatBytes(entry.size_bytes),
      ...(isTiered(topic)
        ? [
            formatBytes(entry.remote_bytes),
            formatNumber(entry.local_start_offset),
            formatNumber(entry.remote_end_offset),
          ]
        : []),
    ],
  });
  const storageTitles = isTiered(topic) ? ["Local size", "Remote size", "Local start", "Remote end"] : ["Size"];
  const columns = [
    { title: "Partition" },
    { title: "Leader" },
    { title: "Replicas" },
    { title: "Start offset", className: "numeric desktop-only" },
    { title: "End offset", className: "numeric" },
    ...storageTitles.map((title) => ({ title, className: "numeric desktop-only" })),
  ];
  const visibleTable = dataTable("Partitions", columns, topic.partitions.slice(0, MAX_VISIBLE_PARTITIONS).map(toRow));
  if (topic.partitions.length <= MAX_VISIBLE_PARTITIONS) return visibleTable;
  return [
    visibleTable,
    h(
      "details",
      null,
      h("summary", null, `${pluralize(topic.partitions.length - MAX_VISIBLE_PARTITIONS, "more partition")}`),
      dataTable("More partitions", columns, topic.partitions.slice(MAX_VISIBLE_PARTITIONS).map(toRow)),
    ),
  ];
}

/**
 * True if a setting that is not listed as overridden still has a stored value, which tiered storage would use.
 * @param {string} key
 * @param {string} value
 */
function isInactiveTieringValue(key, value) {
  return /^(local_retention|remote_log)_/.test(key) && ![SAME_AS_TOTAL, "false"].includes(value);
}

/**
 * @param {Topic} topic
 * @param {() => void} refresh
 */
function openSettingsDialog(topic, refresh) {
  const settings = Object.entries(TOPIC_SETTINGS).filter(([key]) => key in topic.config);
  const initialValues = Object.fromEntries(
    settings.map(([key, setting]) => [
      key,
      topic.overridden.includes(key) || isInactiveTieringValue(key, topic.config[key] ?? "")
        ? setting.format(topic.config[key] ?? "")
        : "",
    ]),
  );
  const changedSettings = (/** @type {Record<string, string>} */ values) =>
    settings.filter(([key]) => values[key]?.trim() !== initialValues[key]);
  const buildBody = (/** @type {Record<string, string>} */ values) => {
    const config = Object.fromEntries(
      changedSettings(values).map(([key, setting]) => {
        const text = values[key]?.trim() ?? "";
        // Text that cannot be parsed is sent unchanged, so that the broker reports the error.
        return [key, text === "" ? null : (setting.parse(text) ?? text)];
      }),
    );
    const partitions = Number(values.partitions);
    const labelChanges = diffLabels(topic, values.labels ?? "");
    return {
      ...(partitions === topic.partition_count ? {} : { partitions }),
      ...(Object.keys(config).length > 0 ? { config } : {}),
      ...(Object.keys(labelChanges).length > 0 ? { labels: labelChanges } : {}),
    };
  };
  const url = apiUrl(["topics", topic.name]);
  const { dialog } = openDialog({
    title: `Settings of ${topic.name}`,
    submitLabel: "Save",
    content: [
      h("p", { class: "muted" }, "Leave a field empty to use the default."),
      settings.map(([key, setting]) =>
        formField(
          settingLabel(setting.label, key),
          h("input", {
            name: key,
            value: initialValues[key],
            placeholder: initialValues[key] ? "" : setting.format(topic.config[key] ?? ""),
            spellcheck: "false",
            autocomplete: "off",
          }),
          setting.hint,
        ),
      ),
      formField(
        "Partitions",
        h("input", { name: "partitions", type: "number", min: topic.partition_count, value: topic.partition_count }),
        "You can add partitions, but not remove them. Adding partitions changes which partition a key maps to.",
      ),
      formField(
        "Labels",
        h("textarea", { name: "labels", rows: 3, spellcheck: "false" }, formatLabels(topic.labels)),
        "One label per line, such as team=shop.",
      ),
    ],
    commands: (values) => {
      const body = buildBody(values);
      if (Object.keys(body).length === 0) return [cliCommand("topic describe", topic.name)];
      /** @type {[string, string][]} */
      const settingOptions = changedSettings(values).map(([key, { cliOption }]) => {
        const text = values[key]?.trim() ?? "";
        return text === "" ? ["--reset", key] : cliOption ? [cliOption, text] : ["--config", `${key}=${text}`];
      });
      const labelOptions = Object.entries(body.labels ?? {}).map(
        ([key, value]) => /** @type {[string, string]} */ (["--label", value === null ? `${key}-` : `${key}=${value}`]),
      );
      return [
        cliCommand("topic update", topic.name, ["--partitions", body.partitions], ...settingOptions, ...labelOptions),
        curlCommand("PATCH", url, body),
      ];
    },
    onSubmit: async (values) => {
      for (const [key, { label }] of changedSettings(values))
        if (key.endsWith("_ms")) requireDurationUnit(label, values[key]?.trim() ?? "");
      const body = buildBody(values);
      const save = async () => {
        if (Object.keys(body).length > 0) await apiRequest("PATCH", url, { body });
        dialog.close();
        refresh();
      };
      /** @type {{ warnings?: string[] }} */
      const { warnings = [] } = body.config ? await apiRequest("PATCH", url, { body: { ...body, dry_run: true } }) : {};
      const dataLossWarnings = warnings.filter((warning) => warning.startsWith(DATA_LOSS_PREFIX));
      if (dataLossWarnings.length === 0) return save();
      confirmDataLoss(topic, dataLossWarnings, save);
      return false;
    },
  });
}

/**
 * Asks for confirmation before saving settings that delete existing records.
 * @param {Topic} topic
 * @param {string[]} warnings
 * @param {() => Promise<void>} save
 */
function confirmDataLoss(topic, warnings, save) {
  openDialog({
    title: `Delete records from ${topic.name}?`,
    submitLabel: "Save and delete records",
    isDestructive: true,
    content: [
      warnings.map((warning) => h("p", { class: "impact warn" }, toSentence(warning.slice(DATA_LOSS_PREFIX.length)))),
      h("p", null, "This cannot be undone."),
    ],
    onSubmit: save,
  });
}

/** @param {Record<string, string>} labels */
function formatLabels(labels) {
  return Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .join("\n");
}

/**
 * Compares a topic's labels with the `key=value` lines in `text`. Returns the new value of each added or changed label,
 * and null for each removed label.
 * @param {Topic} topic
 * @param {string} text
 * @returns {Record<string, string | null>}
 */
function diffLabels(topic, text) {
  const lines = text.split(/\r?\n/).filter((line) => line.trim() !== "");
  const newLabels = new Map(
    lines.map((line) => {
      const [key = "", value = ""] = line.split(/=(.*)/s);
      return [key.trim(), value];
    }),
  );
  const removed = Object.keys(topic.labels).filter((key) => !newLabels.has(key));
  const changed = [...newLabels].filter(([key, value]) => topic.labels[key] !== value);
  return Object.fromEntries([...removed.map((key) => [key, null]), ...changed]);
}

/**
 * Asks for confirmation, then turns deletion protection on or off.
 * @param {Topic} topic
 * @param {() => void} refresh
 */
function openProtectionDialog(topic, refresh) {
  const url = apiUrl(["topics", topic.name]);
  const body = { protected: !topic.protected };
  openDialog({
    title: topic.protected ? `Remove protection from ${topic.name}?` : `Protect ${topic.name}?`,
    submitLabel: topic.protected ? "Remove protection" : "Protect topic",
    content: h(
      "p",
      null,
      topic.protected
        ? "Without protection, the topic can be deleted, and its retention can be reduced."
        : "While the topic is protected, it cannot be deleted, and its retention cannot be reduced.",
    ),
    commands: () => [
      cliCommand("topic update", topic.name, [topic.protected ? "--unprotect" : "--protect", true]),
      curlCommand("PATCH", url, body),
    ],
    onSubmit: async () => {
      await apiRequest("PATCH", url, { body });
      refresh();
    },
  });
}

/** @param {Topic} topic */
function openDeleteTopicDialog(topic) {
  const url = apiUrl(["topics", topic.name]);
  openDialog({
    title: `Delete ${topic.name}?`,
    submitLabel: "Delete topic",
    isDestructive: true,
    content: [
      h(
        "p",
        null,
        `The topic's records (${formatRecordCount(topic)}) become unavailable to all consumers. You can restore the topic for a limited time, unless its disk space or its replicas are needed.`,
      ),
      isTiered(topic) &&
        h("p", null, `After that, its data is also deleted from remote storage (${formatTopicSize(topic)}).`),
      formField(
        "Type the topic name to confirm",
        h("input", { name: "confirmation", spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
      ),
    ],
    commands: () => [cliCommand("topic delete", topic.name), curlCommand("DELETE", url)],
    onSubmit: async (values) => {
      if (values.confirmation !== topic.name) throw new Error("the name that you typed does not match the topic name");
      await apiRequest("DELETE", url);
      location.hash = pageUrl(["topics"]);
    },
  });
}
