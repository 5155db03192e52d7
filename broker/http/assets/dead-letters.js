// The dead-letter pages: list the dead-letter topics, and inspect, redrive or drop the dead letters in one of them.

import { apiGet } from "./api.js";
import { commandBlock, dataTable, emptyState, formField, formValues, openDialog, selectInput } from "./components.js";
import { openDropDialog, openRedriveDialog } from "./dead-letter-dialogs.js";
import { h, setChildren } from "./dom.js";
import { formatAgo, formatDateTime, formatNumber } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { jobError } from "./job-error.js";
import { permissionButtons } from "./permissions.js";
import { queueNav } from "./queue-nav.js";
import { parsePosition, recordPageUrl } from "./record-trace.js";
import { keyPreview, recordDetails, valuePreview } from "./record-view.js";
import { cliCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").DeadLetter} DeadLetter */
/** @typedef {import("./api.js").DeadLetterTopic} DeadLetterTopic */
/** @typedef {Omit<import("./redrive-plan.js").Selection, "ids">} DeadLetterFilter */

const POLL_INTERVAL_MS = 15_000;
/** The API returns dead letters in partition order, so the console loads a large page and sorts it newest first. */
const PAGE_SIZE = 1000;
const INITIAL_ROWS = 50;
const FILTER_NAMES = ["queue", "reason", "key", "from"];

/** @type {[string, string][]} */
const REASON_OPTIONS = [
  ["", "Any reason"],
  ["attempts", "Max attempts reached"],
  ["expired", "Expired"],
  ["rejected", "Rejected"],
];
/** @type {[string, string][]} */
const TIME_RANGE_OPTIONS = [
  ["", "Any time"],
  ["@-15m", "Last 15 minutes"],
  ["@-1h", "Last hour"],
  ["@-1d", "Last 24 hours"],
];

/** @param {import("./page.js").Page} page */
export function deadLetterTopicListPage(page) {
  const body = h("div");
  setChildren(page.container, page.title("Dead letters"), queueNav("dead-letters"), body);
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: (signal) => apiGet(["dlq"], {}, signal),
    render: (/** @type {{ topics: DeadLetterTopic[] }} */ { topics }) =>
      topics.length === 0
        ? emptyState(
            "No dead letters",
            h(
              "p",
              null,
              "A queue's dead-letter topic receives the records that run out of attempts, expire or are rejected by a worker.",
            ),
            commandBlock(cliCommand("queue update", "billing", ["--max-attempts", 5], ["--dlq", "orders.dlq"])),
          )
        : dataTable(
            "Dead-letter topics",
            [
              { title: "Topic", className: "wrap" },
              { title: "Dead letters", className: "numeric" },
              { title: "Source queues", className: "wrap desktop-only" },
            ],
            topics.map(({ topic, dead_letters: deadLetterCount, queues }) => ({
              key: topic,
              cells: [
                h("a", { href: pageUrl(["dead-letters", topic]) }, topic),
                formatNumber(deadLetterCount),
                queues.join(", "),
              ],
            })),
          ),
  });
}

/** @param {import("./page.js").Page} page */
export function deadLetterTopicPage(page) {
  const topic = page.path[0] ?? "";
  const filter = Object.fromEntries([...page.query].filter(([name, value]) => value && FILTER_NAMES.includes(name)));
  const after = page.query.get("after");
  let rowLimit = INITIAL_ROWS;
  const showAll = () => {
    rowLimit = PAGE_SIZE;
    refresh();
  };
  const body = h("div", { class: "stack" });
  const actionButton = permissionButtons("topic", topic);
  setChildren(page.container, page.title(topic), filterForm(topic, filter), body);
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: (signal) => apiGet(["dlq", topic, "messages"], { ...filter, after, limit: PAGE_SIZE }, signal),
    render: (/** @type {{ dead_letters: DeadLetter[], next: string | null }} */ { dead_letters: deadLetters, next }) =>
      deadLetters.length === 0
        ? emptyState(
            "No matching dead letters",
            h("p", null, h("a", { href: pageUrl(["dead-letters"]) }, "All dead letters")),
          )
        : [
            h(
              "p",
              { class: "actions" },
              actionButton("delete", "Redrive all…", () => openRedriveDialog(topic, filter, refresh)),
              actionButton("delete", "Drop all…", () => openDropDialog(topic, filter, refresh), {
                class: "danger",
              }),
            ),
            deadLetterTable(topic, deadLetters.sort((a, b) => b.time_ms - a.time_ms).slice(0, rowLimit), () =>
              refresh(),
            ),
            deadLetters.length > rowLimit &&
              h(
                "p",
                null,
                h(
                  "button",
                  { type: "button", onclick: showAll },
                  `Show ${formatNumber(deadLetters.length - rowLimit)} more`,
                ),
              ),
            (after || next) &&
              h(
                "p",
                { class: "pager" },
                after && h("a", { class: "button", href: pageUrl(["dead-letters", topic], filter) }, "First page"),
                next &&
                  h(
                    "a",
                    { class: "button", href: pageUrl(["dead-letters", topic], { ...filter, after: next }) },
                    "Next page",
                  ),
              ),
          ],
    renderNotFound: () =>
      emptyState("Topic not found", h("p", null, h("a", { href: pageUrl(["dead-letters"]) }, "All dead letters"))),
  });
}

/**
 * @param {string} topic
 * @param {DeadLetterFilter} filter
 */
function filterForm(topic, { queue, reason, key, from }) {
  const form = h(
    "form",
    { class: "search", role: "search", novalidate: true },
    formField(
      "Queue",
      h("input", { name: "queue", value: queue, spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
    ),
    formField("Reason", selectInput("reason", REASON_OPTIONS, reason ?? "")),
    formField("Time range", selectInput("from", TIME_RANGE_OPTIONS, from ?? "")),
    formField(
      "Key",
      h("input", { name: "key", value: key, spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
    ),
    h("div", { class: "actions" }, h("button", { type: "submit", class: "primary" }, "Filter")),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    location.hash = pageUrl(["dead-letters", topic], formValues(form));
  };
  return form;
}

/** @param {string} reason */
function reasonLabel(reason) {
  return REASON_OPTIONS.find(([value]) => value === reason)?.[1] ?? reason;
}

/**
 * Builds a table of dead letters. Each row has a button that opens the details.
 * @param {string} topic the dead-letter topic
 * @param {DeadLetter[]} deadLetters
 * @param {() => void} refresh
 */
export function deadLetterTable(topic, deadLetters, refresh) {
  return dataTable(
    "Dead letters",
    [
      { title: "Queue", className: "wrap" },
      { title: "Reason", className: "wrap with-error" },
      { title: "Original record", className: "wrap record-column wide-only" },
      { title: "Key", className: "wrap desktop-only" },
      { title: "Value", className: "wrap desktop-only" },
      { title: "Attempts", className: "numeric desktop-only" },
      { title: "" },
    ],
    deadLetters.map((deadLetter) => ({
      key: deadLetter.id,
      cells: [
        [
          deadLetter.queue &&
            h("a", { href: pageUrl(["dead-letters", topic], { queue: deadLetter.queue }) }, deadLetter.queue),
          h("small", { title: formatDateTime(deadLetter.time_ms) }, formatAgo(deadLetter.time_ms)),
        ],
        [reasonLabel(deadLetter.reason), jobError(deadLetter.error)],
        deadLetter.origin,
        h("span", { class: "line-clamp" }, keyPreview(deadLetter)),
        h("span", { class: "line-clamp" }, valuePreview(deadLetter)),
        formatNumber(deadLetter.attempts),
        {
          className: "numeric",
          content: h(
            "button",
            {
              type: "button",
              class: "small",
              "aria-label": `Inspect ${deadLetter.id}`,
              onclick: () => openInspectDialog(topic, deadLetter, refresh),
            },
            "Inspect…",
          ),
        },
      ],
    })),
  );
}

/**
 * Shows a dead letter in full, with buttons to redrive or drop it.
 * @param {string} topic
 * @param {DeadLetter} deadLetter
 * @param {() => void} refresh
 */
function openInspectDialog(topic, deadLetter, refresh) {
  const { dialog } = openDialog({
    title: "Dead letter",
    content: [
      h(
        "dl",
        { class: "properties" },
        [
          ["Dead-lettered", `${formatDateTime(deadLetter.time_ms)} by ${deadLetter.queue}`],
          ["Reason", reasonLabel(deadLetter.reason)],
          ["Attempts", formatNumber(deadLetter.attempts)],
          [
            "Original record",
            parsePosition(deadLetter.origin)
              ? h("a", { href: recordPageUrl(parsePositionOrDefault(deadLetter.origin)) }, deadLetter.origin)
              : deadLetter.origin,
          ],
        ]
          .filter(([, value]) => value)
          .map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, value))),
      ),
      jobError(deadLetter.error, { isExpanded: true }),
      recordDetails({ ...deadLetter, ...parsePositionOrDefault(deadLetter.id), timestamp_ms: deadLetter.time_ms }),
      h(
        "div",
        { class: "actions" },
        [
          /** @type {const} */ ([openRedriveDialog, "primary", "Redrive…"]),
          /** @type {const} */ ([openDropDialog, "danger", "Drop…"]),
        ].map(([openConfirmation, className, label]) =>
          h(
            "button",
            {
              type: "button",
              class: className,
              onclick: () => {
                dialog.close();
                openConfirmation(
                  topic,
                  { ...(deadLetter.queue && { queue: deadLetter.queue }), ids: [deadLetter.id] },
                  refresh,
                );
              },
            },
            label,
          ),
        ),
      ),
    ],
  });
}

/** @param {string} text a record position such as `orders.dlq/0@12` */
function parsePositionOrDefault(text) {
  return parsePosition(text) ?? { topic: "", partition: 0, offset: 0 };
}
