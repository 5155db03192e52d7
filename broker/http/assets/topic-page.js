// One topic: its newest messages, where its partitions are, its settings.

import { address, call, get } from "./api.js";
import { cluster } from "./cluster.js";
import { dialog, field, nothing, sentence, state, table, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { why } from "./explain.js";
import {
  brief,
  count,
  counted,
  exactSize,
  exactSpan,
  readSize,
  readSpan,
  requireUnit,
  size,
  UNKNOWN,
} from "./format.js";
import { to } from "./hash-routes.js";
import { watchHour } from "./history-charts.js";
import { offers } from "./permissions.js";
import { WRITTEN, write } from "./produce-dialog.js";
import { leftOut, newest } from "./record-search.js";
import { messageList } from "./record-view.js";
import { cli, curl } from "./shell-commands.js";
import { ofBroker, ofTopic } from "./status.js";
import { readersOf } from "./topic-consumers.js";
import { bytes, create, kept, labels, recordCount, traffic } from "./topics.js";

/** @typedef {import("./api.js").Topic} Topic */
/**
 * @typedef {object} Setting
 * @property {string} title
 * @property {string} hint
 * @property {string} [none] what the value `none` means
 * @property {string} [flag]
 * @property {(value: string) => string} shown as people write it
 * @property {(text: string) => string | undefined} sent
 */

const EVERY_MS = 5000;
const NEWEST = 10;
/** Messages are read again no faster than this, on average: large ones are a load for everybody. Unit: characters a ms. */
const PACE = 50;
/** Partitions that are listed at first. */
const FIRST = 24;
/** Start of the broker's warnings about existing messages that an update deletes. */
const DATA_LOSS = "data loss: ";

const plain = { shown: (/** @type {string} */ value) => value, sent: (/** @type {string} */ text) => text };
const time = {
  shown: (/** @type {string} */ value) => (value === "none" ? value : exactSpan(Number(value))),
  sent: (/** @type {string} */ text) => (text === "none" ? text : readSpan(text)?.toString()),
};
const volume = {
  shown: (/** @type {string} */ value) => (value === "none" ? value : exactSize(Number(value))),
  sent: (/** @type {string} */ text) => (text === "none" ? text : readSize(text)?.toString()),
};

/** @type {Record<string, Setting>} */
const SETTINGS = {
  description: { title: "What it is for", hint: "A line for people", ...plain },
  retention_ms: {
    title: "Keep messages for",
    hint: "Such as 12h or 7d; the word none keeps them for ever",
    none: "for ever",
    flag: "--retention",
    ...time,
  },
  retention_bytes: {
    title: "Largest size of a partition",
    hint: "Such as 10GiB: beyond it the oldest messages go; the word none means no limit",
    none: "no limit",
    flag: "--retention-bytes",
    ...volume,
  },
  min_insync_replicas: {
    title: "Replicas needed to write",
    hint: "With fewer in sync, writes are refused",
    flag: "--min-insync-replicas",
    ...plain,
  },
  timestamp_type: {
    title: "Time of a message",
    hint: "create: as its producer says; append: when the broker took it",
    ...plain,
  },
  cleanup_policy: {
    title: "Old messages",
    hint: "delete: they go by age and size; compact: of each key the newest stays; compact,delete: both",
    flag: "--cleanup",
    ...plain,
  },
  min_cleanable_dirty_ratio: {
    title: "New part before it is compacted",
    hint: "From 0 to 1: a half is 0.5",
    ...plain,
  },
  delete_retention_ms: {
    title: "Keep deletions for",
    hint: "So long readers learn that a key was deleted from a compacted topic",
    ...time,
  },
  min_compaction_lag_ms: {
    title: "Compact nothing younger than",
    hint: "Such as 1h; 0 compacts all",
    ...time,
  },
  max_compaction_lag_ms: {
    title: "Compact at the latest after",
    hint: "Such as 7d: overwritten and deleted values are then removed; the word none sets no deadline",
    none: "no deadline",
    ...time,
  },
  max_batch_bytes: { title: "Largest batch", hint: "What producers may send at once, such as 1MiB", ...volume },
  segment_bytes: { title: "Size of a log file", hint: "Old messages are removed a file at a time", ...volume },
};

/** @param {import("./page.js").Page} page */
export function topic(page) {
  const name = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const list = messageList(page.query);
  const readers = h("div", { class: "stack" });
  const cause = h("section");
  const past = h("div", { class: "charts" });
  const recent = h("div", { class: "stack" });
  const figures = h("div");
  // They stay where they are: an element that moves loses the focus.
  const sections = h(
    "div",
    { class: "stack", hidden: true },
    h("section", null, h("h2", null, "Newest messages"), recent),
    h("section", null, h("h2", null, "Who reads it"), readers),
  );
  /** Where the partitions end, and where they ended when the newest messages were read. */
  let ends = "";
  /** @type {string | null} */
  let seen = null;
  let readAgainAt = 0;
  /** @type {import("./record-search.js").Piece} */
  let piece = { messages: [], next: null };
  show(
    page.host,
    page.title(
      name,
      h("a", { class: "button", href: to(["messages"], { topic: name, live: 1 }) }, "Follow live"),
      offers("topic", name)("write", "Write a message", () => write({ topic: name }), {
        class: "main",
        "aria-keyshortcuts": "w",
      }),
    ),
    cause,
    figures,
    past,
    sections,
    body,
  );
  why(page, "topic", name, cause);
  const drawings = [
    { title: "Messages written a second", names: ["records_in"], words: brief },
    { title: "Bytes written a second", names: ["bytes_in"], words: size },
  ];
  watchHour(page, { topic: name }, drawings, past);
  readersOf(page, name, readers);
  /** @type {() => void} */
  const again = page.watch({
    every: EVERY_MS,
    host: body,
    ask: async (signal) => {
      /** @type {[Topic, import("./api.js").Stats, import("./api.js").Cluster]} */
      const [topic, stats, state] = await Promise.all([
        get(["topics", name], {}, signal),
        get(["stats"], {}, signal),
        cluster(),
      ]);
      ends = topic.partitions.map((one) => one.high_watermark).join();
      return { topic, stats, state };
    },
    render: ({ topic, stats, state: now }) => {
      sections.hidden = false;
      show(figures, h("dl", { class: "figures" }, facts(topic, { stats, now })));
      return about(topic, now, () => again());
    },
    missing: () => {
      sections.hidden = true;
      show(figures);
      return nothing(
        "There is no such topic",
        h(
          "p",
          null,
          "It was deleted, or the address has a mistake. ",
          h("a", { href: to(["topics"]) }, "All topics"),
          " · ",
          h("a", { href: to(["deleted-topics"]) }, "Deleted topics"),
        ),
        offers("topic", "")("create", "Create a topic", create, { class: "main" }),
      );
    },
  });
  // The page does not wait for them: a leader may be silent for long.
  const readAgain = page.watch({
    every: EVERY_MS,
    host: recent,
    ask: async (signal) => {
      // They are read when there are others, and not while one is open.
      if (ends !== seen && list.open.size === 0 && Date.now() >= readAgainAt) {
        const upTo = ends;
        piece = await newest(name, NEWEST, signal);
        seen = upTo;
        const size = piece.messages.reduce(
          (sum, { value, value_base64: bytes }) => sum + (value ?? bytes ?? "").length,
          0,
        );
        readAgainAt = Date.now() + size / PACE;
      }
      return piece;
    },
    render: ({ messages, unread = [] }) => {
      list.draw(messages);
      return [
        leftOut(unread),
        messages.length > 0 && [
          list.element,
          h("p", null, h("a", { href: to(["messages"], { topic: name }) }, "Search all messages")),
        ],
        messages.length + unread.length === 0 && [
          h("p", { class: "quiet" }, "None yet. This writes the first:"),
          terminal(cli("produce", name, "hello")),
        ],
      ];
    },
    missing: () => null,
  });
  const written = () => {
    readAgainAt = 0;
    seen = null;
    again();
    readAgain();
  };
  document.addEventListener(WRITTEN, written, { signal: page.signal });
}

/** @typedef {{ stats: import("./api.js").Stats, now: import("./api.js").Cluster }} Around */

/** @param {Topic} topic @param {Around} around */
function facts(topic, { stats, now }) {
  const rate = traffic(stats, topic.name);
  return [
    ["State", state(...ofTopic(topic, now))],
    ["Written a second", `${brief(rate?.records_per_second)} messages, ${size(rate?.bytes_per_second)}`],
    ["Messages", recordCount(topic)],
    ["Size", size(bytes(topic))],
    ["Kept", kept(topic.config)],
    .../** @type {[string, import("./dom.js").Child][]} */ (
      Object.keys(topic.labels).length > 0 ? [["Labels", labels(topic)]] : []
    ),
  ].map(([title, value]) => h("div", null, h("dt", null, title), h("dd", null, value)));
}

/** @param {Topic} topic @param {import("./api.js").Cluster} now @param {() => void} again */
function about(topic, now, again) {
  const may = offers("topic", topic.name);
  return [
    h(
      "section",
      null,
      h("h2", null, counted(topic.partition_count, "partition")),
      partitions(topic, now),
      terminal(cli("partition list", topic.name)),
    ),
    h(
      "section",
      null,
      h("h2", null, "Settings"),
      table(
        "Settings",
        [{ title: "Setting" }, { title: "Value", kind: "name" }, { title: "", kind: "wide" }],
        Object.entries(topic.config).map(([name, value]) => {
          const known = SETTINGS[name];
          return {
            key: name,
            cells: [
              { text: known?.title ?? name, title: name },
              (value === "none" && known?.none) || known?.shown(value) || UNKNOWN,
              name.startsWith("retention_") && topic.config.cleanup_policy === "compact"
                ? { text: "no effect on a compacted topic", kind: "quiet" }
                : topic.overridden.includes(name)
                  ? "set for this topic"
                  : { text: "default", kind: "quiet" },
            ],
          };
        }),
      ),
      topic.protected && h("p", null, "This topic is protected: it can neither be deleted nor told to keep less."),
      h(
        "p",
        { class: "actions" },
        may("alter", "Change settings…", () => change(topic, again)),
        may("alter", topic.protected ? "Lift the protection…" : "Protect…", () => protect(topic, again)),
        !topic.protected && may("delete", "Delete the topic…", () => remove(topic), { class: "danger" }),
      ),
    ),
  ];
}

/** @param {Topic} topic @param {import("./api.js").Cluster} now */
function partitions(topic, now) {
  const isUp = (/** @type {number} */ id) => now.brokers.some((one) => one.id === id && ofBroker(one)[0] !== "bad");
  const row = (/** @type {import("./api.js").Partition} */ one) => ({
    key: String(one.partition),
    cells: [
      h("a", { href: to(["messages"], { topic: topic.name, partition: one.partition }) }, one.partition),
      one.leader === null
        ? state("bad", "none")
        : [
            h("a", { href: to(["brokers", String(one.leader)]) }, `broker ${one.leader}`),
            !isUp(one.leader) && [" ", state("bad", "down")],
          ],
      one.replicas.map((broker) =>
        h(
          "span",
          {
            class: one.isr.includes(broker) && isUp(broker) ? "replica" : "replica missing",
            title: `broker ${broker} is ${!isUp(broker) ? "down" : one.isr.includes(broker) ? "in sync" : "not in sync"}`,
          },
          broker,
        ),
      ),
      count(one.log_start_offset),
      count(one.high_watermark),
      size(one.size_bytes),
    ],
  });
  const columns = [
    { title: "Partition" },
    { title: "Leader" },
    { title: "Replicas" },
    { title: "First offset", kind: "number wide" },
    { title: "Next offset", kind: "number" },
    { title: "Size", kind: "number wide" },
  ];
  const first = table("Partitions", columns, topic.partitions.slice(0, FIRST).map(row));
  if (topic.partitions.length <= FIRST) return first;
  return [
    first,
    h(
      "details",
      null,
      h("summary", null, `${counted(topic.partitions.length - FIRST, "more partition")}`),
      table("More partitions", columns, topic.partitions.slice(FIRST).map(row)),
    ),
  ];
}

/** @param {Topic} topic @param {() => void} again */
function change(topic, again) {
  const settings = Object.entries(SETTINGS).filter(([name]) => name in topic.config);
  const before = Object.fromEntries(
    settings.map(([name, setting]) => [
      name,
      topic.overridden.includes(name) ? setting.shown(topic.config[name] ?? "") : "",
    ]),
  );
  const changes = (/** @type {Record<string, string>} */ values) =>
    settings.filter(([name]) => values[name]?.trim() !== before[name]);
  const bodyOf = (/** @type {Record<string, string>} */ values) => {
    const config = Object.fromEntries(
      changes(values).map(([name, setting]) => {
        const text = values[name]?.trim() ?? "";
        // What cannot be read goes as it is: the broker says what is wrong with it.
        return [name, text === "" ? null : (setting.sent(text) ?? text)];
      }),
    );
    const partitions = Number(values.partitions);
    const marks = relabelled(topic, values.labels ?? "");
    return {
      ...(partitions === topic.partition_count ? {} : { partitions }),
      ...(Object.keys(config).length > 0 ? { config } : {}),
      ...(Object.keys(marks).length > 0 ? { labels: marks } : {}),
    };
  };
  const url = address(["topics", topic.name]);
  const { box } = dialog({
    title: `Settings of ${topic.name}`,
    action: "Save",
    content: [
      h("p", { class: "quiet" }, "An empty field means the brokers' default."),
      settings.map(([name, setting]) =>
        field(
          setting.title,
          h("input", {
            name,
            value: before[name],
            placeholder: topic.overridden.includes(name) ? "" : setting.shown(topic.config[name] ?? ""),
            spellcheck: "false",
            autocomplete: "off",
          }),
          setting.hint,
        ),
      ),
      field(
        "Partitions",
        h("input", { name: "partitions", type: "number", min: topic.partition_count, value: topic.partition_count }),
        "Their number can only grow. Later messages of a key may then go to another partition than earlier ones.",
      ),
      field(
        "Labels",
        h("textarea", { name: "labels", rows: 3, spellcheck: "false" }, linesOf(topic.labels)),
        "One on each line, such as team=shop",
      ),
    ],
    lines: (values) => {
      const body = bodyOf(values);
      if (Object.keys(body).length === 0) return [cli("topic describe", topic.name)];
      /** @type {[string, string][]} */
      const options = changes(values).map(([name, { flag }]) => {
        const text = values[name]?.trim() ?? "";
        return text === "" ? ["--reset", name] : flag ? [flag, text] : ["--config", `${name}=${text}`];
      });
      const marks = Object.entries(body.labels ?? {}).map(
        ([key, value]) => /** @type {[string, string]} */ (["--label", value === null ? `${key}-` : `${key}=${value}`]),
      );
      return [
        cli("topic update", topic.name, ["--partitions", body.partitions], ...options, ...marks),
        curl("PATCH", url, body),
      ];
    },
    act: async (values) => {
      for (const [name, { title }] of changes(values))
        if (name.endsWith("_ms")) requireUnit(title, values[name]?.trim() ?? "");
      const body = bodyOf(values);
      const save = async () => {
        if (Object.keys(body).length > 0) await call("PATCH", url, { body });
        box.close();
        again();
      };
      /** @type {{ warnings?: string[] }} */
      const { warnings = [] } = body.config ? await call("PATCH", url, { body: { ...body, dry_run: true } }) : {};
      const losses = warnings.filter((warning) => warning.startsWith(DATA_LOSS));
      if (losses.length === 0) return save();
      confirmDataLoss(topic, losses, save);
      return false;
    },
  });
}

/** Asks before settings that delete existing messages are saved. @param {Topic} topic @param {string[]} warnings @param {() => Promise<void>} save */
function confirmDataLoss(topic, warnings, save) {
  dialog({
    title: `Delete messages of ${topic.name}?`,
    action: "Save and delete them",
    danger: true,
    content: [
      warnings.map((warning) => h("p", { class: "effect warn" }, sentence(warning.slice(DATA_LOSS.length)))),
      h("p", null, "This cannot be undone."),
    ],
    act: save,
  });
}

/** @param {Record<string, string>} labels */
function linesOf(labels) {
  return Object.entries(labels)
    .map(([key, value]) => `${key}=${value}`)
    .join("\n");
}

/**
 * What differs between a topic's labels and those in a text: new values, and null for those that go.
 * @param {Topic} topic
 * @param {string} text
 * @returns {Record<string, string | null>}
 */
function relabelled(topic, text) {
  const lines = text.split(/\r?\n/).filter((line) => line.trim() !== "");
  const wanted = new Map(
    lines.map((line) => {
      const [key = "", value = ""] = line.split(/=(.*)/s);
      return [key.trim(), value];
    }),
  );
  const gone = Object.keys(topic.labels).filter((key) => !wanted.has(key));
  const put = [...wanted].filter(([key, value]) => topic.labels[key] !== value);
  return Object.fromEntries([...gone.map((key) => [key, null]), ...put]);
}

/** @param {Topic} topic @param {() => void} again */
function protect(topic, again) {
  const url = address(["topics", topic.name]);
  const body = { protected: !topic.protected };
  dialog({
    title: topic.protected ? `Lift the protection of ${topic.name}?` : `Protect ${topic.name}?`,
    action: topic.protected ? "Lift it" : "Protect it",
    content: h(
      "p",
      null,
      topic.protected
        ? "Then it can be deleted, and told to keep fewer messages."
        : "Until somebody lifts it, the topic can neither be deleted nor told to keep fewer messages than now.",
    ),
    lines: () => [
      cli("topic update", topic.name, [topic.protected ? "--unprotect" : "--protect", true]),
      curl("PATCH", url, body),
    ],
    act: async () => {
      await call("PATCH", url, { body });
      again();
    },
  });
}

/** @param {Topic} topic */
function remove(topic) {
  const url = address(["topics", topic.name]);
  dialog({
    title: `Delete ${topic.name}?`,
    action: "Delete the topic",
    danger: true,
    content: [
      h(
        "p",
        null,
        `Its messages (${recordCount(topic)}) are gone for everybody who reads them. For some time the topic can be brought back, unless a disk runs short of room.`,
      ),
      field(
        "Type the name of the topic",
        h("input", { name: "typed", spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
      ),
    ],
    lines: () => [cli("topic delete", topic.name), curl("DELETE", url)],
    act: async (values) => {
      if (values.typed !== topic.name) throw new Error("the name that you typed is another one");
      await call("DELETE", url);
      location.hash = to(["topics"]);
    },
  });
}
