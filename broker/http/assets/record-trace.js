// What became of a message, as a line of steps.

import { get } from "./api.js";
import { terminal } from "./components.js";
import { h } from "./dom.js";
import { moment, universal } from "./format.js";
import { to } from "./hash-routes.js";
import { cli } from "./shell-commands.js";

/** @typedef {import("./api.js").TraceStep} TraceStep */
/** @typedef {{ topic: string, partition: number, offset: number }} Place */

const EVERY_MS = 10_000;

/** A place as it is written everywhere: shop.orders/1@327. @param {Place} place */
export function nameOf({ topic, partition, offset }) {
  return `${topic}/${partition}@${offset}`;
}

/** The page of a message. @param {Place} place */
export function pageOf({ topic, partition, offset }) {
  return to(["topics", topic, String(partition), String(offset)]);
}

/** The place that a text names, if it does. @param {string} text @returns {Place | undefined} */
export function placeIn(text) {
  const [, topic, partition, offset] = /^([\w.-]+)\/(\d+)\s*@\s*(\d+)$/.exec(text.trim()) ?? [];
  return topic === undefined ? undefined : { topic, partition: Number(partition), offset: Number(offset) };
}

/** @param {import("./page.js").Page} page @param {Place} place @param {HTMLElement} host */
export function watchLife(page, place, host) {
  const { topic, partition, offset } = place;
  page.watch({
    every: EVERY_MS,
    host,
    ask: (signal) =>
      get(["topics", topic, "partitions", String(partition), "messages", String(offset), "trace"], {}, signal),
    render: (/** @type {{ steps: TraceStep[] }} */ { steps }) => [
      h("ol", { class: "life" }, steps.map(drawn)),
      terminal(cli("message trace", nameOf(place))),
    ],
    missing: () => null,
  });
}

/** @param {TraceStep} step @param {number} at */
function drawn({ time_ms: time, group, what }, at) {
  return h(
    "li",
    { class: kindOf(what), "data-key": String(at) },
    h("strong", null, group ?? "the topic"),
    h("span", null, linked(what)),
    time !== null && h("time", { datetime: universal(time) }, moment(time)),
  );
}

/** @param {string} what */
function kindOf(what) {
  if (/^given up/.test(what)) return "bad";
  if (/^not |dropped/.test(what)) return "quiet";
  return /fail|again after/.test(what) ? "warn" : "good";
}

/** Places in a sentence lead to their messages. @param {string} what */
function linked(what) {
  return what.split(/([\w.-]+\/\d+@\d+)/).map((part) => {
    const place = placeIn(part);
    return place ? h("a", { href: pageOf(place) }, part) : part;
  });
}
