// The page of one message: all of it, and what became of it.

import { get } from "./api.js";
import { copyButton, nothing } from "./components.js";
import { h, show } from "./dom.js";
import { to } from "./hash-routes.js";
import { nameOf, pageOf, watchLife } from "./record-trace.js";
import { whole } from "./record-view.js";

/** @typedef {import("./api.js").Message} Message */

/** What stands there changes never; it may be removed. */
const SELDOM_MS = 60_000;

/** @param {import("./page.js").Page} page */
export function message(page) {
  const [topic = "", partition = "", offset = ""] = page.path;
  const place = { topic, partition: Number(partition), offset: Number(offset) };
  const body = h("div", { class: "stack" });
  const past = h("section");
  const life = h("div", { class: "stack" });
  const beside = (/** @type {number} */ step, /** @type {string} */ text) =>
    place.offset + step >= 0 &&
    h(
      "a",
      { class: "button", href: pageOf({ ...place, offset: place.offset + step }), rel: step < 0 ? "prev" : "next" },
      text,
    );
  show(
    page.host,
    page.title(
      `${topic}/${partition} @ ${offset}`,
      beside(-1, "Before"),
      beside(1, "Next"),
      copyButton(location.href, "Copy link"),
    ),
    h("p", null, "A message of ", h("a", { href: to(["topics", topic]) }, topic)),
    body,
    past,
  );
  /** Tabs that somebody chose stay. @type {Node | undefined} */
  let built;
  page.watch({
    every: SELDOM_MS,
    host: body,
    ask: (signal) => get(["topics", topic, "messages"], { partition, from: offset, limit: 1 }, signal),
    render: (/** @type {{ messages: Message[] }} */ { messages: [found] }) => {
      if (found?.offset !== place.offset)
        return nothing(
          `There is no message at ${nameOf(place)}`,
          h("p", null, "It was removed by age, size or compaction, or is not written yet."),
          found && h("a", { class: "button", href: pageOf(found) }, `The next one is at ${found.offset}`),
        );
      if (!built) {
        built = whole(found);
        show(past, h("h2", null, "What became of it"), life);
        watchLife(page, place, life);
      }
      return built;
    },
    missing: () =>
      nothing("There is no such topic or partition", h("a", { class: "button", href: to(["topics"]) }, "All topics")),
  });
}
