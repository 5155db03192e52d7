// The list of consumer groups, and the page of a single group with its members, lag and actions.

import { apiGet, apiUrl } from "./api.js";
import { commandBlock, dataTable, emptyState, statusBadge } from "./components.js";
import { h, setChildren } from "./dom.js";
import { diagnosedSeverity, fetchDiagnoses, pollDiagnosis, statusWithCause } from "./explain.js";
import {
  formatAgo,
  formatCompact,
  formatDateTime,
  formatDuration,
  formatNumber,
  formatTimeLag,
  pluralize,
} from "./format.js";
import { openDeleteGroupDialog, openPauseDialog, openResetOffsetsDialog } from "./group-dialogs.js";
import { pageUrl } from "./hash-routes.js";
import { historySparkline, pollHistoryCharts } from "./history-charts.js";
import { trackLagTrend } from "./lag-trend.js";
import { listPage } from "./list-page.js";
import { permissionButtons } from "./permissions.js";
import { cliCommand } from "./shell-commands.js";
import { groupStatus } from "./status.js";

/** @typedef {import("./api.js").Group} Group */
/** @typedef {import("./explain.js").DiagnosesByName} DiagnosesByName */

const DETAIL_POLL_INTERVAL_MS = 5000;
const LIST_POLL_INTERVAL_MS = 10_000;

/** @param {import("./page.js").Page} page */
export function groupListPage(page) {
  listPage(page, {
    route: "groups",
    title: "Consumer groups",
    itemNoun: "group",
    intervalMs: LIST_POLL_INTERVAL_MS,
    load: async (query, signal) => {
      const [response, diagnoses] = await Promise.all([
        apiGet(["groups"], query, signal),
        fetchDiagnoses("group", signal),
      ]);
      return { ...response, diagnoses };
    },
    getItems: (/** @type {{ groups: Group[], next: string | null, diagnoses: DiagnosesByName }} */ { groups }) =>
      groups,
    defaultSort: "time",
    sortKeys: {
      time: (group) => group.lag_ms ?? -1,
      behind: (group) => group.lag_records ?? -1,
      members: (group) => group.member_count,
    },
    render: (groups, data, sortable) => groupTable(groups, data, sortable, page.signal),
    renderEmpty: () =>
      emptyState(
        "No consumer groups yet",
        h(
          "p",
          null,
          "The consumers in a group share the partitions of a topic, and the brokers store the group's committed offsets.",
        ),
        commandBlock(cliCommand("consume", "orders", ["--group", "billing"], ["--follow", true])),
        h(
          "p",
          null,
          "To join a group from the browser, open a WebSocket on the ",
          h("a", { href: pageUrl(["api"]) }, "API page"),
          ".",
        ),
      ),
  });
}

/**
 * @param {Group[]} groups
 * @param {{ diagnoses: DiagnosesByName }} data
 * @param {import("./list-page.js").MakeSortable} sortable
 * @param {AbortSignal} signal
 */
function groupTable(groups, { diagnoses }, sortable, signal) {
  return dataTable(
    "Consumer groups",
    [
      sortable("name", { title: "Group", className: "wrap" }),
      { title: "Status" },
      sortable("behind", { title: "Lag", className: "numeric" }),
      sortable("time", { title: "Lag time", className: "numeric desktop-only" }),
      sortable("members", { title: "Members", className: "numeric desktop-only" }),
      { title: "Last hour", className: "desktop-only" },
      { title: "Topics", className: "wrap desktop-only" },
    ],
    groups.map((group) => ({
      key: group.group_id,
      cells: [
        h("a", { href: pageUrl(["groups", group.group_id]) }, group.group_id),
        statusWithCause(groupStatus(group), diagnoses.get(group.group_id)),
        [formatNumber(group.lag_records), h("small", null, trackLagTrend(group.group_id, group.lag_records))],
        formatTimeLag(group.lag_ms),
        formatNumber(group.member_count),
        historySparkline("group", group.group_id, "lag", signal),
        group.topics.slice(0, 3).join(", ") + (group.topics.length > 3 ? ` and ${group.topics.length - 3} more` : ""),
      ],
    })),
  );
}

/** @param {import("./page.js").Page} page */
export function groupPage(page) {
  const name = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const diagnosis = h("section");
  const charts = h("div", { class: "charts" });
  const header = h("div");
  setChildren(page.container, page.title(name), header, diagnosis, charts, body);
  const diagnosedState = pollDiagnosis(page, "group", name, diagnosis, () => refresh());
  const chartSpecs = [
    { title: "Records per second", seriesNames: ["written", "committed"], formatValue: formatCompact },
    { title: "Lag (records)", seriesNames: ["lag"], formatValue: formatCompact },
  ];
  pollHistoryCharts(page, { group: name }, chartSpecs, charts);
  const refresh = page.poll({
    intervalMs: DETAIL_POLL_INTERVAL_MS,
    container: body,
    load: (signal) => apiGet(["groups", name], {}, signal),
    render: (/** @type {Group} */ group) => {
      const severity = diagnosedSeverity(groupStatus(group)[0], diagnosedState());
      const [summary, ...otherSections] = groupSections(group, () => refresh(), severity);
      setChildren(header, summary);
      return otherSections;
    },
    renderNotFound: () =>
      emptyState(
        "Group not found",
        h(
          "p",
          null,
          "The group may have been deleted, or may have expired after a period of inactivity. ",
          h("a", { href: pageUrl(["groups"]) }, "All groups"),
        ),
      ),
  });
}

/**
 * Describes the members and the lag of a group in a few sentences.
 * @param {Group} group
 */
function describeGroup({
  group_id: name,
  lag_records: lag,
  lag_ms: lagMs,
  lost_records: lostRecords,
  member_count: memberCount,
  paused,
}) {
  const membership = memberCount === 0 ? "No active members" : pluralize(memberCount, "active member");
  const activity = paused ? "The group is paused" : membership;
  if (lag === null || lag === undefined)
    return `${activity}. The lag is unknown because a partition leader did not respond.`;
  const lossNote = lostRecords
    ? ` ${pluralize(lostRecords, "record was", "records were")} deleted before being consumed.`
    : "";
  if (lag === 0) return `${activity}. No lag.${lossNote}`;
  const trend = trackLagTrend(name, lag);
  const lagText = `${pluralize(lag, "record")} (${formatDuration(lagMs)})`;
  return `${activity}. Lag: ${lagText}${trend && `, ${trend}`}.${lossNote}`;
}

/**
 * Builds the sections of the group page. The first section is the summary with the action buttons.
 * @param {Group} group
 * @param {() => void} refresh
 * @param {import("./status.js").Severity} severity
 */
function groupSections(group, refresh, severity) {
  const members = group.members ?? [];
  const pausable = group.pausable ?? true;
  const partitions = group.partitions ?? [];
  const maxLag = Math.max(1, ...partitions.map((partition) => partition.lag_records ?? 0));
  const actionButton = permissionButtons("group", group.group_id);
  return [
    h(
      "section",
      null,
      h("p", { class: "status-summary" }, statusBadge(severity, describeGroup(group))),
      h(
        "p",
        { class: "actions" },
        actionButton("read", "Reset offsets…", () => resetOffsets(group, refresh)),
        actionButton("alter", group.paused ? "Resume…" : "Pause…", () => pausable && pauseOrResume(group, refresh), {
          "aria-disabled": String(!pausable),
        }),
        members.length === 0 && actionButton("delete", "Delete…", () => deleteGroup(group), { class: "danger" }),
      ),
      !pausable && h("p", { class: "muted" }, "Groups that use the Kafka classic protocol cannot be paused."),
    ),
    h(
      "section",
      null,
      h("h2", null, "Partitions"),
      partitions.length === 0
        ? h("p", { class: "muted" }, "The group has no assigned partitions and no committed offsets.")
        : dataTable(
            "Offsets and lag by partition",
            [
              { title: "Partition", className: "wrap" },
              { title: "Assigned to", className: "wrap desktop-only" },
              { title: "Committed offset", className: "numeric desktop-only" },
              { title: "End offset", className: "numeric desktop-only" },
              { title: "Lag", className: "numeric" },
              { title: "", className: "gauge" },
              { title: "", className: "numeric desktop-only" },
            ],
            partitions.map((entry) => ({
              key: `${entry.topic}/${entry.partition}`,
              cells: [
                h(
                  "a",
                  {
                    href: pageUrl(["messages"], {
                      topic: entry.topic,
                      partition: entry.partition,
                      from: entry.committed_offset,
                    }),
                  },
                  `${entry.topic}/${entry.partition}`,
                ),
                entry.member_id ?? { content: "unassigned", className: "muted" },
                formatNumber(entry.committed_offset),
                formatNumber(entry.high_watermark),
                {
                  content: formatNumber(entry.lag_records),
                  title: entry.lag_ms ? `Lag time: ${formatDuration(entry.lag_ms)}` : undefined,
                },
                h("meter", { min: 0, max: maxLag, value: entry.lag_records ?? 0, "aria-hidden": "true" }),
                actionButton("read", "Reset…", () => resetOffsets(group, refresh, entry), {
                  class: "small",
                  "aria-label": `Reset ${entry.topic}/${entry.partition}`,
                }),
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
            h("p", { class: "muted" }, "No members. To join the group, run:"),
            commandBlock(
              cliCommand("consume", group.topics[0] ?? "TOPIC", ["--group", group.group_id], ["--follow", true]),
            ),
          ]
        : dataTable(
            "Members",
            [
              { title: "Member", className: "wrap" },
              { title: "Host", className: "desktop-only" },
              { title: "Joined", className: "desktop-only" },
              { title: "Partitions", className: "numeric" },
            ],
            members.map((member) => ({
              key: member.member_id,
              cells: [
                [
                  member.instance_id ?? member.member_id,
                  member.disconnected && [" ", statusBadge("warn", "disconnected")],
                  member.client_id && h("small", null, member.client_id),
                ],
                member.host,
                formatDateTime(member.joined_ms),
                formatNumber(member.partitions),
              ],
            })),
          ),
      group.last_rebalance &&
        h(
          "p",
          { class: "muted" },
          `Last rebalance (${group.last_rebalance.time_ms ? formatAgo(group.last_rebalance.time_ms) : "time unknown"}): ${group.last_rebalance.reason}.`,
        ),
    ),
    commandBlock(cliCommand("group describe", group.group_id)),
  ];
}

/**
 * Describes the group for the shared pause and delete dialogs.
 * @param {Group} group
 * @param {() => void} onDone
 */
function dialogTarget({ group_id: name }, onDone) {
  return { name, subcommand: /** @type {const} */ ("group"), url: apiUrl(["groups", name]), onDone };
}

/**
 * @param {Group} group
 * @param {() => void} refresh
 */
function pauseOrResume(group, refresh) {
  const { group_id: name, paused } = group;
  openPauseDialog(dialogTarget(group, refresh), {
    paused,
    title: paused ? `Resume ${name}?` : `Pause ${name}?`,
    description: paused
      ? "The members continue to consume from where they stopped."
      : "The members stop consuming but keep their partitions. Lag accumulates until the group is resumed.",
  });
}

/**
 * @param {Group} group
 * @param {() => void} refresh
 * @param {import("./group-dialogs.js").TopicPartition} [preselected]
 */
function resetOffsets(group, refresh, preselected) {
  const { group_id: name, partitions = [] } = group;
  openResetOffsetsDialog({
    name,
    topics: [...new Set([...group.topics, ...partitions.map(({ topic }) => topic)])],
    partitions,
    preselected,
    url: apiUrl(["groups", name, "offsets", "reset"]),
    command: (position, topic, partition) =>
      cliCommand(
        "group seek",
        name,
        ["--to", position],
        partition ? ["--partition", `${topic}/${partition}`] : ["--topic", topic],
      ),
    onDone: refresh,
  });
}

/** @param {Group} group */
function deleteGroup(group) {
  const goToList = () => {
    location.hash = pageUrl(["groups"]);
  };
  openDeleteGroupDialog(
    dialogTarget(group, goToList),
    "This deletes the group's committed offsets. The records remain in their topics.",
  );
}
