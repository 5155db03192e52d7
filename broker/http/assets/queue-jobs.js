// The section of a queue's page that lists its unfinished jobs.

import { apiGet } from "./api.js";
import { capitalize, dataTable } from "./components.js";
import { h } from "./dom.js";
import { formatDuration, formatNumber, formatTime, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { jobActionButton } from "./job-actions.js";
import { jobError } from "./job-error.js";
import { formatPosition, recordPageUrl } from "./record-trace.js";
import { keyPreview, valuePreview } from "./record-view.js";

/**
 * @typedef {object} JobStatus
 * @property {string} topic
 * @property {number} partition
 * @property {number} offset
 * @property {string} state
 * @property {number} attempts
 * @property {string | null} worker
 * @property {string | null} last_error
 * @property {number | null} age_ms
 * @property {number | null} running_ms
 * @property {number | null} next_delivery_ms
 * @property {string | null} name the record's `job` header
 */
/** @typedef {JobStatus & import("./api.js").RecordContent} QueueJob */
/**
 * @typedef {object} JobPage
 * @property {QueueJob[]} jobs
 * @property {Record<string, number>} counts by state, for the whole queue
 * @property {string | null} next
 * @property {string[]} unavailable_partitions
 */

const POLL_INTERVAL_MS = 5000;
const PAGE_SIZE = 25;

/** The description of each state filter. Without a filter, the API lists every state except `waiting`. */
const STATE_DESCRIPTIONS = {
  "": "Delivered at least once, and not finished",
  running: "Held by a worker",
  retrying: "Waiting for another attempt",
  suspect: "May have crashed a worker",
  blocked: "Waiting for an earlier job with the same key",
  waiting: "Not delivered yet",
};

/**
 * @param {import("./page.js").Page} page
 * @param {string} route the first path segment of the page's URL
 * @param {string} name the name of the queue
 * @param {HTMLElement} container
 */
export function pollQueueJobs(page, route, name, container) {
  const [state, after] = [page.query.get("state") ?? "", page.query.get("after")];
  const listUrl = (query = {}) => pageUrl([route, name], { state, ...query });
  const link = (/** @type {string} */ label, query = {}) => h("a", { class: "button", href: listUrl(query) }, label);
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    load: (signal) => apiGet(["queues", name, "jobs"], { state, after, limit: PAGE_SIZE }, signal),
    render: (/** @type {JobPage} */ { jobs, counts = {}, next, unavailable_partitions: unavailable }) =>
      h(
        "section",
        null,
        h("h2", null, "Jobs"),
        stateFilters(state, counts, listUrl),
        unavailable.length > 0 &&
          h("p", null, `Jobs may be missing, because no leader responded for ${unavailable.join(", ")}.`),
        jobs.length > 0
          ? jobTable(name, jobs, refresh)
          : h(
              "p",
              { class: "muted" },
              `No ${after ? "more " : ""}${state || "started"} jobs. `,
              !state && counts.waiting
                ? h("a", { href: listUrl({ state: "waiting" }) }, `Show ${pluralize(counts.waiting, "waiting job")}`)
                : null,
            ),
        (after || next) &&
          h("p", { class: "pager" }, after && link("First page"), next && link("Next page", { after: next })),
      ),
    renderNotFound: () => null,
  });
}

/**
 * @param {string} selectedState
 * @param {Record<string, number>} counts
 * @param {(query: { state: string }) => string} listUrl
 */
function stateFilters(selectedState, counts, listUrl) {
  const startedCount = Object.values(counts).reduce((sum, count) => sum + count, 0) - (counts.waiting ?? 0);
  return h(
    "nav",
    { class: "subnav", "aria-label": "Job states" },
    Object.entries(STATE_DESCRIPTIONS).map(([state, title]) =>
      h(
        "a",
        { href: listUrl({ state }), title, "aria-current": state === selectedState && "page" },
        `${capitalize(state || "all started")} `,
        h("span", { class: "count" }, formatNumber(state ? (counts[state] ?? 0) : startedCount)),
      ),
    ),
  );
}

/**
 * @param {string} queue
 * @param {QueueJob[]} jobs
 * @param {() => void} refresh
 */
function jobTable(queue, jobs, refresh) {
  return dataTable(
    "Jobs",
    [
      { title: "Job", className: "wrap record-column" },
      { title: "State", className: "wrap with-error" },
      { title: "Key", className: "wrap desktop-only" },
      { title: "Value", className: "wrap wide-only" },
      { title: "Attempts", className: "numeric desktop-only" },
      { title: "Age", className: "numeric wide-only" },
      { title: "", className: "row-actions" },
    ],
    jobs.map((job) => {
      const position = formatPosition(job);
      const details = [describeTiming(job), job.worker && `worker ${job.worker}`].filter(Boolean).join(", ");
      return {
        key: position,
        cells: [
          [h("a", { href: recordPageUrl(job) }, position), h("span", { class: "line-clamp" }, job.name)],
          [h("div", null, job.state, " ", h("span", { class: "muted" }, details)), jobError(job.last_error)],
          // Null can also mean that the user may not read the topic, so it is not labeled as absent.
          h("span", { class: "line-clamp" }, (job.key ?? job.key_base64) && keyPreview(job)),
          h("span", { class: "line-clamp" }, (job.value ?? job.value_base64) && valuePreview(job)),
          formatNumber(job.attempts),
          formatDuration(job.age_ms),
          [
            ["retrying", "suspect"].includes(job.state) && jobActionButton("retry", queue, position, refresh),
            jobActionButton("cancel", queue, position, refresh),
          ],
        ],
      };
    }),
  );
}

/** @param {QueueJob} job */
function describeTiming({ running_ms: runningMs, next_delivery_ms: nextDeliveryMs }) {
  if (runningMs !== null) return `for ${formatDuration(runningMs)}`;
  return nextDeliveryMs === null ? "" : `at ${formatTime(nextDeliveryMs)}`;
}
