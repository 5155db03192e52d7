// The page that lists deleted topics. A deleted topic can be restored until its records are purged.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { commandBlock, dataTable, emptyState, formField, openDialog } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatAgo, formatDuration } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { permissionButtons } from "./permissions.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").DeletedTopic} DeletedTopic */

const POLL_INTERVAL_MS = 10_000;

/** @param {import("./page.js").Page} page */
export function deletedTopicsPage(page) {
  const list = h("div");
  setChildren(
    page.container,
    page.title("Deleted topics", h("a", { class: "button", href: pageUrl(["topics"]) }, "All topics")),
    h(
      "p",
      { class: "muted" },
      "Restoring a topic also restores its records and committed offsets. A deleted topic is purged when the time to restore it runs out, or earlier if a disk is nearly full or other topics need its replicas.",
    ),
    list,
  );
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: list,
    load: (signal) => apiGet(["deleted-topics"], {}, signal),
    render: (/** @type {{ topics: DeletedTopic[] }} */ { topics }) =>
      topics.length === 0
        ? emptyState(
            "No topics to restore",
            h("p", null, "No topics were deleted recently."),
            commandBlock(cliCommand("topic list --deleted")),
          )
        : deletedTopicTable(topics, () => refresh()),
  });
}

/**
 * @param {DeletedTopic[]} topics
 * @param {() => void} refresh
 */
function deletedTopicTable(topics, refresh) {
  return dataTable(
    "Deleted topics",
    [
      { title: "Topic", className: "wrap" },
      { title: "Deleted" },
      { title: "Time left" },
      { title: "ID", className: "desktop-only" },
      { title: "" },
    ],
    topics.map((topic) => ({
      key: topic.topic_id,
      cells: [
        topic.name,
        formatAgo(topic.deleted_ms),
        topic.remaining_ms > 0 ? formatDuration(topic.remaining_ms) : "none",
        { content: topic.topic_id, className: "muted" },
        h(
          "div",
          { class: "actions" },
          permissionButtons("topic", topic.name)("create", "Restore…", () => openRestoreDialog(topic, refresh)),
          permissionButtons("topic", topic.name)("delete", "Purge…", () => openPurgeDialog(topic, refresh)),
        ),
      ],
    })),
  );
}

/**
 * @param {DeletedTopic} topic
 * @param {() => void} refresh
 */
function openRestoreDialog(topic, refresh) {
  // Empty if the topic keeps its name.
  const newName = (/** @type {Record<string, string>} */ values) => {
    const name = values.as?.trim() ?? "";
    return name === topic.name ? "" : name;
  };
  const restoreUrl = (/** @type {Record<string, string>} */ values) =>
    apiUrl(["topics", topic.name, "undelete"], { id: topic.topic_id, as: newName(values) });
  openDialog({
    title: `Restore ${topic.name}?`,
    submitLabel: "Restore topic",
    content: formField(
      "Restore as",
      h("input", {
        name: "as",
        value: topic.name,
        maxlength: 249,
        spellcheck: "false",
        autocomplete: "off",
        autocapitalize: "off",
      }),
      "Enter a different name if another topic now uses this one. Queues refer to their topics by name, so they do not follow a topic that is restored under a new name.",
    ),
    commands: (values) => [
      cliCommand("topic undelete", topic.name, ["--id", topic.topic_id], ["--as", newName(values)]),
      curlCommand("POST", restoreUrl(values)),
    ],
    onSubmit: async (values) => {
      const restored = await apiRequest("POST", restoreUrl(values));
      refresh();
      location.hash = pageUrl(["topics", restored.name]);
    },
  });
}

/**
 * @param {DeletedTopic} topic
 * @param {() => void} refresh
 */
function openPurgeDialog(topic, refresh) {
  const url = apiUrl(["deleted-topics", topic.name], { id: topic.topic_id });
  openDialog({
    title: `Purge ${topic.name}?`,
    submitLabel: "Purge topic",
    isDestructive: true,
    content: [
      h("p", null, "The records and committed offsets of this deleted topic are removed. You cannot undo this."),
      formField(
        "Type the topic name to confirm",
        h("input", { name: "confirmation", spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
      ),
    ],
    commands: () => [cliCommand("topic purge", topic.name, ["--id", topic.topic_id]), curlCommand("DELETE", url)],
    onSubmit: async (values) => {
      if (values.confirmation !== topic.name) throw new Error("the name that you typed does not match the topic name");
      await apiRequest("DELETE", url);
      refresh();
    },
  });
}
