// Compares two lists of lines with the algorithm from Myers, "An O(ND) Difference Algorithm and Its Variations".

import { pluralize } from "./format.js";

/** @typedef {{ kind: "unchanged" | "added" | "removed" | "collapsed", text: string }} DiffLine */

/** Bounds the search, whose memory grows with the square of the number of added and removed lines. */
export const MAX_EDITS = 3000;
const CONTEXT_LINES = 4;

/**
 * Returns a shortest diff, or undefined if it needs more than {@link MAX_EDITS} added and removed lines.
 * @param {string[]} before
 * @param {string[]} after
 * @returns {DiffLine[] | undefined}
 */
export function diffLines(before, after) {
  /**
   * `reach[edits][removals]` is the number of lines of `before` that the best path with those counts consumes.
   * @type {Int32Array[]}
   */
  const reach = [];
  for (let edits = 0; edits <= MAX_EDITS; edits += 1) {
    const row = new Int32Array(edits + 1);
    reach.push(row);
    for (let removals = 0; removals <= edits; removals += 1) {
      const shift = edits - 2 * removals;
      let index = lastEdit(reach[edits - 1], removals).end;
      while (index < before.length && before[index] === after[index + shift]) index += 1;
      row[removals] = index;
      if (index === before.length && index + shift === after.length) return traceBack(before, after, reach, removals);
    }
  }
  return undefined;
}

/**
 * Chooses the edit that extends a path of the previous row furthest. `end` is the position in `before` after the edit.
 * @param {Int32Array | undefined} previousRow
 * @param {number} removals
 */
function lastEdit(previousRow, removals) {
  const byAddition = previousRow?.[removals] ?? 0;
  const byRemoval = (previousRow?.[removals - 1] ?? -1) + 1;
  return { isRemoval: byRemoval > byAddition, end: Math.max(byAddition, byRemoval) };
}

/**
 * @param {string[]} before
 * @param {string[]} after
 * @param {Int32Array[]} reach
 * @param {number} totalRemovals
 */
function traceBack(before, after, reach, totalRemovals) {
  /** @type {DiffLine[]} */
  const lines = [];
  let removals = totalRemovals;
  for (let edits = reach.length - 1; edits >= 0; edits -= 1) {
    const { isRemoval, end } = lastEdit(reach[edits - 1], removals);
    for (const text of before.slice(end, reach[edits]?.[removals]).reverse()) lines.push({ kind: "unchanged", text });
    if (isRemoval) {
      lines.push({ kind: "removed", text: before[end - 1] ?? "" });
      removals -= 1;
    } else if (edits > 0) {
      lines.push({ kind: "added", text: after[end - 1 + edits - 2 * removals] ?? "" });
    }
  }
  return lines.reverse();
}

/**
 * Replaces the unchanged lines that are far from any change with their count.
 * @param {DiffLine[]} lines
 */
export function collapseUnchanged(lines) {
  /** @type {DiffLine[][]} */
  const runs = [];
  for (const [index, line] of lines.entries()) {
    if (line.kind !== lines[index - 1]?.kind) runs.push([]);
    runs.at(-1)?.push(line);
  }
  return runs.flatMap((run, index) => {
    const start = index === 0 ? 0 : CONTEXT_LINES;
    const count = run.length - start - (index === runs.length - 1 ? 0 : CONTEXT_LINES);
    if (run[0]?.kind !== "unchanged" || count <= CONTEXT_LINES) return run;
    return run.toSpliced(start, count, { kind: "collapsed", text: pluralize(count, "unchanged line") });
  });
}
