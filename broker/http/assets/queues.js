// The list of queues, and one queue: what is open in it, what failed lately, and how to steer it.

import { address, call, get } from "./api.js";
import { choice, dialog, field, nothing, sentence, state, table, terminal } from "./components.js";
import { letterTable } from "./dead-letters.js";
import { h, show } from "./dom.js";
import { explainAll, stateOf, why } from "./explain.js";
import { count, counted, late, span } from "./format.js";
import { move, pause, remove } from "./group-dialogs.js";
import { to } from "./hash-routes.js";
import { listPage } from "./list-page.js";
import { offers } from "./permissions.js";
import { kin } from "./queue-nav.js";
import { OF_QUEUES, settingFields, topicsOf } from "./queue-settings.js";
import { cli, curl } from "./shell-commands.js";
import { ofQueue } from "./status.js";

/** @typedef {import("./api.js").Queue} Queue */
/** @typedef {import("./api.js").DeadLetter} DeadLetter */

const EVERY_MS = 5000;
const LIST_EVERY_MS = 10_000;
const FAILURES_EVERY_MS = 15_000;
/** Failures that are shown. */
const FAILURES = 5;

/** @param {import("./page.js").Page} page */
export function queues(page) {
  listPage(page, {
    at: "queues",
    title: "Queues",
    what: "queue",
    above: kin("queues"),
    button: offers("group", "")("create", "Create a queue", create, { class: "main" }),
    every: LIST_EVERY_MS,
    ask: async (query, signal) => {
      const [found, causes] = await Promise.all([get(["queues"], query, signal), explainAll("queue", signal)]);
      return { ...found, causes };
    },
    things: (
      /** @type {{ queues: Queue[], next: string | null, causes: import("./explain.js").Things }} */ { queues },
    ) => queues,
    sorts: OPEN,
    render: listed,
    empty: () =>
      nothing(
        "No queues yet",
        h(
          "p",
          null,
          "The workers of a queue share messages: each goes to one of them, and comes again until somebody says that it is done.",
        ),
        offers("group", "")("create", "Create a queue", create, { class: "main" }),
        terminal(cli("group create", "billing", ["--topic", "orders"], ["--mode", "queue"])),
      ),
  });
}

/** What queues and subscriptions can be sorted by. @type {Record<string, (queue: Queue) => number>} */
export const OPEN = {
  open: (queue) => queue.lag_records ?? -1,
  time: (queue) => queue.lag_ms ?? -1,
  leased: (queue) => queue.leased_records ?? -1,
};

/** @param {Queue[]} queues @param {{ causes: import("./explain.js").Things }} answer @param {import("./list-page.js").By} by */
function listed(queues, { causes }, by) {
  return table(
    "Queues",
    [
      by("name", { title: "Queue", kind: "name" }),
      { title: "State" },
      by("open", { title: "Not done", kind: "number" }),
      by("time", { title: "The oldest", kind: "number wide" }),
      by("leased", { title: "With workers", kind: "number wide" }),
      { title: "Topics", kind: "name wide" },
    ],
    queues.map((queue) => ({
      key: queue.name,
      cells: [
        h("a", { href: to([queue.endpoint ? "push" : "queues", queue.name]) }, queue.name),
        stateOf(ofQueue(queue), causes.get(queue.name)),
        count(queue.lag_records),
        late(queue.lag_ms),
        count(queue.leased_records),
        queue.topics.join(", "),
      ],
    })),
  );
}

/** @param {import("./page.js").Page} page */
export function queue(page) {
  one(page, { resource: "queues", at: "queues", what: "queue", render: about });
}

/**
 * The page of one queue or subscription, with what it gave up lately.
 * @param {import("./page.js").Page} page
 * @param {{
 *   resource: string,
 *   at: string,
 *   what: "queue" | "subscription",
 *   render: (found: Queue, again: () => void) => import("./dom.js").Child[],
 * }} kind
 */
export function one(page, { resource, at, what, render }) {
  const name = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const failures = h("div", { class: "stack" });
  const cause = h("section");
  const lead = h("div");
  show(page.host, page.title(name), lead, cause, body, failures);
  why(page, what, name, cause);
  let letters = "";
  const again = page.watch({
    every: EVERY_MS,
    host: body,
    ask: (signal) => get([resource, name], {}, signal),
    render: (/** @type {Queue} */ found) => {
      const { dead_letter_topic: topic } = found.settings;
      if (topic && letters !== topic) {
        letters = topic;
        watchFailures(page, found, topic, failures);
      }
      const [first, ...rest] = render(found, () => again());
      show(lead, first);
      return rest;
    },
    missing: () =>
      nothing(
        `There is no such ${what}`,
        h("p", null, "It was deleted, or never created. ", h("a", { href: to([at]) }, `All ${what}s`)),
      ),
  });
}

/** How much is open, in a sentence. @param {Queue} queue */
export function verdict({ lag_records: open, lag_ms: ms, leased_records: leased, waiting_records: waiting }) {
  if (open === null) return "How much is not done is not known, because a leader did not answer.";
  if (open === 0) return "Everything is done.";
  const parts = [
    leased && `${count(leased)} with workers`,
    waiting && `${count(waiting)} waiting to come again after a failure`,
  ].filter(Boolean);
  const which = parts.length > 0 ? ` (${parts.join(", ")})` : "";
  return `${counted(open, "message is", "messages are")} not done${which}, the oldest for ${span(ms)}.`;
}

/** @param {Queue} queue @param {() => void} again */
function about(queue, again) {
  const { name, paused } = queue;
  const may = offers("group", queue.name);
  const why = paused ? `${sentence(`paused: ${queue.paused_reason ?? "nobody says why"}`)} ` : "";
  return [
    h(
      "section",
      null,
      h("p", { class: "lead" }, state(ofQueue(queue)[0], `${why}${verdict(queue)}`)),
      h(
        "p",
        { class: "actions" },
        may("alter", "Move to another place…", () => seek(queue, again)),
        may("alter", paused ? "Resume…" : "Pause…", () => setPaused(queue, again)),
        may("alter", "Change…", () => change(queue, again)),
        may("delete", "Delete…", () => forget(queue), { class: "danger" }),
      ),
    ),
    settings(queue),
    partitions(queue),
    h(
      "section",
      null,
      h("h2", null, "Work on it"),
      h("p", { class: "quiet" }, "A worker takes messages, each with a lease, and says with it what became of them."),
      terminal(
        cli("queue receive", name, ["-n", 10], ["-o", "json"]),
        cli("queue ack", name, "LEASE"),
        cli("group describe", name),
      ),
    ),
  ];
}

/** What its owner said, as far as it says anything. @param {Queue} queue */
export function settings({ mode, topics, endpoint, settings: said }) {
  const { max_attempts: most, backoff_first_ms: first, backoff_most_ms: last } = said;
  const given = /** @type {[string, import("./dom.js").Child][]} */ ([
    ["Reads", topics.join(", ")],
    ["Order", mode === "keyed-queue" ? "messages of one key come one after the other" : "any message may overtake"],
    ["A worker has", !endpoint && span(said.lease_ms)],
    ["After a failure", `again after ${span(first)}${last > first ? `, later after up to ${span(last)}` : ""}`],
    [
      "Given up",
      [most > 0 && `after ${counted(most, "attempt")}`, said.ttl_ms && `after ${span(said.ttl_ms)}`]
        .filter(Boolean)
        .join(", or ") || "never",
    ],
    [
      "Dead letters",
      said.dead_letter_topic && h("a", { href: to(["dead-letters", said.dead_letter_topic]) }, said.dead_letter_topic),
    ],
    ["Only", said.filter && h("code", null, said.filter)],
  ]);
  return h(
    "dl",
    { class: "figures" },
    given.filter(([, what]) => what).map(([name, what]) => h("div", null, h("dt", null, name), h("dd", null, what))),
  );
}

/** @param {Queue} queue */
export function partitions({ partitions }) {
  return h(
    "section",
    null,
    h("h2", null, "Where it stands"),
    partitions.length === 0
      ? h("p", { class: "quiet" }, "There is no topic yet that it reads.")
      : table(
          "Partitions and what is open in them",
          [
            { title: "Partition", kind: "name" },
            { title: "Done up to", kind: "number wide" },
            { title: "End", kind: "number wide" },
            { title: "Not done", kind: "number" },
            { title: "With workers", kind: "number wide" },
            { title: "Failed, come again", kind: "number wide" },
            { title: "The oldest", kind: "number" },
          ],
          partitions.map((one) => ({
            key: `${one.topic}/${one.partition}`,
            cells: [
              h(
                "a",
                { href: to(["messages"], { topic: one.topic, partition: one.partition, from: one.committed_offset }) },
                `${one.topic}/${one.partition}`,
              ),
              count(one.committed_offset),
              count(one.high_watermark),
              count(one.lag_records),
              count(one.leased_records),
              count(one.waiting_records),
              late(one.lag_ms),
            ],
          })),
        ),
  );
}

/**
 * Shows what the queue gave up in the last hour.
 * @param {import("./page.js").Page} page
 * @param {Queue} queue
 * @param {string} topic
 * @param {HTMLElement} host
 */
function watchFailures(page, { name }, topic, host) {
  const again = page.watch({
    every: FAILURES_EVERY_MS,
    host,
    ask: (signal) => get(["dlq", topic], { from: "@-1h", limit: 1000 }, signal),
    render: (/** @type {{ letters: DeadLetter[] }} */ { letters }) => {
      const own = letters.filter((letter) => letter.queue === name).reverse();
      return h(
        "section",
        null,
        h("h2", null, "Given up in the last hour"),
        own.length === 0
          ? h("p", { class: "quiet" }, "Nothing.")
          : letterTable(topic, own.slice(0, FAILURES), () => again()),
        h("p", null, h("a", { href: to(["dead-letters", topic]) }, "All dead letters")),
      );
    },
    missing: () => null,
  });
}

/** What the dialogs need to know of a queue. @param {Queue} queue @param {() => void} done */
function steered({ name }, done) {
  return { name, verb: /** @type {const} */ ("group"), url: address(["queues", name]), done };
}

/** @param {Queue} queue @param {() => void} again */
function setPaused(queue, again) {
  const { name, paused } = queue;
  pause(steered(queue, again), {
    paused,
    question: paused ? `Let ${name} hand out messages again?` : `Pause ${name}?`,
    effect: paused
      ? "Workers get messages again."
      : "Workers get no more messages. What they have can still be settled, and everything else waits.",
  });
}

/** @param {Queue} queue @param {() => void} again */
function seek({ name, topics }, again) {
  move({
    name,
    topics,
    url: address(["queues", name, "seek"]),
    line: (place, topic) => cli("group seek", name, ["--to", place], ["--topic", topic]),
    done: again,
  });
}

/** @param {Queue} queue */
function forget(queue) {
  const toList = () => {
    location.hash = to(["queues"]);
  };
  remove(steered(queue, toList), "The brokers forget what is done. Messages stay.");
}

/** @type {[string, string][]} */
const MODES = [
  ["queue", "no: any worker gets any message"],
  ["keyed-queue", "yes: the next one comes when the one before is done"],
];

/** The dialog that creates a queue. */
export function create() {
  const more = settingFields(OF_QUEUES);
  const wanted = (/** @type {Record<string, string>} */ values) => ({
    name: values.name?.trim() ?? "",
    topics: topicsOf(values.topics),
    mode: values.mode,
    ...(values.from === "latest" ? { from: "latest" } : {}),
    ...more.body(values),
  });
  dialog({
    title: "Create a queue",
    action: "Create",
    content: [
      field("Name", h("input", { name: "name", required: true, spellcheck: "false", autocomplete: "off" })),
      topicsField(),
      field("Messages of one key keep their order", choice("mode", MODES)),
      h(
        "details",
        null,
        h("summary", null, "Failures and more"),
        field(
          "It begins with",
          choice("from", [
            ["earliest", "the oldest message that is there"],
            ["latest", "the next one that is written"],
          ]),
        ),
        more.fields,
      ),
    ],
    lines: (values) => {
      const body = wanted(values);
      return [
        cli(
          "group create",
          body.name || "NAME",
          ["--topic", body.topics.join(",") || "TOPIC"],
          ["--mode", body.mode],
          ["--from", body.from],
          ...(more.options(values) ?? []),
        ),
        curl("POST", address(["queues"]), body),
      ];
    },
    act: async (values) => {
      more.validate(values);
      const made = await call("POST", address(["queues"]), { body: wanted(values) });
      location.hash = to(["queues", made.name]);
    },
  });
}

export function topicsField() {
  return field(
    "Topics",
    h("input", { name: "topics", required: true, spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
    "One or more, with commas between them. orders.> is every topic whose name begins like that.",
  );
}

/** @param {Queue} queue @param {() => void} again */
function change(queue, again) {
  const url = address(["queues", queue.name]);
  const { fields, validate, body, options } = settingFields(OF_QUEUES, queue);
  dialog({
    title: `Change ${queue.name}`,
    action: "Change",
    content: fields,
    lines: (values) => {
      const same = options(values);
      const line = curl("PATCH", url, body(values));
      return same ? [cli("group update", queue.name, ...same), line] : [line];
    },
    act: async (values) => {
      validate(values);
      await call("PATCH", url, { body: body(values) });
      again();
    },
  });
}
