// The secondary navigation of the queue-related pages, which share the "Queues" entry in the main navigation.

import { h } from "./dom.js";
import { pageUrl } from "./hash-routes.js";

/**
 * Page titles by route.
 * @type {Record<string, string>}
 */
const QUEUE_PAGES = {
  queues: "Queues",
  push: "Webhooks",
  "dead-letters": "Dead letters",
  scheduled: "Delayed records",
  crons: "Cron schedules",
};

/**
 * Returns the route of the main navigation entry to highlight for a page.
 * @param {string} route
 */
export function mainNavRoute(route) {
  if (route === "deleted-topics" || route === "mirrors") return "topics";
  return Object.hasOwn(QUEUE_PAGES, route) ? "queues" : route;
}

/** @param {string} currentRoute */
export function queueNav(currentRoute) {
  return h(
    "nav",
    { class: "subnav", "aria-label": "Queue pages" },
    Object.entries(QUEUE_PAGES).map(([route, title]) =>
      h("a", { href: pageUrl([route]), "aria-current": route === currentRoute && "page" }, title),
    ),
  );
}
