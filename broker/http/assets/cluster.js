// Fetches and caches the cluster status, and remembers the console URLs of the other brokers.

import { apiGet } from "./api.js";
import { setConnectionInfo } from "./shell-commands.js";

/** @typedef {import("./api.js").Cluster} Cluster */
/** @typedef {import("./api.js").Topic} Topic */

/** Several components of a page fetch the cluster status at about the same time, so they share one request. */
const CACHE_TTL_MS = 900;
const CONSOLES_STORAGE_KEY = "altair.consoles";

/** @type {{ requestedAt: number, response: Promise<Cluster> } | undefined} */
let cached;

/** @returns {Promise<Cluster>} */
export function fetchCluster() {
  if (!cached || performance.now() - cached.requestedAt > CACHE_TTL_MS) {
    const response = apiGet(["cluster"]).then((/** @type {Cluster} */ cluster) => {
      saveConsoleAddresses(cluster);
      setConnectionInfo({ address: (cluster.brokers.find(isBrokerUp) ?? cluster.brokers[0])?.grpc_address ?? "" });
      return cluster;
    });
    cached = { requestedAt: performance.now(), response };
    // Failures are not cached, so that a retry sends a new request.
    response.catch(() => (cached = undefined));
  }
  return cached.response;
}

/**
 * Saves the HTTP addresses of the live brokers, so that the console can link to them if this broker goes down.
 * @param {Cluster} cluster
 */
function saveConsoleAddresses({ brokers }) {
  const addresses = brokers.filter(isBrokerUp).map(({ id, http_address: address }) => [`broker ${id}`, address]);
  sessionStorage.setItem(CONSOLES_STORAGE_KEY, JSON.stringify(addresses));
}

/**
 * Returns a label and the URL of the current page for each other broker that was up at the last check.
 * @returns {[string, string][]}
 */
export function otherConsoleUrls() {
  /** @type {[string, string][]} */
  const saved = JSON.parse(sessionStorage.getItem(CONSOLES_STORAGE_KEY) ?? "[]");
  return saved
    .filter(([, address]) => address && address !== location.host)
    .map(([label, address]) => [label, `${location.protocol}//${address}/${location.hash}`]);
}

/** @param {{ state: string }} broker */
export function isBrokerUp({ state }) {
  return state === "alive" || state === "draining";
}

/**
 * @param {Cluster | undefined} cluster undefined if the user may not see the brokers, which then all count as up
 * @param {number | null} brokerId
 */
export function hasLiveBroker(cluster, brokerId) {
  return brokerId !== null && (cluster?.brokers.some((broker) => broker.id === brokerId && isBrokerUp(broker)) ?? true);
}

/**
 * Counts the partitions of a topic that are offline (cannot accept writes), and the other partitions that are
 * under-replicated. Leader metadata is stale in a cluster that has lost its quorum, so this also checks which brokers
 * are up.
 * @param {Topic} topic
 * @param {Cluster | undefined} cluster
 */
export function countUnhealthyPartitions({ partitions }, cluster) {
  const countLive = (/** @type {number[]} */ replicas) => replicas.filter((id) => hasLiveBroker(cluster, id)).length;
  const isOffline = (/** @type {import("./api.js").Partition} */ { leader, replicas }) =>
    !hasLiveBroker(cluster, leader) || 2 * countLive(replicas) <= replicas.length;
  const offline = partitions.filter(isOffline);
  const underReplicated = partitions.filter(
    (partition) =>
      !isOffline(partition) &&
      (partition.isr.length < partition.replicas.length || countLive(partition.replicas) < partition.replicas.length),
  );
  return { offline: offline.length, underReplicated: underReplicated.length };
}
