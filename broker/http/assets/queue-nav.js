// Pages that belong together share one entry among the pages, and have a row of links of their own.

import { h } from "./dom.js";
import { to } from "./hash-routes.js";

/** By their names in addresses, the first of which stands for all. @type {Record<string, string>} */
const QUEUES = { queues: "Queues", push: "Push", "dead-letters": "Dead letters", scheduled: "Scheduled" };

/** The entry among the pages under which a page is found. @param {string} name */
export function entryOf(name) {
  if (name === "deleted-topics") return "topics";
  return Object.hasOwn(QUEUES, name) ? "queues" : name;
}

/** The row of links, of which one is open. @param {string} open */
export function kin(open) {
  return h(
    "nav",
    { class: "kin", "aria-label": "Queues and what belongs to them" },
    Object.entries(QUEUES).map(([name, title]) =>
      h("a", { href: to([name]), "aria-current": name === open && "page" }, title),
    ),
  );
}
