// The list of topics, and the dialog that creates one.

import { address, call, get } from "./api.js";
import { cluster } from "./cluster.js";
import { choice, dialog, field, nothing, table, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { explainAll, stateOf } from "./explain.js";
import { brief, count, counted, exactSpan, size, span, UNKNOWN } from "./format.js";
import { to } from "./hash-routes.js";
import { line } from "./history-charts.js";
import { listPage } from "./list-page.js";
import { offers } from "./permissions.js";
import { cli, curl } from "./shell-commands.js";
import { ofTopic } from "./status.js";

/** @typedef {import("./api.js").Topic} Topic */
/** @typedef {import("./api.js").Stats} Stats */
/**
 * @typedef {object} Answer
 * @property {Topic[]} topics
 * @property {string | null} next
 * @property {Stats} stats
 * @property {import("./api.js").Cluster} state
 * @property {import("./explain.js").Things} things
 */

const EVERY_MS = 10_000;
/** Topics that the statistics name: the busiest. */
const NAMED_MAX = 50;
const DAY_MS = 86_400_000;

/**
 * Names of topics that hold a text, the first hundred.
 * @param {string} search
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
export async function names(search, signal) {
  const found = await get(["topics"], { name: search, limit: 100 }, signal);
  return found.topics.map((/** @type {Topic} */ topic) => topic.name);
}

/** @param {import("./page.js").Page} page */
export function topics(page) {
  const label = page.query.get("label");
  listPage(page, {
    at: "topics",
    title: "Topics",
    what: "topic",
    button: offers("topic", "")("create", "Create a topic", () => create(), {
      class: "main",
      "aria-keyshortcuts": "c",
    }),
    also: { label },
    above: h(
      "p",
      { class: "quiet" },
      label && [
        "Only those with the label ",
        h("code", null, label),
        ". ",
        h("a", { href: to(["topics"]) }, "All"),
        " · ",
      ],
      h("a", { href: to(["deleted-topics"]) }, "Deleted topics"),
    ),
    every: EVERY_MS,
    ask: async (query, signal) => {
      const [found, stats, state, things] = await Promise.all([
        get(["topics"], { ...query, label }, signal),
        get(["stats"], {}, signal),
        cluster(),
        explainAll("topic", signal),
      ]);
      return { ...found, stats, state, things };
    },
    things: (/** @type {Answer} */ { topics }) => topics,
    sorts: {
      state: (topic, { state }) => ["quiet", "good", "warn", "bad"].indexOf(ofTopic(topic, state)[0]),
      written: (topic, { stats }) => traffic(stats, topic.name)?.records_per_second ?? 0,
      size: (topic, { stats }) => traffic(stats, topic.name)?.size_bytes ?? 0,
      partitions: (topic) => topic.partition_count,
    },
    render: (topics, answer, by) => listed(topics, answer, by, page.signal),
    empty: () =>
      label
        ? nothing("No topic has this label", h("p", null, h("a", { href: to(["topics"]) }, "All topics")))
        : nothing(
            "No topics yet",
            h("p", null, "A topic is a named log of messages. Programs write to it, and any number of others read it."),
            offers("topic", "")("create", "Create a topic", () => create(), { class: "main" }),
            terminal(cli("topic create", "orders")),
          ),
  });
}

/** @param {Topic[]} topics @param {Answer} answer @param {import("./list-page.js").By} by @param {AbortSignal} signal */
function listed(topics, { stats, state: now, things }, by, signal) {
  return table(
    "Topics",
    [
      by("name", { title: "Topic", kind: "name" }),
      by("state", { title: "State" }),
      by("written", { title: "Written a second", kind: "number" }),
      { title: "Last hour", kind: "wide" },
      by("size", { title: "Size", kind: "number wide" }),
      by("partitions", { title: "Partitions", kind: "number wide" }),
      { title: "Kept", kind: "number wide" },
    ],
    topics.map((topic) => ({
      key: topic.name,
      cells: [
        [
          h("a", { href: to(["topics", topic.name]) }, topic.name),
          topic.config.description && h("small", null, topic.config.description),
          labels(topic),
        ],
        stateOf(ofTopic(topic, now), things.get(topic.name)),
        brief(traffic(stats, topic.name)?.records_per_second),
        line("topic", topic.name, "records_in", signal),
        size(traffic(stats, topic.name)?.size_bytes),
        {
          text: `${topic.partition_count} × ${topic.replication_factor}`,
          title: `${counted(topic.partition_count, "partition")}, ${counted(topic.replication_factor, "replica")} of each`,
        },
        kept(topic.config),
      ],
    })),
  );
}

/** Its labels, each a link to the topics that have it. @param {Topic} topic */
export function labels(topic) {
  const texts = Object.entries(topic.labels).map(([key, value]) => `${key}=${value}`);
  const link = (/** @type {string} */ text) => h("a", { class: "label", href: to(["topics"], { label: text }) }, text);
  return texts.length > 0 && h("span", { class: "labels" }, texts.map(link));
}

/** What goes into a topic; undefined if only busier ones were named. @param {Stats} stats @param {string} name */
export function traffic(stats, name) {
  const idle = { records_per_second: 0, bytes_per_second: 0, size_bytes: 0 };
  return stats.topics.find((topic) => topic.name === name) ?? (stats.topics.length < NAMED_MAX ? idle : undefined);
}

/** Messages that are there; null if a leader did not answer. @param {Topic} topic */
function records(topic) {
  return total(topic, ({ high_watermark: end, log_start_offset: start }) =>
    end === null || end === undefined ? null : end - (start ?? 0),
  );
}

/** The number of messages as text. Compaction leaves gaps between offsets, so it is then an upper bound. @param {Topic} topic */
export function recordCount(topic) {
  const number = records(topic);
  return `${number && topic.config.cleanup_policy?.includes("compact") ? "up to " : ""}${count(number)}`;
}

/** @param {Topic} topic */
export function bytes(topic) {
  return total(topic, (one) => one.size_bytes ?? null);
}

/**
 * @param {Topic} topic
 * @param {(partition: import("./api.js").Partition) => number | null} of
 */
function total(topic, of) {
  return topic.partitions.reduce((/** @type {number | null} */ sum, one) => {
    const part = of(one);
    return sum === null || part === null ? null : sum + part;
  }, 0);
}

/** How long messages are kept. Retention does not apply to a topic that is only compacted. @param {Topic["config"]} config */
export function kept({ retention_ms: retention, cleanup_policy: policy = "delete" }) {
  if (retention === undefined) return UNKNOWN;
  if (policy.includes("compact"))
    return policy.includes("delete") && retention !== "none" ? `Compacted, ${span(Number(retention))}` : "Compacted";
  return retention === "none" ? "for ever" : span(Number(retention));
}

/** The dialog that creates a topic, with what the cluster can bear as its defaults. */
export async function create() {
  const known = await cluster().catch(() => null);
  // Also those that are down now: later nobody can give the topic more replicas.
  const brokers = known?.brokers.length ?? 1;
  const most = Math.max(1, brokers);
  const hint = h("span");
  dialog({
    title: "Create a topic",
    action: "Create",
    content: [
      field(
        "Name",
        h("input", {
          name: "name",
          required: true,
          maxlength: 249,
          spellcheck: "false",
          autocomplete: "off",
          autocapitalize: "off",
        }),
        "Letters, digits, dots, dashes and underscores. A dot makes groups of topics: shop.orders",
      ),
      field(
        "Partitions",
        h("input", { name: "partitions", type: "number", min: 1, max: 10_000, value: 10 }),
        "At most this many consumers of a group share the work. You can add some later, but not remove any.",
      ),
      field(
        "Replicas",
        h("input", { name: "replication_factor", type: "number", min: 1, max: most, value: Math.min(3, most) }),
        hint,
      ),
      field(
        "Keep messages for",
        choice(
          "retention",
          [
            ["", "the brokers' default, usually 7 days"],
            [String(DAY_MS), "1 day"],
            [String(30 * DAY_MS), "30 days"],
            [String(365 * DAY_MS), "a year"],
            ["none", "ever"],
          ],
          "",
        ),
      ),
      field(
        "What it is for",
        h("input", { name: "description", maxlength: 200 }),
        "For those who come after you; may stay empty",
      ),
    ],
    onchange: (values) => show(hint, survives(Number(values.replication_factor), brokers)),
    lines: (values) => {
      const body = bodyOf(values);
      return [
        cli(
          "topic create",
          values.name || "NAME",
          ["--partitions", values.partitions],
          ["--rf", values.replication_factor],
          [
            "--retention",
            values.retention === "none" || !values.retention ? values.retention : exactSpan(Number(values.retention)),
          ],
          ["--config", values.description && `description=${values.description}`],
        ),
        curl("POST", address(["topics"]), body),
      ];
    },
    act: async (values) => {
      const topic = await call("POST", address(["topics"]), { body: bodyOf(values) });
      location.hash = to(["topics", topic.name]);
    },
  });
}

/** What so many replicas are good for. @param {number} replicas @param {number} brokers */
function survives(replicas, brokers) {
  const lost = Math.ceil(replicas / 2) - 1;
  const room = `This cluster has ${counted(brokers, "broker")}. `;
  if (replicas === 1) return `${room}With one replica, a lost disk loses the messages.`;
  return lost === 0
    ? `${room}With two, no message is lost with one disk, but writing waits until both are there.`
    : `${room}The topic stays writable while ${counted(lost, "broker is", "brokers are")} down.`;
}

/** @param {Record<string, string>} values */
function bodyOf(values) {
  /** @type {Record<string, string>} */
  const config = {};
  if (values.retention) config.retention_ms = values.retention;
  if (values.description) config.description = values.description;
  return {
    name: values.name?.trim() ?? "",
    ...(values.partitions ? { partitions: Number(values.partitions) } : {}),
    ...(values.replication_factor ? { replication_factor: Number(values.replication_factor) } : {}),
    ...(Object.keys(config).length > 0 ? { config } : {}),
  };
}
