// Renders the error that a worker reported for a job: a message, optionally followed by lines of stack frames.

import { h } from "./dom.js";

/**
 * Shows the first line of an error, which expands to the other lines.
 * @param {string | null} error
 * @param {{ isExpanded?: boolean }} [options]
 */
export function jobError(error, { isExpanded = false } = {}) {
  const [message, ...frames] = (error ?? "").trim().split(/\r?\n/);
  if (frames.length === 0) return message && h("div", { class: "job-error" }, message);
  return h(
    "details",
    { class: "job-error", open: isExpanded },
    h("summary", null, message),
    h("pre", null, frames.join("\n")),
  );
}
