// The first page: how the cluster is, in a sentence, and what needs somebody.

import { get } from "./api.js";
import { summary } from "./brokers.js";
import { chart } from "./chart.js";
import { cluster } from "./cluster.js";
import { table, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { drawn, explainCluster, hour, merged } from "./explain.js";
import { brief, count, counted, size, span } from "./format.js";
import { to } from "./hash-routes.js";
import { downSince, outage } from "./outage.js";
import { cli } from "./shell-commands.js";
import { lateGroups, lateQueues } from "./status.js";
import { create } from "./topics.js";

/** @typedef {import("./api.js").Cluster} Cluster */
/** @typedef {import("./api.js").Stats} Stats */
/** @typedef {import("./status.js").Need} Need */
/** @typedef {import("./explain.js").Explained} Explained */
/** @typedef {import("./explain.js").Hour} Hour */

const EVERY_MS = 5000;
const SLOWLY_MS = 15_000;
const NEEDS = 8;
const BUSIEST = 6;

/** @param {import("./page.js").Page} page */
export function overview(page) {
  document.title = "Overview · Altair";
  const records = chart("Messages a second", ["records_in", "records_out"], brief);
  const volume = chart("Bytes a second", ["bytes_in", "bytes_out"], size);
  /** What is late, and the last hour. @type {{ behind: Need[], past: import("./explain.js").Hour | null }} */
  let slow = { behind: [], past: null };
  let slowAt = 0;
  const body = h("div", { class: "stack" });
  show(page.host, body);
  page.watch({
    every: EVERY_MS,
    host: body,
    ask: async (signal) => {
      /** @type {[Cluster, Stats, Explained | null]} */
      const [now, stats, told] = await Promise.all([cluster(), get(["stats"], {}, signal), explainCluster(signal)]);
      const since = told ? new Map() : await downSince(now, signal);
      // How far groups are behind is dearer to find out, and changes slowly.
      if (Date.now() - slowAt >= SLOWLY_MS) {
        const [{ groups }, { queues }, past] = await Promise.all([
          get(["groups"], {}, signal),
          get(["queues"], { limit: 1000 }, signal),
          hour({}, signal),
        ]);
        slow = { behind: [...lateQueues(queues), ...lateGroups(groups)], past };
        slowAt = Date.now();
      }
      return { now, stats, told, since };
    },
    render: ({ now, stats, told, since }) => {
      for (const one of [records, volume]) one.update(longer(slow.past, lately(stats)));
      return [
        judged(now, told, since, slow.behind),
        now.topics === 0 && begin(),
        now.topics > 0 && h("div", { class: "charts" }, records.element, volume.element),
        h(
          "div",
          { class: "halves" },
          now.topics > 0 && h("section", null, busiest(stats)),
          h("section", null, h("h2", null, "Brokers"), summary(now.brokers)),
        ),
      ];
    },
  });
}

/** The last ten minutes, from a broker that does not remember an hour. @param {Stats} stats @returns {import("./explain.js").Hour} */
function lately({ history }) {
  const of = (/** @type {string} */ name) => history.map((one) => Number(Reflect.get(one, `${name}_per_second`)));
  const names = ["records_in", "records_out", "bytes_in", "bytes_out"];
  return {
    step_ms: 5000,
    time_ms: history.at(-1)?.time_ms ?? Date.now(),
    series: Object.fromEntries(names.map((name) => [name, of(name)])),
    events: [],
  };
}

/** The hour, unless the brokers remember less of it: they have just started. @param {Hour | null} past @param {Hour} last */
function longer(past, last) {
  const length = (/** @type {Hour} */ { series, step_ms: step }) => (series.records_in ?? []).length * step;
  return past && length(past) > length(last) ? past : last;
}

/**
 * How the cluster is: its brokers by themselves, and what else somebody has to look at.
 * @param {Cluster} now
 * @param {Explained | null} told what the brokers say of it, if they do
 * @param {Map<number, number>} since
 * @param {Need[]} behind
 */
function judged(now, told, since, behind) {
  const isWell = now.verdict === "healthy";
  const found = merged(told?.causes ?? []);
  const open = told ? found.length : behind.length;
  const { title, detail, others } = outage(now, since, open);
  // The brokers know more of an outage than this page sees.
  const [first = title, ...lines] = told && !isWell ? told.lines : [title, detail];
  const all = told ? [] : [...others, ...behind];
  const kind = isWell && open === 0 ? "" : isWell || now.verdict === "degraded" ? "degraded" : "unhealthy";
  return h(
    "section",
    { class: "judged" },
    h(
      "div",
      { class: `verdict ${kind}` },
      h("h1", { tabindex: -1 }, first),
      lines.filter(Boolean).map((line) => h("p", null, line)),
      h("p", null, sizeOf(now)),
    ),
    open + all.length > 0 && h("h2", null, "What needs attention"),
    found.length > 0 && [
      h("ol", { class: "causes" }, found.slice(0, NEEDS).map(drawn)),
      found.length > NEEDS && rest(found.length - NEEDS, h("ol", { class: "causes" }, found.slice(NEEDS).map(drawn))),
    ],
    all.length > 0 && [
      h("ul", { class: "needs" }, all.slice(0, NEEDS).map(need)),
      all.length > NEEDS && rest(all.length - NEEDS, h("ul", { class: "needs" }, all.slice(NEEDS).map(need))),
    ],
    !isWell && terminal(cli("cluster health")),
  );
}

/** What is not shown at first. @param {number} number @param {Element} list */
function rest(number, list) {
  return h("details", null, h("summary", null, `${count(number)} more`), list);
}

/** @param {Need} need */
function need({ goal, text, line: [verb = "", ...names] = [] }) {
  return h(
    "li",
    { "data-key": text },
    goal ? h("a", { href: to(goal) }, text) : h("span", null, text),
    verb && terminal(cli(verb, ...names)),
  );
}

/** @param {Cluster} cluster */
function sizeOf({ cluster_name: name, topics, partitions, brokers, stale_ms: age }) {
  const what = topics === 0 ? "no topic yet" : `${counted(topics, "topic")}, ${counted(partitions, "partition")}`;
  const alone = brokers.length === 1 ? ". One broker is good for trying out; three survive the loss of one." : "";
  const old = typeof age === "number" ? ` This is what the broker knew ${span(age)} ago; no majority confirms it.` : "";
  return `${name}: ${counted(brokers.length, "broker")}, ${what}${alone}${old && `.${old}`}`;
}

/** The way from an empty cluster to a message that was read. Only the first step can be done now. */
function begin() {
  return h(
    "ol",
    { class: "begin" },
    h(
      "li",
      null,
      h("h2", null, "Create a topic"),
      h("p", null, "A named log of messages."),
      h("button", { type: "button", class: "main", onclick: create }, "Create a topic"),
      terminal(cli("topic create", "orders")),
    ),
    h(
      "li",
      null,
      h("h2", null, "Write a message"),
      h("p", null, "The topic's page has a button for it. You get an answer once it is stored."),
      terminal(cli("produce", "orders", "hello")),
    ),
    h(
      "li",
      null,
      h("h2", null, "Read it"),
      h("p", null, "It stands there at once. Read it as often as you like, from wherever you like."),
      terminal(cli("consume", "orders")),
    ),
  );
}

/** @param {Stats} stats */
function busiest(stats) {
  const busy = stats.topics.filter((topic) => topic.records_per_second > 0).slice(0, BUSIEST);
  return [
    h("h2", null, "Busiest topics"),
    busy.length === 0
      ? h("p", { class: "quiet" }, "Nobody writes at the moment.")
      : table(
          "Busiest topics",
          [
            { title: "Topic", kind: "name" },
            { title: "Messages a second", kind: "number" },
            { title: "Bytes a second", kind: "number" },
          ],
          busy.map((topic) => ({
            key: topic.name,
            cells: [
              h("a", { href: to(["topics", topic.name]) }, topic.name),
              brief(topic.records_per_second),
              size(topic.bytes_per_second),
            ],
          })),
        ),
    h("p", { class: "quiet" }, `${counted(stats.connections, "client connection")}`),
  ];
}
