// Summarizes cluster problems by root cause. For example, a broker that is down is reported once, not once for each
// affected partition.

import { apiGet } from "./api.js";
import { isBrokerUp } from "./cluster.js";
import { capitalize, toSentence } from "./components.js";
import { formatTime, pluralize } from "./format.js";

/** @typedef {import("./api.js").Cluster} Cluster */
/** @typedef {import("./status.js").Issue} Issue */

/** Matches the entries of `Cluster.reasons` about partitions. The console describes those itself, with topic names. */
const PARTITION_REASON = /^(?:writes to|out-of-sync replicas in|the new leader of) \d+ partition/;

/**
 * Returns the time at which each down broker went down, by broker ID. The times come from the status history of a live
 * broker's `peers` health component.
 * @param {Cluster} cluster
 * @param {AbortSignal} signal
 * @returns {Promise<Map<number, number>>}
 */
export async function fetchDownSince({ brokers }, signal) {
  const downBrokers = brokers.filter((broker) => !isBrokerUp(broker));
  const observer = brokers.find(({ http_address: address }) => address === location.host) ?? brokers.find(isBrokerUp);
  if (downBrokers.length === 0 || !observer) return new Map();
  /** @type {import("./broker-health.js").BrokerHealth | null} */
  const health = await apiGet(["brokers", String(observer.id), "health"], {}, signal).catch(() => null);
  const changesNewestFirst = (health?.components.peers?.history ?? []).toReversed();
  /** @type {Map<number, number>} */
  const downSince = new Map();
  for (const { id } of downBrokers) {
    const idPattern = new RegExp(`\\b${id}\\b`);
    const mentionsBroker = (/** @type {{ message: string }} */ { message }) => idPattern.test(message);
    const lastUpIndex = changesNewestFirst.findIndex((change) => !mentionsBroker(change));
    const firstDownChange = changesNewestFirst[(lastUpIndex < 0 ? changesNewestFirst.length : lastUpIndex) - 1];
    if (firstDownChange) downSince.set(id, Date.parse(firstDownChange.time));
  }
  return downSince;
}

/**
 * Returns a headline for the cluster's health, a description of the impact, and the issues to list below them.
 * @param {Cluster} cluster
 * @param {Map<number, number>} downSince when each down broker went down, if known
 * @param {number} otherIssueCount number of issues that do not affect the cluster's health, such as lagging groups
 * @returns {{ title: string, detail: string, issues: Issue[] }}
 */
export function summarizeCluster(cluster, downSince, otherIssueCount) {
  const { health, reasons, brokers } = cluster;
  const downIds = brokers.filter((broker) => !isBrokerUp(broker)).map(({ id }) => id);
  const { offline, underReplicated } = unhealthyPartitions(cluster);
  if (downIds.length > 0) {
    const headline =
      downIds.length === 1 ? `Broker ${downIds[0]} is down` : `Brokers ${downIds.join(" and ")} are down`;
    const earliest = Math.min(...downIds.map((id) => downSince.get(id) ?? Number.POSITIVE_INFINITY));
    const title = `${headline}${Number.isFinite(earliest) ? ` (since ${formatTime(earliest)})` : ""}.`;
    const brokerIssues = downIds.map((id) => ({
      linkPath: ["brokers", String(id)],
      text: `Restart or replace broker ${id}`,
      command: ["broker describe", String(id)],
    }));
    return { title, detail: describeImpact(cluster), issues: brokerIssues };
  }
  if (health === "healthy") {
    const issueCount = pluralize(otherIssueCount, "issue");
    return {
      title: otherIssueCount === 0 ? "Cluster healthy." : `Brokers healthy. ${issueCount}.`,
      detail: "",
      issues: [],
    };
  }
  const [topReason = `the cluster is ${health}`, ...otherReasons] = reasons;
  const otherIssues = otherReasons
    .filter((reason) => !PARTITION_REASON.test(reason))
    .map((reason) => ({ text: capitalize(reason) }));
  /** @type {Issue[]} */
  const partitionIssues = [
    offline.length > 0 && {
      linkPath: ["topics"],
      text: `${formatPartitionCount(offline)} offline: ${listAffectedTopics(offline)}`,
    },
    underReplicated.length > 0 && {
      linkPath: ["topics"],
      text: `${formatPartitionCount(underReplicated)} under-replicated: ${listAffectedTopics(underReplicated)}`,
    },
  ].filter((issue) => issue !== false);
  return {
    title: toSentence(topReason),
    detail: describeImpact(cluster),
    issues: [...partitionIssues, ...otherIssues],
  };
}

/**
 * Returns the partitions that are offline (cannot accept writes), and the other under-replicated partitions.
 * @param {Cluster} cluster
 */
function unhealthyPartitions({
  leaderless,
  without_majority: withoutMajority = [],
  under_replicated: underReplicated,
}) {
  const offline = new Set([...leaderless, ...withoutMajority]);
  return { offline: [...offline], underReplicated: underReplicated.filter((name) => !offline.has(name)) };
}

/**
 * The broker lists at most 1,000 partitions, so a list of that length may be incomplete.
 * @param {string[]} partitions
 */
function formatPartitionCount(partitions) {
  return partitions.length >= 1000 ? "At least 1,000 partitions" : pluralize(partitions.length, "partition");
}

/**
 * Describes which operations are affected by the cluster's current problems.
 * @param {Cluster} cluster
 */
function describeImpact(cluster) {
  const { offline, underReplicated } = unhealthyPartitions(cluster);
  const sentences = [
    offline.length > 0 && `${formatPartitionCount(offline)} cannot accept writes: ${listAffectedTopics(offline)}.`,
    typeof cluster.stale_ms === "number" && "The metadata quorum is lost, so topics, groups and leaders cannot change.",
    offline.length === 0 && "All partitions are available for reads and writes.",
    underReplicated.length > 0 &&
      `${formatPartitionCount(underReplicated)} under-replicated: another broker failure could cause an outage.`,
  ];
  return sentences.filter(Boolean).join(" ");
}

/**
 * Names the topics of the given partitions, starting with the topic that has the most of them.
 * @param {string[]} partitions names such as `orders/3`
 */
function listAffectedTopics(partitions) {
  /** @type {Map<string, number>} */
  const countByTopic = new Map();
  for (const name of partitions) {
    const topic = name.slice(0, name.lastIndexOf("/"));
    countByTopic.set(topic, (countByTopic.get(topic) ?? 0) + 1);
  }
  const topics = [...countByTopic].sort(([, a], [, b]) => b - a).map(([topic]) => topic);
  return topics.length <= 3
    ? topics.join(", ")
    : `${topics.slice(0, 3).join(", ")} and ${topics.length - 3} more topics`;
}
