// Who reads a topic: its groups with how far each is behind there, and whether that gets better.

import { get } from "./api.js";
import { state, table, terminal } from "./components.js";
import { h } from "./dom.js";
import { count, late } from "./format.js";
import { to } from "./hash-routes.js";
import { trend } from "./lag-trend.js";
import { cli } from "./shell-commands.js";
import { ofGroup, ofQueue } from "./status.js";

/** @typedef {import("./api.js").Group} Group */
/** @typedef {import("./api.js").Queue} Queue */

const EVERY_MS = 10_000;
/** Groups that are asked for their places in the topic. */
const MOST = 20;

/** @param {import("./page.js").Page} page @param {string} topic @param {HTMLElement} host */
export function readersOf(page, topic, host) {
  page.watch({
    every: EVERY_MS,
    host,
    ask: async (signal) => {
      const [{ groups }, { queues }] = await Promise.all([
        get(["groups"], {}, signal),
        get(["queues"], { limit: 1000 }, signal),
      ]);
      const ofGroups = groups.filter((/** @type {Group} */ group) => group.topics.includes(topic));
      const ofQueues = queues.filter((/** @type {Queue} */ queue) => queue.topics.some((one) => covers(one, topic)));
      const named = [
        ...ofGroups.map((/** @type {Group} */ { group_id: name }) => ["groups", name]),
        ...ofQueues.map((/** @type {Queue} */ { name }) => ["queues", name]),
      ];
      /** @type {(Group | Queue)[]} */
      const known = await Promise.all(named.slice(0, MOST).map((parts) => get(parts, {}, signal)));
      return { known, left: named.length - known.length };
    },
    render: ({ known, left }) => {
      const rows = known.map((one) =>
        "group_id" in one
          ? rowOf(["groups", one.group_id], ofGroup(one), one.partitions ?? [], topic)
          : rowOf([one.endpoint ? "push" : "queues", one.name], ofQueue(one), one.partitions, topic),
      );
      if (rows.length === 0)
        return [
          h("p", { class: "quiet" }, "No group and no queue. This reads as a group:"),
          terminal(cli("consume", topic, ["--group", "billing"], ["--follow", true])),
        ];
      return [
        table(
          "Who reads the topic",
          [
            { title: "Group or queue", kind: "name" },
            { title: "State" },
            { title: "Behind here", kind: "number" },
            { title: "The oldest", kind: "number wide" },
            { title: "", kind: "name wide" },
          ],
          rows,
        ),
        left > 0 && h("p", null, h("a", { href: to(["groups"]) }, `and ${count(left)} more groups`)),
      ];
    },
  });
}

/** True if a topic is meant by a name or a pattern such as `shop.*` or `shop.>`. @param {string} pattern @param {string} topic */
function covers(pattern, topic) {
  const wanted = pattern.split(".");
  const parts = topic.split(".");
  const rest = wanted.at(-1) === ">";
  if (rest ? parts.length < wanted.length : parts.length !== wanted.length) return false;
  return wanted.every((one, at) => one === "*" || (rest && at === wanted.length - 1) || one === parts[at]);
}

/**
 * @param {string[]} goal its page
 * @param {import("./status.js").State} judged
 * @param {{ topic: string, lag_records: number | null, lag_ms: number | null }[]} partitions
 * @param {string} topic
 */
function rowOf(goal, judged, partitions, topic) {
  const here = partitions.filter((one) => one.topic === topic);
  const isKnown = here.every((one) => one.lag_records !== null);
  const records = isKnown ? here.reduce((sum, one) => sum + (one.lag_records ?? 0), 0) : null;
  return {
    key: goal.join("/"),
    cells: [
      h("a", { href: to(goal) }, goal[1]),
      state(...judged),
      count(records),
      late(isKnown ? Math.max(0, ...here.map((one) => one.lag_ms ?? 0)) : null),
      trend(`${goal.join("/")} ${topic}`, records),
    ],
  };
}
