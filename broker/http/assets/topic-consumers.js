// The table of the groups, queues and subscriptions that consume a topic, with their lag on that topic and its trend.

import { apiGet } from "./api.js";
import { commandBlock, dataTable, statusBadge } from "./components.js";
import { h } from "./dom.js";
import { formatNumber, formatTimeLag } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { trackLagTrend } from "./lag-trend.js";
import { cliCommand } from "./shell-commands.js";
import { groupStatus, queueStatus } from "./status.js";

/** @typedef {import("./api.js").Group} Group */
/** @typedef {import("./api.js").Queue} Queue */

const POLL_INTERVAL_MS = 10_000;
/** Each row needs its own request for the offsets, so the number of rows is limited. */
const MAX_ROWS = 20;

/**
 * @param {import("./page.js").Page} page
 * @param {string} topic
 * @param {HTMLElement} container
 */
export function pollTopicConsumers(page, topic, container) {
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    load: async (signal) => {
      const [{ groups }, { queues }] = await Promise.all([
        apiGet(["groups"], { recent: "true" }, signal),
        apiGet(["queues"], { limit: 1000 }, signal),
      ]);
      const topicGroups = groups.filter((/** @type {Group} */ group) => group.topics.includes(topic));
      const topicQueues = queues.filter((/** @type {Queue} */ queue) =>
        queue.topics.some((pattern) => matchesTopicPattern(pattern, topic)),
      );
      const apiPaths = [
        ...topicGroups.map((/** @type {Group} */ { group_id: name }) => ["groups", name]),
        ...topicQueues.map((/** @type {Queue} */ { name }) => ["queues", name]),
      ];
      /** @type {(Group | Queue)[]} */
      const consumers = await Promise.all(apiPaths.slice(0, MAX_ROWS).map((segments) => apiGet(segments, {}, signal)));
      return { consumers, omittedCount: apiPaths.length - consumers.length };
    },
    render: ({ consumers, omittedCount }) => {
      const rows = consumers.map((consumer) =>
        "group_id" in consumer
          ? consumerRow(["groups", consumer.group_id], groupStatus(consumer), consumer.partitions ?? [], topic)
          : consumerRow(
              [consumer.endpoint ? "push" : "queues", consumer.name],
              queueStatus(consumer),
              consumer.partitions,
              topic,
            ),
      );
      if (rows.length === 0)
        return [
          h("p", { class: "muted" }, "No group or queue consumes this topic. To consume it in a group, run:"),
          commandBlock(cliCommand("consume", topic, ["--group", "billing"], ["--follow", true])),
        ];
      return [
        dataTable(
          "Consumers of the topic",
          [
            { title: "Group or queue", className: "wrap" },
            { title: "Status" },
            { title: "Lag", className: "numeric" },
            { title: "Lag time", className: "numeric desktop-only" },
            { title: "", className: "wrap desktop-only" },
          ],
          rows,
        ),
        omittedCount > 0 &&
          h("p", null, h("a", { href: pageUrl(["groups"]) }, `and ${formatNumber(omittedCount)} more groups`)),
      ];
    },
  });
}

/**
 * Returns true if a topic matches a name or a pattern. In a pattern, `*` matches one dot-separated segment, and a final
 * `>` matches one or more.
 * @param {string} pattern
 * @param {string} topic
 */
function matchesTopicPattern(pattern, topic) {
  const patternSegments = pattern.split(".");
  const topicSegments = topic.split(".");
  const isOpenEnded = patternSegments.at(-1) === ">";
  if (isOpenEnded ? topicSegments.length < patternSegments.length : topicSegments.length !== patternSegments.length)
    return false;
  return patternSegments.every(
    (segment, index) =>
      segment === "*" || (isOpenEnded && index === patternSegments.length - 1) || segment === topicSegments[index],
  );
}

/**
 * @param {string[]} linkPath the route and the name of the consumer's page
 * @param {import("./status.js").Status} status
 * @param {{ topic: string, lag_records: number | null, lag_ms: number | null }[]} partitions
 * @param {string} topic
 */
function consumerRow(linkPath, status, partitions, topic) {
  const topicPartitions = partitions.filter((partition) => partition.topic === topic);
  const isLagKnown = topicPartitions.every((partition) => partition.lag_records !== null);
  const lag = isLagKnown ? topicPartitions.reduce((sum, partition) => sum + (partition.lag_records ?? 0), 0) : null;
  return {
    key: linkPath.join("/"),
    cells: [
      h("a", { href: pageUrl(linkPath) }, linkPath[1]),
      statusBadge(...status),
      formatNumber(lag),
      formatTimeLag(isLagKnown ? Math.max(0, ...topicPartitions.map((partition) => partition.lag_ms ?? 0)) : null),
      trackLagTrend(`${linkPath.join("/")} ${topic}`, lag),
    ],
  };
}
