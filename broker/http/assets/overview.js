// The Overview page: cluster health, current issues, throughput and the busiest topics.

import { apiGet } from "./api.js";
import { brokerSummaryTable } from "./brokers.js";
import { lineChart } from "./chart.js";
import { fetchCluster } from "./cluster.js";
import { commandBlock, dataTable } from "./components.js";
import { h, setChildren } from "./dom.js";
import { causeItem, fetchClusterDiagnosis, fetchMetricHistory, mergeCauses } from "./explain.js";
import { formatBytes, formatCompact, formatDuration, formatNumber, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { fetchDownSince, summarizeCluster } from "./outage.js";
import { withClusterAccess } from "./permissions.js";
import { cliCommand } from "./shell-commands.js";
import { groupIssues, queueIssues } from "./status.js";
import { openCreateTopicDialog } from "./topics.js";
import { fetchVisibleResources, visibleResourceSections } from "./visible-resources.js";

/** @typedef {import("./api.js").Cluster} Cluster */
/** @typedef {import("./api.js").Stats} Stats */
/** @typedef {import("./status.js").Issue} Issue */
/** @typedef {import("./explain.js").Diagnosis} Diagnosis */
/** @typedef {import("./explain.js").MetricHistory} MetricHistory */

const POLL_INTERVAL_MS = 5000;
const SLOW_POLL_INTERVAL_MS = 15_000;
const MAX_VISIBLE_ISSUES = 8;
const MAX_BUSIEST_TOPICS = 6;

/** @param {import("./page.js").Page} page */
export function overviewPage(page) {
  document.title = "Overview · Altair";
  const recordsChart = lineChart("Records per second", ["records_in", "records_out"], formatCompact);
  const bytesChart = lineChart("Bytes per second", ["bytes_in", "bytes_out"], formatBytes);
  /**
   * The data that is refreshed every `SLOW_POLL_INTERVAL_MS`.
   * @type {{ lagIssues: Issue[], lastHour: MetricHistory | null }}
   */
  let slowData = { lagIssues: [], lastHour: null };
  let slowDataFetchedAt = 0;
  const body = h("div", { class: "stack" });
  setChildren(page.container, body);
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: async (signal) => {
      /** @type {[Cluster | undefined, Stats | undefined, Diagnosis | null | undefined]} */
      const [cluster, stats, diagnosis = null] = await Promise.all([
        withClusterAccess(fetchCluster),
        withClusterAccess(() => apiGet(["stats"], {}, signal)),
        withClusterAccess(() => fetchClusterDiagnosis(signal)),
      ]);
      if (!cluster || !stats) return { resources: await fetchVisibleResources(signal) };
      const downSince = diagnosis ? new Map() : await fetchDownSince(cluster, signal);
      // Lag is more expensive to compute and changes slowly, so it is polled less often.
      if (Date.now() - slowDataFetchedAt >= SLOW_POLL_INTERVAL_MS) {
        const [{ groups }, { queues }, lastHour] = await Promise.all([
          apiGet(["groups"], { recent: "true" }, signal),
          apiGet(["queues"], { limit: 1000 }, signal),
          fetchMetricHistory({}, signal),
        ]);
        slowData = { lagIssues: [...queueIssues(queues), ...groupIssues(groups)], lastHour };
        slowDataFetchedAt = Date.now();
      }
      return { cluster, stats, diagnosis, downSince };
    },
    render: ({ resources, cluster, stats, diagnosis, downSince }) => {
      if (resources) return visibleResourceSections(resources);
      for (const chart of [recordsChart, bytesChart])
        chart.update(longerHistory(slowData.lastHour, historyFromStats(stats)));
      return [
        healthSection(cluster, diagnosis, downSince, slowData.lagIssues),
        cluster.topics === 0 && gettingStartedSteps(),
        cluster.topics > 0 && h("div", { class: "charts" }, recordsChart.element, bytesChart.element),
        h(
          "div",
          { class: "two-columns" },
          cluster.topics > 0 && h("section", null, busiestTopics(stats)),
          h("section", null, h("h2", null, "Brokers"), brokerSummaryTable(cluster.brokers)),
        ),
      ];
    },
  });
}

/**
 * Converts the ten minutes of history in the statistics to chart data. This is the fallback for brokers that do not
 * provide the last hour.
 * @param {Stats} stats
 * @returns {MetricHistory}
 */
function historyFromStats({ history }) {
  const series = (/** @type {string} */ name) =>
    history.map((sample) => Number(Reflect.get(sample, `${name}_per_second`)));
  const seriesNames = ["records_in", "records_out", "bytes_in", "bytes_out"];
  return {
    step_ms: 5000,
    time_ms: history.at(-1)?.time_ms ?? Date.now(),
    series: Object.fromEntries(seriesNames.map((name) => [name, series(name)])),
    events: [],
  };
}

/**
 * Returns the history that covers more time. `lastHour` can be the shorter one just after the brokers have started.
 * @param {MetricHistory | null} lastHour
 * @param {MetricHistory} lastMinutes
 */
function longerHistory(lastHour, lastMinutes) {
  const durationMs = (/** @type {MetricHistory} */ { series, step_ms: stepMs }) =>
    (series.records_in ?? []).length * stepMs;
  return lastHour && durationMs(lastHour) > durationMs(lastMinutes) ? lastHour : lastMinutes;
}

/**
 * Builds the health headline and the list of issues.
 * @param {Cluster} cluster
 * @param {Diagnosis | null} diagnosis the broker's diagnosis of the cluster, if available
 * @param {Map<number, number>} downSince
 * @param {Issue[]} lagIssues shown only if there is no diagnosis
 */
function healthSection(cluster, diagnosis, downSince, lagIssues) {
  const isHealthy = cluster.health === "healthy";
  const causes = mergeCauses(diagnosis?.causes ?? []);
  const issueCount = diagnosis ? causes.length : lagIssues.length;
  const { title, detail, issues: clusterIssues } = summarizeCluster(cluster, downSince, issueCount);
  // During an outage, prefer the broker's diagnosis, which is based on more information than the console has.
  const [headline = title, ...details] = diagnosis && !isHealthy ? diagnosis.lines : [title, detail];
  const issues = diagnosis ? [] : [...clusterIssues, ...lagIssues];
  const severityClass =
    isHealthy && issueCount === 0 ? "" : isHealthy || cluster.health === "degraded" ? "degraded" : "unhealthy";
  return h(
    "section",
    { class: "cluster-health" },
    h(
      "div",
      { class: `health-headline ${severityClass}` },
      h("h1", { tabindex: -1 }, headline),
      details.filter(Boolean).map((line) => h("p", null, line)),
      h("p", null, describeClusterSize(cluster)),
    ),
    issueCount + issues.length > 0 && h("h2", null, "Issues"),
    causes.length > 0 && [
      h("ol", { class: "causes" }, causes.slice(0, MAX_VISIBLE_ISSUES).map(causeItem)),
      causes.length > MAX_VISIBLE_ISSUES &&
        collapsedList(
          causes.length - MAX_VISIBLE_ISSUES,
          h("ol", { class: "causes" }, causes.slice(MAX_VISIBLE_ISSUES).map(causeItem)),
        ),
    ],
    issues.length > 0 && [
      h("ul", { class: "issues" }, issues.slice(0, MAX_VISIBLE_ISSUES).map(issueItem)),
      issues.length > MAX_VISIBLE_ISSUES &&
        collapsedList(
          issues.length - MAX_VISIBLE_ISSUES,
          h("ul", { class: "issues" }, issues.slice(MAX_VISIBLE_ISSUES).map(issueItem)),
        ),
    ],
    !isHealthy && commandBlock(cliCommand("cluster health")),
  );
}

/**
 * @param {number} itemCount
 * @param {Element} list
 */
function collapsedList(itemCount, list) {
  return h("details", null, h("summary", null, `${formatNumber(itemCount)} more`), list);
}

/** @param {Issue} issue */
function issueItem({ linkPath, text, command: [subcommand = "", ...args] = [] }) {
  return h(
    "li",
    { "data-key": text },
    linkPath ? h("a", { href: pageUrl(linkPath) }, text) : h("span", null, text),
    subcommand && commandBlock(cliCommand(subcommand, ...args)),
  );
}

/** @param {Cluster} cluster */
function describeClusterSize({ cluster_name: name, topics, brokers, stale_ms: staleMs, ...counts }) {
  const partitions = counts.partitions - counts.internal_partitions;
  const topicCounts =
    topics === 0 ? "no topics yet" : `${pluralize(topics, "topic")}, ${pluralize(partitions, "partition")}`;
  const singleBrokerNote =
    brokers.length === 1
      ? ". A single broker is fine for evaluation. Run three brokers to tolerate a broker failure."
      : "";
  const staleNote =
    typeof staleMs === "number"
      ? ` This metadata is ${formatDuration(staleMs)} old, because there is no quorum to confirm it.`
      : "";
  return `${name}: ${pluralize(brokers.length, "broker")}, ${topicCounts}${singleBrokerNote}${staleNote && `.${staleNote}`}`;
}

/** The guide that is shown for an empty cluster. Only the first step has a button, because the others need a topic. */
function gettingStartedSteps() {
  return h(
    "ol",
    { class: "getting-started" },
    h(
      "li",
      null,
      h("h2", null, "Create a topic"),
      h("p", null, "A topic is a named log of records."),
      h("button", { type: "button", class: "primary", onclick: openCreateTopicDialog }, "Create topic"),
      commandBlock(cliCommand("topic create", "orders")),
    ),
    h(
      "li",
      null,
      h("h2", null, "Produce a record"),
      h(
        "p",
        null,
        "Use the button on the topic's page to produce a record. The broker acknowledges the record once it is stored.",
      ),
      commandBlock(cliCommand("produce", "orders", "hello")),
    ),
    h(
      "li",
      null,
      h("h2", null, "Consume the record"),
      h("p", null, "The record appears on the topic's page immediately. Consuming a record does not remove it."),
      commandBlock(cliCommand("consume", "orders")),
    ),
  );
}

/** @param {Stats} stats */
function busiestTopics(stats) {
  const activeTopics = stats.topics.filter((topic) => topic.records_per_second > 0).slice(0, MAX_BUSIEST_TOPICS);
  return [
    h("h2", null, "Busiest topics"),
    activeTopics.length === 0
      ? h("p", { class: "muted" }, "No records are being produced.")
      : dataTable(
          "Busiest topics",
          [
            { title: "Topic", className: "wrap" },
            { title: "Records/s", className: "numeric" },
            { title: "Bytes/s", className: "numeric" },
          ],
          activeTopics.map((topic) => ({
            key: topic.name,
            cells: [
              h("a", { href: pageUrl(["topics", topic.name]) }, topic.name),
              formatCompact(topic.records_per_second),
              formatBytes(topic.bytes_per_second),
            ],
          })),
        ),
    h("p", { class: "muted" }, `${pluralize(stats.connections, "client connection")}`),
  ];
}
