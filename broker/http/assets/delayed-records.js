// The page that lists delayed records, which the broker writes to their topics when they are due.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { commandBlock, dataTable, emptyState, openDialog } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatDateTime, formatDuration, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { permissionButtons } from "./permissions.js";
import { queueNav } from "./queue-nav.js";
import { keyPreview, valuePreview } from "./record-view.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").DelayedRecord} DelayedRecord */

const POLL_INTERVAL_MS = 5000;
const PAGE_SIZE = 50;

/** @param {import("./page.js").Page} page */
export function delayedRecordsPage(page) {
  const after = page.query.get("after");
  const body = h("div", { class: "stack" });
  setChildren(page.container, page.title("Delayed records"), queueNav("scheduled"), body);
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: (signal) => apiGet(["schedules"], { after, limit: PAGE_SIZE }, signal),
    render: (/** @type {{ messages: DelayedRecord[], next: string | null, waiting: number }} */ response) =>
      response.messages.length === 0
        ? emptyState(
            "No delayed records",
            h("p", null, "A record that is produced with a delay is written to its topic once the delay has passed."),
            commandBlock(cliCommand("produce", "orders", "time for tea", ["--delay", "10m"])),
          )
        : [
            h(
              "p",
              { class: "muted" },
              `${pluralize(response.waiting, "delayed record is pending", "delayed records are pending")}.`,
            ),
            delayedRecordTable(response.messages, () => refresh()),
            (after || response.next) &&
              h(
                "p",
                { class: "pager" },
                after && h("a", { class: "button", href: pageUrl(["scheduled"]) }, "First page"),
                response.next &&
                  h("a", { class: "button", href: pageUrl(["scheduled"], { after: response.next }) }, "Next page"),
              ),
            commandBlock(cliCommand("delayed list")),
          ],
  });
}

/**
 * @param {DelayedRecord[]} records
 * @param {() => void} refresh
 */
function delayedRecordTable(records, refresh) {
  return dataTable(
    "Delayed records",
    [
      { title: "Due" },
      { title: "Topic", className: "wrap" },
      { title: "Key", className: "wrap desktop-only" },
      { title: "Value", className: "wrap desktop-only" },
      { title: "" },
    ],
    records.map((record) => ({
      key: record.id,
      cells: [
        [formatDateTime(record.deliver_at_ms), h("small", null, record.error ?? `in ${formatTimeUntilDue(record)}`)],
        h("a", { href: pageUrl(["topics", record.topic]) }, record.topic),
        h("span", { class: "line-clamp" }, keyPreview(record)),
        h("span", { class: "line-clamp" }, valuePreview(record)),
        {
          className: "numeric",
          content: permissionButtons("topic", record.topic)(
            "write",
            "Cancel…",
            () => openCancelDialog(record, refresh),
            { class: "small danger", "aria-label": `Cancel ${record.id}` },
          ),
        },
      ],
    })),
  );
}

/** @param {DelayedRecord} record */
function formatTimeUntilDue({ deliver_at_ms: dueMs }) {
  return formatDuration(Math.max(0, dueMs - Date.now()));
}

/**
 * @param {DelayedRecord} record
 * @param {() => void} refresh
 */
function openCancelDialog({ id, topic }, refresh) {
  const url = apiUrl(["schedules", id]);
  openDialog({
    title: "Cancel delayed record?",
    submitLabel: "Cancel record",
    closeLabel: "Keep record",
    isDestructive: true,
    content: h("p", null, `The record will be permanently deleted instead of being written to ${topic}.`),
    commands: () => [cliCommand("delayed cancel", id), curlCommand("DELETE", url)],
    onSubmit: async () => {
      await apiRequest("DELETE", url);
      refresh();
    },
  });
}
