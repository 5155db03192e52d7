// The section of a queue's page that lists its running and retrying records.

import { apiGet } from "./api.js";
import { dataTable } from "./components.js";
import { h } from "./dom.js";
import { formatDateTime, formatDuration, formatNumber } from "./format.js";
import { pageUrl } from "./hash-routes.js";

/**
 * @typedef {object} QueueJob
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
 * @property {string | null} [value]
 */

const POLL_INTERVAL_MS = 5000;
const PAGE_SIZE = 25;
const TITLE = "Running and retrying jobs";

/**
 * @param {import("./page.js").Page} page
 * @param {string} name the name of the queue
 * @param {HTMLElement} container
 */
export function pollQueueJobs(page, name, container) {
  const after = page.query.get("after");
  const link = (/** @type {string} */ label, query = {}) =>
    h("a", { class: "button", href: pageUrl(["queues", name], query) }, label);
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    load: (signal) => apiGet(["queues", name, "jobs"], { after, limit: PAGE_SIZE }, signal),
    render: (/** @type {{ jobs: QueueJob[], next: string | null, unavailable_partitions: string[] }} */ response) => {
      const { jobs, next, unavailable_partitions: unavailable } = response;
      return h(
        "section",
        null,
        h("h2", null, TITLE),
        unavailable.length > 0 &&
          h("p", null, `Jobs may be missing, because no leader responded for ${unavailable.join(", ")}.`),
        jobs.length === 0 ? h("p", { class: "muted" }, "No jobs.") : jobTable(jobs),
        (after || next) &&
          h("p", { class: "pager" }, after && link("First page"), next && link("Next page", { after: next })),
      );
    },
    renderNotFound: () => null,
  });
}

/** @param {QueueJob[]} jobs */
function jobTable(jobs) {
  return dataTable(
    TITLE,
    [
      { title: "Record", className: "wrap" },
      { title: "State", className: "wrap" },
      { title: "Attempts", className: "numeric" },
      { title: "Age", className: "numeric desktop-only" },
      { title: "Worker", className: "wrap desktop-only" },
      { title: "Value", className: "wrap desktop-only" },
      { title: "Last error", className: "wrap desktop-only" },
    ],
    jobs.map((job) => {
      const { topic, partition, offset } = job;
      const location = `${topic}/${partition}@${offset}`;
      return {
        key: location,
        cells: [
          h("a", { href: pageUrl(["messages"], { topic, partition, from: offset }) }, location),
          [job.state, h("small", null, describeTiming(job))],
          formatNumber(job.attempts),
          formatDuration(job.age_ms),
          job.worker ?? "",
          h("span", { class: "line-clamp" }, job.value ?? ""),
          h("span", { class: "line-clamp" }, job.last_error ?? ""),
        ],
      };
    }),
  );
}

/** @param {QueueJob} job */
function describeTiming({ running_ms: runningMs, next_delivery_ms: nextDeliveryMs }) {
  if (runningMs !== null) return `for ${formatDuration(runningMs)}`;
  return nextDeliveryMs === null ? "" : `at ${formatDateTime(nextDeliveryMs)}`;
}
