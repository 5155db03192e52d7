// Computes the status labels of topics, groups, queues and brokers, so that all pages show the same status.

import { countUnhealthyPartitions } from "./cluster.js";
import { capitalize } from "./components.js";
import { formatDuration, pluralize } from "./format.js";

/** @typedef {"good" | "warn" | "bad" | "muted"} Severity */
/** @typedef {[severity: Severity, label: string]} Status */

/** A group or queue is reported as lagging when its lag time exceeds this threshold. */
const LAG_THRESHOLD_MS = 60_000;

/** @param {number | null | undefined} lagMs age of the oldest unprocessed record */
function isLagging(lagMs) {
  return (lagMs ?? 0) > LAG_THRESHOLD_MS;
}

/**
 * Old records are normal if most are running, or if a rate limits them. The broker's diagnosis covers those queues.
 * @param {import("./api.js").Queue} queue
 */
function isQueueLagging({ lag_ms: lagMs, lag_records: backlog, leased_records: inFlight, settings }) {
  return isLagging(lagMs) && !settings.rate && (backlog ?? 0) > 2 * (inFlight ?? 0);
}

/**
 * @param {import("./api.js").Topic} topic
 * @param {import("./api.js").Cluster | undefined} cluster
 * @returns {Status}
 */
export function topicStatus(topic, cluster) {
  const { offline, underReplicated } = countUnhealthyPartitions(topic, cluster);
  const total = topic.partitions.length;
  if (offline > 0) return ["bad", offline === total ? "Offline" : `${offline} of ${total} partitions offline`];
  if (underReplicated > 0) return ["warn", `${underReplicated} under-replicated`];
  return ["good", topic.read_only ? "Read-only" : "Ready"];
}

/**
 * @param {import("./api.js").Group} group
 * @returns {Status}
 */
export function groupStatus({ paused, state, lag_ms: lagMs, lag_records: lag, member_count: memberCount }) {
  if (paused) return ["warn", "Paused"];
  if (isLagging(lagMs)) return ["warn", memberCount === 0 ? "Lagging, no members" : "Lagging"];
  if (state === "stable") return lag === null ? ["muted", "Lag unknown"] : ["good", "Stable"];
  return state === "empty" ? ["muted", "No members"] : ["warn", capitalize(state)];
}

/**
 * Returns the topic that a route writes to, or undefined if the endpoint is a webhook.
 * @param {import("./api.js").Endpoint} endpoint
 */
export function routeTargetTopic({ url }) {
  return /^topic:(.*)/.exec(url)?.[1];
}

/**
 * @param {import("./api.js").Queue} queue a queue or a subscription
 * @returns {Status}
 */
export function queueStatus(queue) {
  const { paused, endpoint, lag_records: backlog } = queue;
  if (paused) return ["warn", "Paused"];
  if (endpoint?.circuit === "open") return ["bad", routeTargetTopic(endpoint) ? "Writes failing" : "Endpoint failing"];
  if (endpoint?.unreachable_since_ms) return ["bad", "Endpoint unreachable"];
  if (isQueueLagging(queue)) return ["warn", "Lagging"];
  if (backlog === null) return ["muted", "Unknown"];
  return ["good", "Active"];
}

/**
 * @param {import("./api.js").Broker} broker
 * @returns {Status}
 */
export function brokerStatus({ state }) {
  if (state === "alive") return ["good", "Up"];
  return state === "draining" ? ["warn", "Draining"] : ["bad", "Down"];
}

/**
 * @typedef {object} Issue a problem that is listed on the overview page
 * @property {string} text
 * @property {string[]} [linkPath] path segments of the console page with details
 * @property {string[]} [command] subcommand and arguments of the `altair-cli` command that shows details
 */

/**
 * Returns an issue for each lagging group, largest lag time first.
 * @param {import("./api.js").Group[]} groups
 */
export function groupIssues(groups) {
  return groups
    .filter((group) => !group.paused && isLagging(group.lag_ms))
    .sort((a, b) => (b.lag_ms ?? 0) - (a.lag_ms ?? 0))
    .map(({ group_id: name, lag_ms: lagMs, lag_records: lag }) => ({
      linkPath: ["groups", name],
      text: `Group ${name} is ${formatDuration(lagMs)} behind, with a lag of ${pluralize(lag ?? 0, "record")}`,
      command: ["group describe", name],
    }));
}

/**
 * Returns an issue for each queue or subscription that is lagging or has a failing endpoint, largest lag time first.
 * @param {import("./api.js").Queue[]} queues
 */
export function queueIssues(queues) {
  return queues
    .filter((queue) => !queue.paused && (isQueueLagging(queue) || queue.endpoint?.circuit === "open"))
    .sort((a, b) => (b.lag_ms ?? 0) - (a.lag_ms ?? 0))
    .map(({ name, lag_ms: lagMs, lag_records: backlog, endpoint }) => {
      const problem = endpoint?.circuit === "open" ? "has a failing endpoint" : `is ${formatDuration(lagMs)} behind`;
      const backlogText = pluralize(backlog ?? 0, "record");
      return {
        linkPath: [endpoint ? "push" : "queues", name],
        text: `${endpoint ? "Subscription" : "Queue"} ${name} ${problem}, with a backlog of ${backlogText}`,
        command: [endpoint ? "sub describe" : "queue describe", name],
      };
    });
}
