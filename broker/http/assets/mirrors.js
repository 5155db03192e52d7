// The page that shows each mirror with the state and lag of its topics.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { capitalize, commandBlock, dataTable, emptyState, openDialog, statusBadge, toSentence } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatNumber, formatTimeLag, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { permissionButtons } from "./permissions.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").Mirror} Mirror */
/**
 * @typedef {object} MirrorAction
 * @property {string} label
 * @property {string} route the last segment of the REST path
 * @property {string[]} states the mirror states in which the action is offered
 * @property {(mirror: Mirror) => string} describe
 * @property {(name: string) => string} command
 * @property {boolean} [isDestructive]
 */

const POLL_INTERVAL_MS = 2000;

/** @type {Record<string, import("./status.js").Severity>} */
const SEVERITIES = { active: "good", mirroring: "good", promoted: "muted", unreachable: "bad", stopped: "bad" };

/** @type {MirrorAction[]} */
const ACTIONS = [
  {
    label: "Pause",
    route: "pause",
    states: ["active"],
    describe: () => "Copying stops until you resume it. Records that the source deletes meanwhile are never copied.",
    command: (name) => cliCommand("mirror pause", name),
  },
  {
    label: "Resume",
    route: "resume",
    states: ["paused"],
    describe: () => "Copying continues where it stopped.",
    command: (name) => cliCommand("mirror resume", name),
  },
  {
    label: "Switch over",
    route: "switchover",
    states: ["active"],
    describe: () =>
      "The source's topics become read-only, the remaining records are copied, and the copies become writable. Stop the consumers first. For a Kafka source, also stop the producers.",
    command: (name) => cliCommand("mirror switchover", name, ["--yes", true]),
    isDestructive: true,
  },
  {
    label: "Cancel switchover",
    route: "cancel",
    states: ["switching"],
    describe: () => "The source's topics become writable again, and copying continues.",
    command: (name) => cliCommand("mirror switchover", name, ["--cancel", true]),
  },
  {
    label: "Fail over",
    route: "failover",
    states: ["active", "paused", "switching"],
    describe: ({ lag_records: lag, lag_unknown: isUnknown }) =>
      `The topics in this cluster become writable at once. They will lack any records that have not been copied yet. The lag is ${isUnknown ? "unknown" : pluralize(lag, "record")}. The source may still accept writes, so keep clients away from it.`,
    command: (name) => cliCommand("mirror failover", name, ["--yes", true]),
    isDestructive: true,
  },
];

/** @param {import("./page.js").Page} page */
export function mirrorsPage(page) {
  const body = h("div", { class: "stack" });
  setChildren(
    page.container,
    page.title("Mirrors", h("a", { class: "button", href: pageUrl(["topics"]) }, "All topics")),
    body,
  );
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: (signal) => apiGet(["mirrors"], {}, signal),
    render: (/** @type {{ mirrors: Mirror[] }} */ { mirrors }) =>
      mirrors.length === 0
        ? emptyState(
            "No mirrors",
            h("p", null, "A mirror copies topics from another cluster or from Kafka, with the same offsets."),
            commandBlock(cliCommand("mirror create", "eu", ["--from", "eu1:7400"], ["--topic", "orders"])),
          )
        : mirrors.map((mirror) => mirrorSection(mirror, () => refresh())),
  });
}

/** @param {string} state */
function stateBadge(state) {
  return statusBadge(SEVERITIES[state] ?? "warn", capitalize(state));
}

/**
 * @param {Mirror} mirror
 * @param {() => void} refresh
 */
function mirrorSection(mirror, refresh) {
  const { name, state, topics } = mirror;
  const actionButton = permissionButtons("cluster", "");
  const stopped = topics.filter((topic) => topic.state === "stopped");
  return h(
    "section",
    { "data-key": name, "aria-label": `Mirror ${name}`, class: "stack" },
    h("h2", null, name),
    h(
      "dl",
      { class: "properties" },
      [
        ["State", stateBadge(state)],
        ["Source", mirror.from.join(", ")],
        ["Topics", mirror.patterns.join(", ")],
        ["Schemas", mirror.schemas ? "Copied" : "Not copied"],
        ["Users, ACLs and quotas", mirror.users ? "Copied" : "Not copied"],
      ].map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, value))),
    ),
    mirror.warnings.map((warning) => h("p", { class: "impact warn" }, toSentence(warning))),
    topicTable(mirror),
    h(
      "p",
      { class: "pager" },
      ACTIONS.filter(({ states }) => states.includes(state)).map((action) =>
        actionButton("alter", `${action.label}…`, () => openActionDialog(mirror, action, refresh)),
      ),
    ),
    commandBlock(
      cliCommand("mirror status", name),
      ...stopped.map(({ topic }) => cliCommand("mirror resync", name, ["--topic", topic])),
    ),
  );
}

/** @param {import("./api.js").MirroredTopic} topic */
function formatLag({ lag_records: lag, lag_unknown: isUnknown }) {
  if (!isUnknown) return formatNumber(lag);
  return lag > 0 ? `≥ ${formatNumber(lag)}` : "Unknown";
}

/** @param {Mirror} mirror */
function topicTable({ name, topics }) {
  return dataTable(
    `Topics of mirror ${name}`,
    [
      { title: "Topic", className: "wrap" },
      { title: "Partitions", className: "numeric desktop-only" },
      { title: "State", className: "wrap" },
      { title: "Lag", className: "numeric" },
      { title: "Lag time", className: "numeric desktop-only" },
    ],
    topics.map((topic) => ({
      key: topic.topic,
      cells: [
        h("a", { href: pageUrl(["topics", topic.topic]) }, topic.topic),
        formatNumber(topic.partitions),
        [
          stateBadge(topic.state),
          topic.reason && h("small", null, topic.reason),
          topic.lost_records > 0 &&
            h("div", { class: "wrap" }, statusBadge("bad", `${pluralize(topic.lost_records, "record")} lost`)),
        ],
        formatLag(topic),
        formatTimeLag(topic.lag_ms),
      ],
    })),
  );
}

/**
 * @param {Mirror} mirror
 * @param {MirrorAction} action
 * @param {() => void} refresh
 */
function openActionDialog(mirror, { label, route, describe, command, isDestructive }, refresh) {
  const url = apiUrl(["mirrors", mirror.name, route]);
  const failing = mirror.topics.filter(({ reason }) => reason);
  const problems = [
    ...failing.map(({ topic, state, reason }) => `topic ${topic} is ${state}: ${reason}`),
    ...mirror.warnings,
  ];
  const warnings = isDestructive ? problems.map((text) => h("p", { class: "impact warn" }, toSentence(text))) : [];
  openDialog({
    title: `${label}: mirror ${mirror.name}`,
    submitLabel: label,
    closeLabel: "Close",
    isDestructive,
    content: h("div", { class: "stack" }, h("p", null, describe(mirror)), warnings),
    commands: () => [command(mirror.name), curlCommand("POST", url)],
    onSubmit: async () => {
      await apiRequest("POST", url);
      refresh();
    },
  });
}
