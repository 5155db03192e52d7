// The dead-letter pages: list the dead-letter topics, and inspect, redrive or drop the dead letters in one of them.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import {
  commandBlock,
  dataTable,
  emptyState,
  errorBox,
  formField,
  formValues,
  openDialog,
  selectInput,
  showToast,
} from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatAgo, formatDateTime, formatNumber, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { permissionButtons } from "./permissions.js";
import { queueNav } from "./queue-nav.js";
import { parsePosition, recordPageUrl } from "./record-trace.js";
import { keyPreview, recordDetails } from "./record-view.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").DeadLetter} DeadLetter */
/** @typedef {import("./api.js").DeadLetterTopic} DeadLetterTopic */
/** @typedef {{ reason?: string | null, key?: string | null, from?: string | null }} DeadLetterFilter */

const POLL_INTERVAL_MS = 15_000;
/** The API returns dead letters in partition order, so the console loads a large page and sorts it newest first. */
const PAGE_SIZE = 1000;
const INITIAL_ROWS = 50;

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
  const filter = Object.fromEntries(["reason", "key", "from"].map((name) => [name, page.query.get(name)]));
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
              actionButton("delete", "Redrive all…", () =>
                openRedriveOrDropDialog(topic, filter, "redrive", describeRedriveTarget(deadLetters, next), refresh),
              ),
              actionButton("delete", "Drop all…", () => openRedriveOrDropDialog(topic, filter, "drop", "", refresh), {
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
function filterForm(topic, { reason, key, from }) {
  const form = h(
    "form",
    { class: "search", role: "search", novalidate: true },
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
      { title: "Dead-lettered" },
      { title: "Reason", className: "wrap" },
      { title: "Original record", className: "wrap desktop-only" },
      { title: "Key", className: "wrap desktop-only" },
      { title: "Attempts", className: "numeric desktop-only" },
      { title: "" },
    ],
    deadLetters.map((deadLetter) => ({
      key: deadLetter.id,
      cells: [
        { content: formatAgo(deadLetter.time_ms), title: formatDateTime(deadLetter.time_ms) },
        [reasonLabel(deadLetter.reason), deadLetter.error && h("small", null, deadLetter.error)],
        deadLetter.origin,
        h("span", { class: "line-clamp" }, keyPreview(deadLetter)),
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
          ["Last error", deadLetter.error],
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
      recordDetails({ ...deadLetter, ...parsePositionOrDefault(deadLetter.id), timestamp_ms: deadLetter.time_ms }),
      h(
        "div",
        { class: "actions" },
        [
          /** @type {const} */ (["redrive", "primary", "Redrive…"]),
          /** @type {const} */ (["drop", "danger", "Drop…"]),
        ].map(([action, className, label]) =>
          h(
            "button",
            {
              type: "button",
              class: className,
              onclick: () => {
                dialog.close();
                openRedriveOrDropDialog(
                  topic,
                  { ids: [deadLetter.id] },
                  action,
                  describeRedriveTarget([deadLetter], null),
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

/**
 * Returns the end of the sentence that confirms a redrive, such as " to orders".
 * @param {DeadLetter[]} deadLetters
 * @param {string | null} next cursor of the next page, whose dead letters may come from other topics
 */
function describeRedriveTarget(deadLetters, next) {
  const topics = [...new Set(deadLetters.map(({ origin }) => parsePositionOrDefault(origin).topic))];
  return next === null && topics.length <= 3 ? ` to ${topics.join(", ")}` : " to their original topics";
}

/**
 * Asks for confirmation, then redrives or drops dead letters. A dry run shows how many are affected.
 * @param {string} topic
 * @param {DeadLetterFilter & { ids?: string[] }} filter
 * @param {"redrive" | "drop"} action
 * @param {string} targetText the result of {@link describeRedriveTarget}
 * @param {() => void} refresh
 */
function openRedriveOrDropDialog(topic, filter, action, targetText, refresh) {
  const url = apiUrl(["dlq", topic, action]);
  const body = Object.fromEntries(Object.entries(filter).filter(([, value]) => value));
  const preview = h("p", { class: action === "drop" ? "impact warn" : "impact", "aria-live": "polite" });
  const describeImpact = (/** @type {number} */ count) =>
    action === "drop"
      ? `This permanently drops ${pluralize(count, "dead letter")}.`
      : `This writes ${pluralize(count, "record")} back to ${count === 1 ? "its original topic" : "their original topics"}.`;
  apiRequest("POST", url, { body: { ...body, dry_run: true } }).then(
    ({ dead_letters: count }) => setChildren(preview, describeImpact(count)),
    (error) => setChildren(preview, errorBox(error)),
  );
  /** @type {[string, string | null | undefined][]} */
  const cliOptions = [
    ["--reason", filter.reason],
    ["--key", filter.key],
    ["--from", filter.from],
    ["--id", filter.ids?.[0]],
  ];
  openDialog({
    title: action === "drop" ? "Drop dead letters?" : "Redrive dead letters?",
    submitLabel: action === "drop" ? "Drop" : "Redrive",
    isDestructive: action === "drop",
    content: preview,
    commands: () => [cliCommand(`dlq ${action}`, topic, ...cliOptions), curlCommand("POST", url, body)],
    onSubmit: async () => {
      const { dead_letters: count } = await apiRequest("POST", url, { body });
      showToast(
        action === "drop"
          ? `${pluralize(count, "dead letter")} dropped.`
          : `${pluralize(count, "dead letter")} redriven${targetText}.`,
      );
      refresh();
    },
  });
}
