// The brokers, and one broker with its disk and the partitions that it holds.

import { get } from "./api.js";
import { parts } from "./broker-health.js";
import { cluster, isUp } from "./cluster.js";
import { failure, nothing, state, table, terminal } from "./components.js";
import { h, show, svg } from "./dom.js";
import { explainAll, stateOf, why } from "./explain.js";
import { count, counted, size } from "./format.js";
import { to } from "./hash-routes.js";
import { cli } from "./shell-commands.js";
import { ofBroker } from "./status.js";

/** @typedef {import("./api.js").Broker} Broker */
/** @typedef {import("./broker-health.js").Health} Health */
/** @typedef {{ topics: number, other: number, free: number }} Disk in bytes */

const EVERY_MS = 5000;
/** Partitions that are named at first. */
const FIRST = 200;

/** @param {import("./page.js").Page} page */
export function brokers(page) {
  const list = h("div", { class: "stack" });
  show(page.host, page.title("Brokers"), list);
  page.watch({
    every: EVERY_MS,
    host: list,
    ask: async (signal) => {
      const [now, things] = await Promise.all([cluster(), explainAll("broker", signal)]);
      const asked = now.brokers.map(async (broker) => {
        const health = isUp(broker) ? get(["brokers", String(broker.id), "health"], {}, signal) : Promise.resolve(null);
        return /** @type {const} */ ([broker.id, diskOf(await health.catch(() => null))]);
      });
      return { now, things, disks: new Map(await Promise.all(asked)) };
    },
    render: ({ now, things, disks }) => [
      table(
        "Brokers",
        [
          { title: "Broker" },
          { title: "State" },
          { title: "Disk", kind: "gauge" },
          { title: "Leads", kind: "number wide" },
          { title: "Holds", kind: "number wide" },
          { title: "Rack", kind: "wide" },
          { title: "Address", kind: "wide" },
          { title: "Version", kind: "wide" },
        ],
        now.brokers.map((broker) => ({
          key: String(broker.id),
          cells: [
            [
              h("a", { href: to(["brokers", String(broker.id)]) }, `broker ${broker.id}`),
              broker.id === now.controller_id && h("small", null, "controller"),
            ],
            stateOf(ofBroker(broker), things.get(String(broker.id))),
            room(disks.get(broker.id)),
            count(broker.leaders),
            count(broker.replicas),
            broker.rack || { text: "none", kind: "quiet" },
            broker.grpc_address,
            broker.version,
          ],
        })),
      ),
      h(
        "p",
        { class: "quiet" },
        "A leader takes the writes of its partitions; the work is even when all lead about as many.",
      ),
      terminal(cli("broker list")),
    ],
  });
}

/** What is on a broker's disk; undefined if it does not say. @param {Health | null} health @returns {Disk | undefined} */
function diskOf(health) {
  const { free_bytes: free, total_bytes: total } = health?.components.disk?.details ?? {};
  const topics = Number(health?.components.partition_logs?.details?.size_bytes ?? 0);
  if (typeof free !== "number" || typeof total !== "number") return undefined;
  return { topics, other: Math.max(0, total - free - topics), free };
}

/** @param {Disk | undefined} disk */
function room(disk) {
  if (!disk) return h("span", { class: "quiet" }, "not known");
  const all = Math.max(1, disk.topics + disk.other + disk.free);
  const label = `${size(disk.topics)} of topics, ${size(disk.other)} of others, ${size(disk.free)} free`;
  const bar = (/** @type {string} */ kind, /** @type {number} */ from, /** @type {number} */ bytes) =>
    svg("rect", { class: kind, x: (100 * from) / all, width: (100 * bytes) / all, height: 8 });
  return [
    svg(
      "svg",
      { class: "room", viewBox: "0 0 100 8", preserveAspectRatio: "none", role: "img", "aria-label": label },
      bar("topics", 0, disk.topics),
      bar("other", disk.topics, disk.other),
    ),
    h("small", null, `${size(disk.topics)} topics · ${size(disk.other)} other · ${size(disk.free)} free`),
  ];
}

/** The brokers in short. @param {Broker[]} brokers */
export function summary(brokers) {
  return table(
    "Brokers",
    [{ title: "Broker" }, { title: "State" }, { title: "Leads", kind: "number" }, { title: "Holds", kind: "number" }],
    brokers.map((broker) => ({
      key: String(broker.id),
      cells: [
        h("a", { href: to(["brokers", String(broker.id)]) }, `broker ${broker.id}`),
        state(...ofBroker(broker)),
        count(broker.leaders),
        count(broker.replicas),
      ],
    })),
  );
}

/** @param {import("./page.js").Page} page */
export function broker(page) {
  const id = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const cause = h("section");
  show(page.host, page.title(`Broker ${id}`), cause, body);
  why(page, "broker", id, cause);
  page.watch({
    every: EVERY_MS,
    host: body,
    ask: async (signal) => {
      // A broker that is down is described all the same.
      const health = get(["brokers", id, "health"], {}, signal).catch((error) => ({ error }));
      return { broker: await get(["brokers", id], {}, signal), health: await health };
    },
    render: about,
    missing: () => nothing("There is no such broker", h("p", null, h("a", { href: to(["brokers"]) }, "All brokers"))),
  });
}

/** @param {{ broker: Broker, health: Health | { error: unknown } }} answer */
function about({ broker, health }) {
  const facts = [
    ["State", state(...ofBroker(broker))],
    ["Disk", room("error" in health ? undefined : diskOf(health))],
    ["Rack", broker.rack || "none"],
    ["Clients connect to", broker.grpc_address],
    ["Console and REST", broker.http_address],
    ["Metadata group", broker.metadata_role],
    ["Version", broker.version],
  ];
  return [
    h(
      "dl",
      { class: "figures" },
      facts.map(([title, value]) => h("div", null, h("dt", null, title), h("dd", null, value))),
    ),
    h("section", null, h("h2", null, "Health"), "error" in health ? failure(health.error) : parts(health)),
    h(
      "section",
      null,
      h("h2", null, `Leads ${counted(broker.leads?.length ?? broker.leaders, "partition")}`),
      places(broker.leads ?? []),
    ),
    h(
      "section",
      null,
      h("h2", null, `Follows in ${counted(broker.follows?.length ?? broker.replicas - broker.leaders, "partition")}`),
      places(broker.follows ?? []),
    ),
    terminal(cli("broker describe", String(broker.id))),
  ];
}

/** Partitions by topic. @param {string[]} partitions such as orders/3 */
function places(partitions) {
  /** @type {Map<string, string[]>} */
  const topics = new Map();
  for (const name of partitions.slice(0, FIRST)) {
    const at = name.lastIndexOf("/");
    const topic = name.slice(0, at);
    topics.set(topic, [...(topics.get(topic) ?? []), name.slice(at + 1)]);
  }
  if (topics.size === 0) return h("p", { class: "quiet" }, "None");
  return [
    h(
      "ul",
      { class: "places" },
      [...topics].map(([topic, numbers]) =>
        h(
          "li",
          { "data-key": topic },
          h("a", { href: to(["topics", topic]) }, topic),
          " ",
          h("span", { class: "quiet" }, numbers.join(" ")),
        ),
      ),
    ),
    partitions.length > FIRST &&
      h("p", { class: "quiet" }, `and ${counted(partitions.length - FIRST, "more partition")}`),
  ];
}
