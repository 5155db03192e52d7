// Whether a number of open messages grows or shrinks, out of what this page saw of it.

import { brief, span } from "./format.js";

/** So far back it looks, and as long it waits before it says anything. */
const WINDOW_MS = 120_000;
const LEAST_MS = 8000;

/** @type {Map<string, { at: number, records: number }[]>} */
const seen = new Map();

/**
 * Notes a number, and says where it goes: "grows by 212 a second", "caught up in 4 minutes". Empty if that is not known yet, or if
 * nothing waits.
 * @param {string} name whose number it is
 * @param {number | null | undefined} records
 */
export function trend(name, records) {
  if (records === null || records === undefined) return "";
  const now = Date.now();
  const known = [...(seen.get(name) ?? []).filter(({ at }) => now - at < WINDOW_MS), { at: now, records }];
  seen.set(name, known);
  const [first] = known;
  if (!first || now - first.at < LEAST_MS) return "";
  return pace(records, ((records - first.records) * 1000) / (now - first.at));
}

/** Where so many open messages go that change by so many a second. @param {number} records @param {number} rate */
export function pace(records, rate) {
  if (records === 0) return "";
  if (Math.abs(rate) < Math.max(0.1, records / 100_000)) return "stays as it is";
  return rate > 0 ? `grows by ${brief(rate)} a second` : `caught up in ${span((records / -rate) * 1000)}`;
}
