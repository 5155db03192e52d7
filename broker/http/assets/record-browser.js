// The page of messages: what to look for, and what was found.

import { choice, field, nothing, values } from "./components.js";
import { h, show } from "./dom.js";
import { to } from "./hash-routes.js";
import { follow } from "./live-tail.js";
import { write } from "./produce-dialog.js";
import { isForwards, read } from "./record-search.js";
import { typedIn, wanted } from "./search-query.js";
import { names } from "./topics.js";

/** @type {[string, string][]} */
const PLACES = [
  ["", "all, newest first"],
  ["@-15m", "the last 15 minutes"],
  ["@-1h", "the last hour"],
  ["@-1d", "the last day"],
  ["time", "since a time…"],
  ["earliest", "all, oldest first"],
  ["other", "from an offset on…"],
];

/** @param {import("./page.js").Page} page */
export function messages(page) {
  const topic = page.query.get("topic") ?? "";
  const from = page.query.get("from") ?? "";
  const typed = typedIn(page.query);
  const live = page.query.has("live");
  const results = h("div", { class: "results" });
  show(
    page.host,
    page.title(
      topic ? `Messages of ${topic}` : "Messages",
      h(
        "button",
        { type: "button", class: "main", onclick: () => write({ topic }), "aria-keyshortcuts": "w" },
        "Write a message",
      ),
    ),
    search(page, { topic, from, typed, live }),
    results,
  );
  const filters = { ...wanted(typed), partition: page.query.get("partition") };
  if (topic === "") choose(page, results);
  else if (live) follow(page, topic, filters, results);
  else read(page, { topic, from: /^-\d+$/.test(from) ? "" : from, filters }, results);
}

/** @param {import("./page.js").Page} page @param {{ topic: string, from: string, typed: string, live: boolean }} now */
function search(page, { topic, from, typed, live }) {
  const isTime = /^@\d/.test(from);
  const isOffset = isForwards(from) && from !== "earliest";
  const known = h("datalist", { id: "topics" });
  names("", page.signal).then(
    (found) => show(known, ...found.map((name) => h("option", { value: name }))),
    () => {},
  );
  const plain = { spellcheck: "false", autocomplete: "off", autocapitalize: "off" };
  const time = field(
    "Since",
    h("input", { name: "time", type: "datetime-local", step: 1, value: isTime ? local(from.slice(1)) : null }),
  );
  const place = field(
    "Offset",
    h("input", { name: "place", inputmode: "numeric", value: isOffset ? from : null, ...plain }),
  );
  const begin = choice("from", PLACES, isTime ? "time" : isOffset ? "other" : from);
  const reveal = () => {
    time.hidden = begin.value !== "time";
    place.hidden = begin.value !== "other";
  };
  begin.onchange = reveal;
  reveal();
  const go = (/** @type {boolean} */ follow) => {
    const asked = values(form);
    const start = { time: asked.time && `@${new Date(asked.time).toISOString()}`, other: asked.place?.trim() };
    const next = to(["messages"], {
      topic: asked.topic?.trim(),
      find: asked.find?.trim(),
      from: asked.from === "time" ? start.time : asked.from === "other" ? start.other : asked.from,
      partition: asked.partition?.trim(),
      ...(follow ? { live: 1 } : {}),
    });
    // The same search once more reads again.
    if (next === location.hash) window.dispatchEvent(new HashChangeEvent("hashchange"));
    else location.hash = next;
  };
  const form = h(
    "form",
    { class: "search", role: "search", novalidate: true },
    field("Topic", h("input", { name: "topic", value: topic, list: "topics", required: true, ...plain })),
    known,
    field("Find", h("input", { name: "find", value: typed, placeholder: "4711, or value.order = 4711", ...plain })),
    field("Range", begin),
    time,
    place,
    field(
      "Partition",
      h("input", {
        name: "partition",
        value: page.query.get("partition"),
        placeholder: "all",
        inputmode: "numeric",
        ...plain,
      }),
    ),
    h(
      "div",
      { class: "actions" },
      h("button", { type: "submit", class: live ? null : "main", name: "show" }, "Search"),
      h(
        "button",
        { type: "button", name: "live", "aria-pressed": String(live), onclick: () => go(!live) },
        live ? "Stop" : "Live",
      ),
    ),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    go(false);
  };
  return form;
}

/** A time as a field of the form wants it, on this machine's clock. @param {string} time */
function local(time) {
  const at = new Date(time);
  if (Number.isNaN(at.getTime())) return null;
  return new Date(at.getTime() - at.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/** What was typed before a topic was chosen is looked for there. @param {Event} event */
function keepTyped(event) {
  const link = /** @type {HTMLAnchorElement} */ (event.currentTarget);
  const typed = /** @type {HTMLInputElement | null} */ (document.querySelector("input[name=find]"));
  link.href = to(["messages"], { topic: link.textContent ?? "", find: typed?.value.trim() });
}

/**
 * @param {import("./page.js").Page} page
 * @param {HTMLElement} host
 */
async function choose(page, host) {
  const found = await names("", page.signal).catch(() => []);
  if (page.signal.aborted) return;
  const none = h(
    "p",
    null,
    "There is none yet. ",
    h("a", { href: to(["topics"]) }, "Create one"),
    ", then write and read here.",
  );
  const links = found
    .slice(0, 30)
    .map((name) => h("li", null, h("a", { href: to(["messages"], { topic: name }), onclick: keepTyped }, name)));
  show(host, nothing("Which topic?", found.length === 0 ? none : h("ul", { class: "choices" }, links)));
}
