// The last hour of things, from brokers that remember it: charts on their pages, and a small line in lists.

import { chart, spark } from "./chart.js";
import { hour } from "./explain.js";

const EVERY_MS = 20_000;
/** How long a small line counts, and how many are asked for at a time. */
const KNOWN_MS = 60_000;
const AT_ONCE = 4;

/**
 * @param {import("./page.js").Page} page
 * @param {import("./api.js").Query} of `topic` or `group`
 * @param {{ title: string, names: string[], words: (number: number) => string }[]} drawings
 * @param {HTMLElement} host
 */
export function watchHour(page, of, drawings, host) {
  const charts = drawings.map(({ title, names, words }) => chart(title, names, words));
  page.watch({
    every: EVERY_MS,
    host,
    isExtra: true,
    ask: (signal) => hour(of, signal),
    render: (past) => {
      // One number makes no line.
      const isKnown = past && Object.values(past.series).some((series) => series.length > 1);
      if (isKnown) for (const one of charts) one.update(past);
      return isKnown && charts.map(({ element }) => element);
    },
    missing: () => null,
  });
}

/** @type {Map<string, { at: number, series: (number | null)[] }>} */
const known = new Map();
let asking = 0;

/**
 * A small line for a number of a thing; nothing until it is known, which the next look at the list shows.
 * @param {"topic" | "group"} kind
 * @param {string} name
 * @param {string} number the series
 * @param {AbortSignal} signal
 */
export function line(kind, name, number, signal) {
  const key = `${kind} ${name}`;
  const found = known.get(key);
  if (asking < AT_ONCE && (!found || Date.now() - found.at > KNOWN_MS)) {
    asking += 1;
    hour({ [kind]: name }, signal)
      .then((past) => known.set(key, { at: Date.now(), series: past?.series[number] ?? [] }))
      .catch(() => {})
      .finally(() => (asking -= 1));
  }
  return found && found.series.length > 1 && spark(found.series, `${number.replace("_", " ")} in the last hour`);
}
