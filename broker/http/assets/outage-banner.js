// The banner that appears on every page while the cluster is unhealthy.

import { fetchCluster } from "./cluster.js";
import { h, setChildren } from "./dom.js";
import { formatDuration } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { summarizeCluster } from "./outage.js";
import { withClusterAccess } from "./permissions.js";

const POLL_INTERVAL_MS = 10_000;

/**
 * Polls the cluster status and updates the banner while the browser tab is visible.
 * @param {HTMLElement} container
 */
export function startOutageBanner(container) {
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  const poll = async () => {
    clearTimeout(timer);
    if (document.hidden) return;
    const cluster = await withClusterAccess(fetchCluster).catch(() => null);
    // If the request failed, the current page reports the error, so the banner is left unchanged.
    if (cluster) {
      const staleNote =
        typeof cluster.stale_ms === "number" && ` Cluster metadata is ${formatDuration(cluster.stale_ms)} old.`;
      const isUnhealthy = cluster.health !== "healthy" && cluster.health !== "degraded";
      setChildren(
        container,
        isUnhealthy &&
          h("p", null, h("a", { href: pageUrl([""]) }, summarizeCluster(cluster, new Map(), 0).title), staleNote),
      );
    }
    timer = setTimeout(poll, POLL_INTERVAL_MS);
  };
  document.addEventListener("visibilitychange", poll);
  poll();
}
