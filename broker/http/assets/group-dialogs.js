// The pause, delete and offset reset dialogs that consumer groups, queues and subscriptions share.

import { ApiError, apiRequest } from "./api.js";
import { dataTable, errorBox, formField, openDialog, selectInput, showToast, showWarnings } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatNumber, pluralize, UNKNOWN } from "./format.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").OffsetChange} OffsetChange */
/** @typedef {{ topic: string, partition: number }} TopicPartition */
/**
 * @typedef {object} DialogTarget the consumer group, queue or subscription that a dialog acts on
 * @property {string} name
 * @property {"group" | "queue" | "sub"} subcommand the `altair-cli` subcommand that manages it
 * @property {string} url its API URL
 * @property {() => void} onDone called after the action has succeeded
 */

const DEBOUNCE_MS = 300;

/** @type {[string, string][]} */
const RESET_OPTIONS = [
  ["", "Select a position"],
  ["earliest", "Earliest: replay all records"],
  ["latest", "Latest: skip unprocessed records"],
  ["@-15m", "15 minutes ago"],
  ["@-1h", "1 hour ago"],
  ["@-1d", "1 day ago"],
  ["custom", "Offset or timestamp…"],
];

/**
 * Asks for confirmation, then pauses the target, or resumes it if it is paused.
 * @param {DialogTarget} target
 * @param {{ paused: boolean, title: string, description: string }} options
 */
export function openPauseDialog({ name, subcommand, url, onDone }, { paused, title, description }) {
  const action = paused ? "resume" : "pause";
  openDialog({
    title,
    submitLabel: paused ? "Resume" : "Pause",
    content: h("p", null, description),
    commands: () => [cliCommand(`${subcommand} ${action}`, name), curlCommand("POST", `${url}/${action}`)],
    onSubmit: async () => {
      await apiRequest("POST", `${url}/${action}`);
      onDone();
    },
  });
}

/**
 * @param {DialogTarget} target
 * @param {string} description explains the consequences
 */
export function openDeleteGroupDialog({ name, subcommand, url, onDone }, description) {
  openDialog({
    title: `Delete ${name}?`,
    submitLabel: subcommand === "sub" ? "Delete subscription" : "Delete",
    isDestructive: true,
    content: h("p", null, description),
    commands: () => [cliCommand(`${subcommand} delete`, name), curlCommand("DELETE", url)],
    onSubmit: async () => {
      /** @type {string[]} */
      const warnings = [];
      await apiRequest("DELETE", url, { onWarning: (warning) => warnings.push(warning) });
      showWarnings(warnings, onDone);
    },
  });
}

/**
 * Opens the dialog that resets offsets. A dry run previews how many records would be replayed or skipped.
 * @param {object} options
 * @param {string} options.name
 * @param {string[]} options.topics
 * @param {TopicPartition[]} [options.partitions] the partitions that can be reset individually
 * @param {TopicPartition} [options.preselected]
 * @param {string} options.url the API endpoint that resets the offsets
 * @param {string} [options.positionField] the request field for the new position
 * @param {(position: string, topic?: string, partition?: string) => string} options.command builds the CLI command
 * @param {() => void} options.onDone
 */
export function openResetOffsetsDialog({
  name,
  topics,
  partitions = [],
  preselected,
  url,
  positionField = "to",
  command,
  onDone,
}) {
  const preview = h("div", { "aria-live": "polite" });
  const customField = formField(
    "Offset or timestamp",
    h("input", { name: "position", spellcheck: "false", placeholder: "4711, -100 or @2026-11-20T10:00Z" }),
    "An offset (4711), a number of records before the end (-100), or a time (@2026-11-20T10:00Z).",
  );
  const selectedPosition = (/** @type {Record<string, string>} */ values) =>
    values.to === "custom" ? (values.position?.trim() ?? "") : (values.to ?? "");
  // The form has no topic field if there is only one topic, but a partition needs its topic.
  const selectedTopic = (/** @type {Record<string, string>} */ values) =>
    values.topic || (values.partition ? topics[0] : undefined);
  const buildBody = (/** @type {Record<string, string>} */ values) => ({
    topic: selectedTopic(values),
    partitions: values.partition ? [Number(values.partition)] : undefined,
    [positionField]: selectedPosition(values),
  });
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let debounceTimer;
  let latestPreviewId = 0;
  /**
   * Undefined during the first `onChange` call, which happens before `openDialog` returns.
   * @type {((isEnabled: boolean) => void) | undefined}
   */
  let setResetEnabled;
  const { setSubmitEnabled } = openDialog({
    title: `Reset offsets of ${name}`,
    submitLabel: "Reset offsets",
    isSubmitEnabled: false,
    content: [
      formField("Reset to", selectInput("to", RESET_OPTIONS)),
      customField,
      scopeFields(topics, partitions, preselected),
      preview,
    ],
    onChange: (values) => {
      customField.hidden = values.to !== "custom";
      clearTimeout(debounceTimer);
      latestPreviewId += 1;
      const previewId = latestPreviewId;
      // The button stays disabled until the preview for the current input is shown.
      setResetEnabled?.(false);
      debounceTimer = setTimeout(async () => {
        if (selectedPosition(values) === "") return setChildren(preview);
        const dryRun = await apiRequest("POST", url, { body: { ...buildBody(values), dry_run: true } }).then(
          ({ offsets }) => ({ content: resetPreview(offsets), succeeded: true }),
          (error) => ({ content: errorBox(error), succeeded: false }),
        );
        if (previewId !== latestPreviewId) return;
        setChildren(preview, dryRun.content);
        setResetEnabled?.(dryRun.succeeded);
      }, DEBOUNCE_MS);
    },
    commands: (values) => [
      command(selectedPosition(values) || "POSITION", selectedTopic(values), values.partition),
      curlCommand("POST", url, buildBody(values)),
    ],
    onSubmit: async (values) => {
      const { offsets } = await apiRequest("POST", url, { body: buildBody(values) });
      onDone();
      const error = partialResetError(
        offsets,
        "failed",
        "the other partitions were reset, and a retry resets them again",
      );
      if (error) throw error;
      showToast(`The offsets of ${name} were reset. ${summarizeReset(offsets).text}`);
    },
  });
  setResetEnabled = setSubmitEnabled;
}

/**
 * Builds the fields that limit an offset reset to one topic, and to one partition of that topic.
 * @param {string[]} topics
 * @param {TopicPartition[]} partitions
 * @param {TopicPartition | undefined} preselected
 */
function scopeFields(topics, partitions, preselected) {
  const topicOptions = topics.map((topic) => /** @type {[string, string]} */ ([topic, topic]));
  const topicSelect = selectInput("topic", [["", "All topics"], ...topicOptions], preselected?.topic);
  const partitionSelect = h("select", { name: "partition" });
  const listPartitions = () => {
    const topic = topics.length > 1 ? topicSelect.value : topics[0];
    const options = partitions
      .filter((entry) => entry.topic === topic)
      .map(({ partition }) => h("option", null, partition));
    setChildren(partitionSelect, h("option", { value: "" }, "All partitions"), options);
    partitionSelect.value = "";
    partitionSelect.disabled = options.length === 0;
  };
  topicSelect.oninput = listPartitions;
  listPartitions();
  if (preselected) partitionSelect.value = String(preselected.partition);
  return [
    topics.length > 1 && formField("Topic", topicSelect),
    partitions.length > 0 && formField("Partition", partitionSelect),
  ];
}

/**
 * Returns an error that names the partitions for which a reset failed (HTTP 207), or undefined if there are none.
 * @param {OffsetChange[]} changes
 * @param {"failed" | "would fail"} outcome
 * @param {string} hint
 */
function partialResetError(changes, outcome, hint) {
  const failed = changes.filter(({ error }) => error);
  if (failed.length === 0) return undefined;
  const names = failed.map(({ topic, partition }) => `${topic}/${partition}`).join(", ");
  const cause = failed[0]?.error;
  return new ApiError({ ...cause, detail: `the reset ${outcome} for ${names}: ${cause?.detail}`, hint });
}

/**
 * Describes how many records an offset reset replays and skips.
 * @param {OffsetChange[]} changes
 */
function summarizeReset(changes) {
  const sumPositive = (/** @type {(from: number, to: number) => number} */ distance) =>
    changes.reduce((sum, { from, to }) => sum + Math.max(0, to === null ? 0 : distance(from ?? to, to)), 0);
  const replayed = sumPositive((from, to) => from - to);
  const skipped = sumPositive((from, to) => to - from);
  const effects = [
    replayed > 0 && `replays ${pluralize(replayed, "record")}`,
    skipped > 0 && `skips ${pluralize(skipped, "record")}`,
  ]
    .filter(Boolean)
    .join(" and ");
  return { text: effects ? `This ${effects}.` : "No records are replayed or skipped.", skipsRecords: skipped > 0 };
}

/**
 * Shows the summary of an offset reset, and the old and new offset of each partition.
 * @param {OffsetChange[]} changes
 */
function resetPreview(changes) {
  const { text, skipsRecords } = summarizeReset(changes);
  const error = partialResetError(changes, "would fail", "the preview covers only the other partitions");
  return [
    error && errorBox(error),
    h("p", { class: skipsRecords ? "impact warn" : "impact" }, text),
    h(
      "details",
      null,
      h("summary", null, pluralize(changes.length, "partition")),
      dataTable(
        "Offset changes",
        [
          { title: "Partition", className: "wrap" },
          { title: "Current offset", className: "numeric" },
          { title: "New offset", className: "numeric" },
        ],
        changes.map((change) => ({
          key: `${change.topic}/${change.partition}`,
          cells: [
            `${change.topic}/${change.partition}`,
            change.from === null ? UNKNOWN : formatNumber(change.from),
            formatNumber(change.to),
          ],
        })),
      ),
    ),
  ];
}
