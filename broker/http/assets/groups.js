// The list of consumer groups, and one group: who reads what, how far behind, and how to move it.

import { address, get } from "./api.js";
import { nothing, state, table, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { explainAll, stateOf, why } from "./explain.js";
import { brief, count, counted, late, moment, span } from "./format.js";
import { move, pause, remove } from "./group-dialogs.js";
import { to } from "./hash-routes.js";
import { line, watchHour } from "./history-charts.js";
import { trend } from "./lag-trend.js";
import { listPage } from "./list-page.js";
import { offers } from "./permissions.js";
import { cli } from "./shell-commands.js";
import { ofGroup } from "./status.js";

/** @typedef {import("./api.js").Group} Group */

const EVERY_MS = 5000;
const LIST_EVERY_MS = 10_000;

/** @param {import("./page.js").Page} page */
export function groups(page) {
  listPage(page, {
    at: "groups",
    title: "Groups",
    what: "group",
    every: LIST_EVERY_MS,
    ask: async (query, signal) => {
      const [found, causes] = await Promise.all([get(["groups"], query, signal), explainAll("group", signal)]);
      return { ...found, causes };
    },
    things: (
      /** @type {{ groups: Group[], next: string | null, causes: import("./explain.js").Things }} */ { groups },
    ) => groups,
    usual: "time",
    sorts: {
      time: (group) => group.lag_ms ?? -1,
      behind: (group) => group.lag_records ?? -1,
      members: (group) => group.member_count,
    },
    render: (groups, answer, by) => listed(groups, answer, by, page.signal),
    empty: () =>
      nothing(
        "No groups yet",
        h(
          "p",
          null,
          "Consumers that read under one group name share the partitions of a topic, and the brokers remember how far they are.",
        ),
        terminal(cli("consume", "orders", ["--group", "billing"], ["--follow", true])),
        h(
          "p",
          null,
          "Without a terminal, open a WebSocket with a group on the ",
          h("a", { href: to(["api"]) }, "API page"),
          ".",
        ),
      ),
  });
}

/** @param {Group[]} groups @param {{ causes: import("./explain.js").Things }} answer @param {import("./list-page.js").By} by @param {AbortSignal} signal */
function listed(groups, { causes }, by, signal) {
  return table(
    "Consumer groups",
    [
      by("name", { title: "Group", kind: "name" }),
      { title: "State" },
      by("behind", { title: "Messages behind", kind: "number" }),
      by("time", { title: "Time behind", kind: "number wide" }),
      by("members", { title: "Members", kind: "number wide" }),
      { title: "Last hour", kind: "wide" },
      { title: "Topics", kind: "name wide" },
    ],
    groups.map((group) => ({
      key: group.group_id,
      cells: [
        h("a", { href: to(["groups", group.group_id]) }, group.group_id),
        stateOf(ofGroup(group), causes.get(group.group_id)),
        [count(group.lag_records), h("small", null, trend(group.group_id, group.lag_records))],
        late(group.lag_ms),
        count(group.member_count),
        line("group", group.group_id, "lag", signal),
        group.topics.slice(0, 3).join(", ") + (group.topics.length > 3 ? ` and ${group.topics.length - 3} more` : ""),
      ],
    })),
  );
}

/** @param {import("./page.js").Page} page */
export function group(page) {
  const name = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const cause = h("section");
  const past = h("div", { class: "charts" });
  const lead = h("div");
  show(page.host, page.title(name), lead, cause, past, body);
  why(page, "group", name, cause);
  const drawings = [
    { title: "Messages a second", names: ["written", "committed"], words: brief },
    { title: "Messages behind", names: ["lag"], words: brief },
  ];
  watchHour(page, { group: name }, drawings, past);
  const again = page.watch({
    every: EVERY_MS,
    host: body,
    ask: (signal) => get(["groups", name], {}, signal),
    render: (/** @type {Group} */ found) => {
      const [first, ...rest] = about(found, () => again());
      show(lead, first);
      return rest;
    },
    missing: () =>
      nothing(
        "There is no such group",
        h(
          "p",
          null,
          "It was deleted, or forgotten because nobody used it. ",
          h("a", { href: to(["groups"]) }, "All groups"),
        ),
      ),
  });
}

/** @param {Group} group */
function verdict({
  group_id: name,
  lag_records: records,
  lag_ms: ms,
  lost_records: lost,
  member_count: members,
  paused,
}) {
  const who = members === 0 ? "Nobody reads at the moment" : `${counted(members, "member reads", "members read")}`;
  const how = paused ? "The group is paused" : who;
  if (records === null || records === undefined)
    return `${how}; how far it is behind is not known, because a leader did not answer.`;
  const gone = lost ? ` ${counted(lost, "message was", "messages were")} removed before they were read.` : "";
  if (records === 0) return `${how}, and nothing waits to be read.${gone}`;
  const pace = trend(name, records);
  const waiting = `${counted(records, "message waits", "messages wait")}, the oldest for ${span(ms)}`;
  return `${how}, and ${waiting}${pace && `; ${pace}`}.${gone}`;
}

/** @param {Group} group @param {() => void} again */
function about(group, again) {
  const members = group.members ?? [];
  const pausable = group.pausable ?? true;
  const partitions = group.partitions ?? [];
  const most = Math.max(1, ...partitions.map((one) => one.lag_records ?? 0));
  const may = offers("group", group.group_id);
  return [
    h(
      "section",
      null,
      h("p", { class: "lead" }, state(ofGroup(group)[0], verdict(group))),
      h(
        "p",
        { class: "actions" },
        may("read", "Move to another place…", () => reset(group, again)),
        may("alter", group.paused ? "Resume…" : "Pause…", () => pausable && setPaused(group, again), {
          "aria-disabled": String(!pausable),
        }),
        members.length === 0 && may("delete", "Delete…", () => forget(group), { class: "danger" }),
      ),
      !pausable && h("p", { class: "quiet" }, "Groups that use the Kafka classic protocol cannot be paused."),
    ),
    h(
      "section",
      null,
      h("h2", null, "What it reads"),
      partitions.length === 0
        ? h("p", { class: "quiet" }, "Nothing yet: no member has a partition, and nothing was committed.")
        : table(
            "Partitions and how far behind the group is",
            [
              { title: "Partition", kind: "name" },
              { title: "Read by", kind: "name wide" },
              { title: "Next to read", kind: "number wide" },
              { title: "End", kind: "number wide" },
              { title: "Behind", kind: "number" },
              { title: "", kind: "gauge" },
            ],
            partitions.map((one) => ({
              key: `${one.topic}/${one.partition}`,
              cells: [
                h(
                  "a",
                  {
                    href: to(["messages"], { topic: one.topic, partition: one.partition, from: one.committed_offset }),
                  },
                  `${one.topic}/${one.partition}`,
                ),
                one.member_id ?? { text: "nobody", kind: "quiet" },
                count(one.committed_offset),
                count(one.high_watermark),
                {
                  text: count(one.lag_records),
                  title: one.lag_ms ? `the oldest waits for ${span(one.lag_ms)}` : undefined,
                },
                h("meter", { min: 0, max: most, value: one.lag_records ?? 0, "aria-hidden": "true" }),
              ],
            })),
          ),
    ),
    h(
      "section",
      null,
      h("h2", null, "Members"),
      members.length === 0
        ? [
            h("p", { class: "quiet" }, "None. This joins the group:"),
            terminal(cli("consume", group.topics[0] ?? "TOPIC", ["--group", group.group_id], ["--follow", true])),
          ]
        : table(
            "Members",
            [
              { title: "Member", kind: "name" },
              { title: "From", kind: "wide" },
              { title: "Since", kind: "wide" },
              { title: "Partitions", kind: "number" },
            ],
            members.map((member) => ({
              key: member.member_id,
              cells: [
                [
                  member.instance_id ?? member.member_id,
                  member.away && [" ", state("warn", "away")],
                  member.client_id && h("small", null, member.client_id),
                ],
                member.host,
                moment(member.joined_ms),
                count(member.partitions),
              ],
            })),
          ),
      group.last_rebalance &&
        h(
          "p",
          { class: "quiet" },
          `Shared out anew ${group.last_rebalance.time_ms ? `${span(Date.now() - group.last_rebalance.time_ms)} ago` : "before"}: ${group.last_rebalance.reason}.`,
        ),
    ),
    terminal(cli("group describe", group.group_id)),
  ];
}

/** What the dialogs need to know of a group. @param {Group} group @param {() => void} done */
function steered({ group_id: name }, done) {
  return { name, verb: /** @type {const} */ ("group"), url: address(["groups", name]), done };
}

/** @param {Group} group @param {() => void} again */
function setPaused(group, again) {
  const { group_id: name, paused } = group;
  pause(steered(group, again), {
    paused,
    question: paused ? `Let ${name} read again?` : `Pause ${name}?`,
    effect: paused
      ? "Its members go on where they stopped."
      : "Its members stop reading and keep their partitions. Messages wait for them.",
  });
}

/** @param {Group} group @param {() => void} again */
function reset(group, again) {
  const name = group.group_id;
  move({
    name,
    topics: group.topics,
    url: address(["groups", name, "offsets", "reset"]),
    line: (place, topic) => cli("group seek", name, ["--to", place], ["--topic", topic]),
    done: again,
  });
}

/** @param {Group} group */
function forget(group) {
  const toList = () => {
    location.hash = to(["groups"]);
  };
  remove(steered(group, toList), "The brokers forget how far it has read. Messages stay.");
}
