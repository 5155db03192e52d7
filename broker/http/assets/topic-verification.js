// The line of a topic's page that says when its stored data was last verified.

import { apiGet } from "./api.js";
import { h } from "./dom.js";
import { formatDateTime } from "./format.js";
import { withClusterAccess } from "./permissions.js";

const POLL_INTERVAL_MS = 60_000;

/**
 * @param {import("./page.js").Page} page
 * @param {string} topic
 */
export function topicVerification(page, topic) {
  const container = h("div");
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    hideLoading: true,
    // The line is omitted without the describe permission on the cluster, and during an upgrade.
    load: (signal) => withClusterAccess(() => apiGet(["scrubs"], { topic }, signal)).catch(() => null),
    render: (status) => {
      if (!status) return null;
      const verifiedMs = status.topics[0]?.verified_ms;
      const text = verifiedMs ? `Last verified: ${formatDateTime(verifiedMs)}` : "Not all replicas are verified.";
      return h("p", { class: "muted" }, text);
    },
  });
  return container;
}
