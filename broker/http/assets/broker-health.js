// What of a broker works: each part with its rates, and when its state changed.

import { sentence, state, table } from "./components.js";
import { h } from "./dom.js";
import { brief, moment, size, universal } from "./format.js";

/** @typedef {{ time: string, status: string, message: string }} Change */
/** @typedef {{ status: string, message: string, details: Record<string, unknown>, rates: Record<string, number>, history: Change[] }} Part */
/** @typedef {{ status: string, components: Record<string, Part> }} Health */

/** @type {Record<string, "good" | "warn" | "bad">} */
const KINDS = { healthy: "good", degraded: "warn", unhealthy: "bad" };
/** @type {Record<string, string>} */
const NAMES = {
  wal: "Write-ahead log",
  partition_logs: "Partition logs",
  raft_groups: "Raft groups",
  metadata: "Metadata",
  peers: "Other brokers",
  clock: "Clock",
  disk: "Disk",
  writes: "Writes",
  connections: "Connections",
  push: "Push",
  caches: "Caches",
};

/** @param {Health} health */
export function parts({ components }) {
  const worst = Object.keys(KINDS);
  const all = Object.entries(components).sort(([, a], [, b]) => worst.indexOf(b.status) - worst.indexOf(a.status));
  return table(
    "Parts of the broker",
    [
      { title: "Part" },
      { title: "State", kind: "name" },
      { title: "A second", kind: "wide" },
      { title: "Since", kind: "name" },
    ],
    all.map(([name, part]) => ({
      key: name,
      cells: [NAMES[name] ?? name, said(part), rates(part), past(part)],
    })),
  );
}

/** @param {{ status: string, message: string }} said */
function said({ status, message }) {
  return [
    state(KINDS[status] ?? "quiet", sentence(status).slice(0, -1)),
    message && h("small", null, sentence(message)),
  ];
}

/** @param {Part} part */
function rates({ rates }) {
  const all = Object.entries(rates).map(([name, rate]) => {
    const what = name.replace("_per_second", "").replaceAll("_", " ");
    if (what === "bytes") return size(rate);
    const number = brief(rate);
    return `${number} ${number === "1" ? what.replace(/s$/, "") : what}`;
  });
  return all.join(", ");
}

/** When the part got its state; what was before is behind a click. @param {Part} part */
function past({ history }) {
  const [now, ...before] = history.toReversed();
  if (!now) return "";
  if (before.length === 0) return when(now);
  return h(
    "details",
    null,
    h("summary", null, when(now)),
    h(
      "ul",
      null,
      before.map((change) => h("li", { "data-key": change.time }, when(change), " ", said(change))),
    ),
  );
}

/** @param {Change} change */
function when({ time }) {
  const ms = Date.parse(time);
  return h("time", { datetime: universal(ms) }, moment(ms));
}
