// Record positions (topic, partition and offset), and the timeline that shows a record's delivery history.

import { apiGet } from "./api.js";
import { commandBlock } from "./components.js";
import { h } from "./dom.js";
import { formatDateTime, formatIsoTime } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { cliCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").TraceStep} TraceStep */
/** @typedef {{ topic: string, partition: number, offset: number }} RecordPosition */

const POLL_INTERVAL_MS = 10_000;

/**
 * Formats a position in Altair's standard notation: `shop.orders/1@327`.
 * @param {RecordPosition} position
 */
export function formatPosition({ topic, partition, offset }) {
  return `${topic}/${partition}@${offset}`;
}

/** @param {RecordPosition} position */
export function recordPageUrl({ topic, partition, offset }) {
  return pageUrl(["topics", topic, String(partition), String(offset)]);
}

/**
 * Parses a position such as `shop.orders/1@327`. Returns undefined for any other text.
 * @param {string} text
 * @returns {RecordPosition | undefined}
 */
export function parsePosition(text) {
  const [, topic, partition, offset] = /^([\w.-]+)\/(\d+)\s*@\s*(\d+)$/.exec(text.trim()) ?? [];
  return topic === undefined ? undefined : { topic, partition: Number(partition), offset: Number(offset) };
}

/**
 * Polls the delivery history of a record and shows it in `container`.
 * @param {import("./page.js").Page} page
 * @param {RecordPosition} position
 * @param {HTMLElement} container
 */
export function pollRecordTrace(page, position, container) {
  const { topic, partition, offset } = position;
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    load: (signal) =>
      apiGet(["topics", topic, "partitions", String(partition), "messages", String(offset), "trace"], {}, signal),
    render: (/** @type {{ steps: TraceStep[] }} */ { steps }) => [
      h("ol", { class: "trace" }, steps.map(traceStepItem)),
      commandBlock(cliCommand("message trace", formatPosition(position))),
    ],
    renderNotFound: () => null,
  });
}

/**
 * @param {TraceStep} step
 * @param {number} index
 */
function traceStepItem({ time_ms: timeMs, group, description }, index) {
  return h(
    "li",
    { class: stepSeverity(description), "data-key": String(index) },
    h("strong", null, group ?? "Topic"),
    h("span", null, linkPositions(description)),
    timeMs !== null && h("time", { datetime: formatIsoTime(timeMs) }, formatDateTime(timeMs)),
  );
}

/**
 * Derives the severity of a step from the broker's description, because the API has no status field for steps.
 * @param {string} description
 */
function stepSeverity(description) {
  if (/^dead-lettered/.test(description)) return "bad";
  if (/^not |^unknown|dropped/.test(description)) return "muted";
  return /fail/.test(description) ? "warn" : "good";
}

/**
 * Turns each record position in a text into a link to that record.
 * @param {string} text
 */
function linkPositions(text) {
  return text.split(/([\w.-]+\/\d+@\d+)/).map((part) => {
    const position = parsePosition(part);
    return position ? h("a", { href: recordPageUrl(position) }, part) : part;
  });
}
