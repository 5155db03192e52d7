// The overview for a user who may not describe the cluster: links to the topics, groups and queues that they can open.

import { apiGet } from "./api.js";
import { emptyState } from "./components.js";
import { h } from "./dom.js";
import { pageUrl } from "./hash-routes.js";

/** @typedef {{ name?: string, group_id?: string, endpoint?: object | null }} Resource */
/** @typedef {{ route: string, title: string, items: Resource[], hasMore: boolean }} ResourceList */

const MAX_LINKS = 10;
const TITLES = { topics: "Your topics", groups: "Your groups", queues: "Your queues" };

/**
 * @param {AbortSignal} signal
 * @returns {Promise<ResourceList[]>}
 */
export async function fetchVisibleResources(signal) {
  const lists = Object.entries(TITLES).map(async ([route, title]) => {
    const response = await apiGet([route], { limit: MAX_LINKS }, signal);
    return { route, title, items: response[route], hasMore: Boolean(response.next) };
  });
  return (await Promise.all(lists)).filter(({ items }) => items.length > 0);
}

/** @param {ResourceList[]} lists */
export function visibleResourceSections(lists) {
  return [
    h("h1", { tabindex: -1 }, "Overview"),
    h("p", { class: "muted" }, "Cluster health, brokers and rates require the describe permission on the cluster."),
    lists.length === 0 &&
      emptyState("You cannot open any topic, group or queue", h("p", null, "Ask an administrator for an ACL.")),
    lists.map(({ route, title, items, hasMore }) =>
      h(
        "section",
        null,
        h("h2", null, title),
        h(
          "ul",
          null,
          items.map(({ group_id: groupId = "", name = groupId, endpoint }) =>
            h("li", null, h("a", { href: pageUrl([endpoint ? "push" : route, name]) }, name)),
          ),
        ),
        hasMore && h("p", null, h("a", { href: pageUrl([route]) }, `All your ${route}`)),
      ),
    ),
  ];
}
