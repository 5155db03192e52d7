// The section of a webhook's page that lists the delivery attempts in its log topic.

import { apiGet } from "./api.js";
import { dataTable, statusBadge } from "./components.js";
import { parseDeliveryLog } from "./delivery-log-entries.js";
import { h } from "./dom.js";
import { formatNumber, formatTime, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { jobActionButton } from "./job-actions.js";
import { skippedPartitionWarnings } from "./record-search.js";
import { parsePosition, recordPageUrl } from "./record-trace.js";

const POLL_INTERVAL_MS = 10_000;
const PAGE_SIZE = 25;
const TITLE = "Delivery log";

/**
 * Shows the log while the subscription has a log topic. Returns a function that refreshes it.
 * @param {import("./page.js").Page} page
 * @param {string} name the name of the subscription
 * @param {() => string | null | undefined} currentTopic
 * @param {HTMLElement} container
 */
export function pollDeliveryLog(page, name, currentTopic, container) {
  const before = page.query.get("before");
  const link = (/** @type {string} */ label, query = {}) =>
    h("a", { class: "button", href: pageUrl(["push", name], query) }, label);
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    load: async (signal) => {
      const topic = currentTopic();
      return topic ? apiGet(["topics", topic, "search"], { key: name, to: before, limit: PAGE_SIZE }, signal) : null;
    },
    render: (/** @type {import("./record-search.js").ResultPage | null} */ result) => {
      if (!result) return null;
      const { messages, next, unavailable } = result;
      const entries = parseDeliveryLog(messages, name);
      const skippedCount = messages.length - entries.length;
      return h(
        "section",
        null,
        h("h2", null, TITLE),
        skippedPartitionWarnings(unavailable),
        entries.length > 0
          ? attemptTable(name, entries, refresh)
          : h("p", { class: "muted" }, before || next ? "No attempts in this part of the log." : "No attempts yet."),
        skippedCount > 0 && h("p", { class: "muted" }, `Skipped ${pluralize(skippedCount, "unrelated record")}.`),
        (before || next) &&
          h(
            "p",
            { class: "pager" },
            before && link("Newest attempts"),
            next && link("Older attempts", { before: next }),
          ),
      );
    },
    renderNotFound: () => h("p", null, statusBadge("warn", `The log topic ${currentTopic()} does not exist.`)),
  });
  return refresh;
}

/**
 * @param {string} subscription
 * @param {import("./delivery-log-entries.js").DeliveryLogEntry[]} entries
 * @param {() => void} refresh
 */
function attemptTable(subscription, entries, refresh) {
  return dataTable(
    TITLE,
    [
      { title: "Record", className: "wrap" },
      { title: "Response", className: "wrap" },
      { title: "Attempt", className: "numeric desktop-only" },
      { title: "Duration", className: "numeric desktop-only" },
      { title: "webhook-id", className: "wrap desktop-only" },
      { title: "", className: "row-actions" },
    ],
    entries.map((entry) => {
      const position = parsePosition(entry.position);
      return {
        key: entry.id,
        cells: [
          [
            position ? h("a", { href: recordPageUrl(position) }, entry.position) : entry.position,
            h("small", null, formatTime(entry.time_ms)),
          ],
          [
            statusBadge(entry.succeeded ? "good" : "bad", entry.status || "No response"),
            h("small", { class: "line-clamp" }, entry.error_code),
          ],
          formatNumber(entry.attempt),
          `${formatNumber(entry.duration_ms)} ms`,
          h("span", { class: "line-clamp" }, entry.webhook_id),
          position && jobActionButton("resend", subscription, entry.position, refresh),
        ],
      };
    }),
  );
}
