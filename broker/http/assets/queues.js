// The list of queues, the page of a single queue with its jobs and recent dead letters, and the dialogs that manage
// queues.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import {
  capitalize,
  commandBlock,
  dataTable,
  emptyState,
  formField,
  openDialog,
  selectInput,
  statusBadge,
  toSentence,
} from "./components.js";
import { deadLetterTable } from "./dead-letters.js";
import { pollDeliveryLog } from "./delivery-log.js";
import { h, setChildren } from "./dom.js";
import { diagnosedSeverity, fetchDiagnoses, pollDiagnosis, statusWithCause } from "./explain.js";
import { formatDuration, formatNumber, formatTimeLag, pluralize } from "./format.js";
import { openDeleteGroupDialog, openPauseDialog, openResetOffsetsDialog } from "./group-dialogs.js";
import { pageUrl } from "./hash-routes.js";
import { listPage } from "./list-page.js";
import { permissionButtons } from "./permissions.js";
import { pollQueueJobs } from "./queue-jobs.js";
import { queueNav } from "./queue-nav.js";
import { parseTopicList, QUEUE_SETTINGS, settingsForm } from "./queue-settings.js";
import { cliCommand, curlCommand } from "./shell-commands.js";
import { queueStatus } from "./status.js";

/** @typedef {import("./api.js").Queue} Queue */
/** @typedef {import("./api.js").DeadLetter} DeadLetter */
/** @typedef {import("./explain.js").DiagnosesByName} DiagnosesByName */
/** @typedef {import("./status.js").Severity} Severity */

const DETAIL_POLL_INTERVAL_MS = 5000;
const LIST_POLL_INTERVAL_MS = 10_000;
const DEAD_LETTER_POLL_INTERVAL_MS = 15_000;
const MAX_RECENT_DEAD_LETTERS = 5;

/** @param {import("./page.js").Page} page */
export function queueListPage(page) {
  listPage(page, {
    route: "queues",
    title: "Queues",
    itemNoun: "queue",
    aboveList: queueNav("queues"),
    createButton: permissionButtons("group", "")("create", "Create queue", openCreateQueueDialog, { class: "primary" }),
    intervalMs: LIST_POLL_INTERVAL_MS,
    load: async (query, signal) => {
      const [response, diagnoses] = await Promise.all([
        apiGet(["queues"], { ...query, workers_only: "true" }, signal),
        fetchDiagnoses("queue", signal),
      ]);
      return { ...response, diagnoses };
    },
    getItems: (/** @type {{ queues: Queue[], next: string | null, diagnoses: DiagnosesByName }} */ { queues }) =>
      queues,
    sortKeys: QUEUE_SORT_KEYS,
    render: queueTable,
    renderEmpty: () =>
      emptyState(
        "No queues yet",
        h("p", null, "A queue delivers each record to one worker, and redelivers it until a worker acknowledges it."),
        permissionButtons("group", "")("create", "Create queue", openCreateQueueDialog, { class: "primary" }),
        commandBlock(cliCommand("queue create", "billing", ["--topic", "orders"])),
      ),
  });
}

/**
 * The numeric sort orders of queues and subscriptions, by value of the `sort` URL parameter.
 * @type {Record<string, (queue: Queue) => number>}
 */
export const QUEUE_SORT_KEYS = {
  open: (queue) => queue.lag_records ?? -1,
  time: (queue) => queue.lag_ms ?? -1,
  leased: (queue) => queue.leased_records ?? -1,
  dead: (queue) => queue.dead_letters,
};

/**
 * @param {Queue[]} queues
 * @param {{ diagnoses: DiagnosesByName }} data
 * @param {import("./list-page.js").MakeSortable} sortable
 */
function queueTable(queues, { diagnoses }, sortable) {
  return dataTable(
    "Queues",
    [
      sortable("name", { title: "Queue", className: "wrap" }),
      { title: "Status" },
      sortable("open", { title: "Backlog", className: "numeric" }),
      sortable("time", { title: "Lag time", className: "numeric desktop-only" }),
      sortable("leased", { title: "In flight", className: "numeric desktop-only" }),
      sortable("dead", { title: "Dead letters", className: "numeric desktop-only" }),
      { title: "Topics", className: "wrap desktop-only" },
      { title: "Set by", className: "wrap desktop-only" },
    ],
    queues.map((queue) => ({
      key: queue.name,
      cells: [
        h("a", { href: pageUrl(["queues", queue.name]) }, queue.name),
        statusWithCause(queueStatus(queue), diagnoses.get(queue.name)),
        formatNumber(queue.lag_records),
        formatTimeLag(queue.lag_ms),
        formatNumber(queue.leased_records),
        deadLetterCount(queue),
        queue.topics.join(", "),
        queue.set_by ?? "–",
      ],
    })),
  );
}

/**
 * Shows the number of a queue's dead letters, as a link to them.
 * @param {Queue} queue
 */
export function deadLetterCount({ name, dead_letters: count, settings: { dead_letter_topic: topic } }) {
  if (!topic) return "–";
  const href = pageUrl(["dead-letters", topic], { queue: name });
  return count === 0 ? "0" : h("a", { href, "aria-label": pluralize(count, "dead letter") }, formatNumber(count));
}

/** @param {import("./page.js").Page} page */
export function queuePage(page) {
  queueOrSubscriptionPage(page, {
    collection: "queues",
    listRoute: "queues",
    kind: "queue",
    renderSections: queueSections,
  });
}

/**
 * Builds the page layout that queues and subscriptions share, with the jobs, the delivery log and the dead letters.
 * @param {import("./page.js").Page} page
 * @param {object} options
 * @param {string} options.collection the first segment of the API path
 * @param {string} options.listRoute the route of the corresponding list page
 * @param {"queue" | "subscription"} options.kind
 * @param {(queue: Queue, refresh: () => void, severity: Severity) => import("./dom.js").Child[]} options.renderSections
 */
export function queueOrSubscriptionPage(page, { collection, listRoute, kind, renderSections }) {
  const name = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  const deadLetterContainer = h("div", { class: "stack" });
  const diagnosis = h("section");
  const header = h("div");
  const jobContainer = h("div", { class: "stack" });
  const logContainer = h("div", { class: "stack" });
  setChildren(
    page.container,
    page.title(name),
    header,
    diagnosis,
    jobContainer,
    logContainer,
    deadLetterContainer,
    body,
  );
  pollQueueJobs(page, listRoute, name, jobContainer);
  const diagnosedState = pollDiagnosis(page, kind, name, diagnosis, () => refresh());
  /** @type {import("./api.js").QueueSettings | undefined} */
  let settings;
  const refreshLog = pollDeliveryLog(page, name, () => settings?.log_topic, logContainer);
  const refreshDeadLetters = pollRecentDeadLetters(page, name, () => settings?.dead_letter_topic, deadLetterContainer);
  const refresh = page.poll({
    intervalMs: DETAIL_POLL_INTERVAL_MS,
    container: body,
    load: (signal) => apiGet([collection, name], {}, signal),
    render: (/** @type {Queue} */ queue) => {
      const previous = settings;
      settings = queue.settings;
      if (settings.log_topic !== previous?.log_topic) refreshLog();
      if (settings.dead_letter_topic !== previous?.dead_letter_topic) refreshDeadLetters();
      const severity = diagnosedSeverity(queueStatus(queue)[0], diagnosedState());
      const [summary, ...otherSections] = renderSections(queue, () => refresh(), severity);
      setChildren(header, summary);
      return otherSections;
    },
    renderNotFound: () =>
      emptyState(
        `${capitalize(kind)} not found`,
        h(
          "p",
          null,
          `The ${kind} was deleted or never existed. `,
          h("a", { href: pageUrl([listRoute]) }, `All ${kind}s`),
        ),
      ),
  });
}

/** @param {Queue} queue */
export function describeBacklog({
  lag_records: backlog,
  lag_ms: lagMs,
  leased_records: inFlight,
  waiting_records: awaitingRetry,
  suspect_records: suspects,
  memory_limited_records: memoryLimited,
}) {
  if (backlog === null) return "The backlog is unknown because a partition leader did not respond.";
  if (backlog === 0) return "No backlog.";
  const counts = [
    inFlight && `${formatNumber(inFlight)} in flight`,
    awaitingRetry && `${formatNumber(awaitingRetry)} awaiting retry`,
    suspects && pluralize(suspects, "crash suspect"),
    memoryLimited && `${formatNumber(memoryLimited)} not tried because of the memory limit`,
  ].filter(Boolean);
  const breakdown = counts.length > 0 ? ` (${counts.join(", ")})` : "";
  return `Backlog: ${pluralize(backlog, "record")}${breakdown}. Lag time: ${formatDuration(lagMs)}.`;
}

/**
 * Builds the sections of the queue page. The first section is the summary with the action buttons.
 * @param {Queue} queue
 * @param {() => void} refresh
 * @param {Severity} severity
 */
function queueSections(queue, refresh, severity) {
  const { name, paused } = queue;
  const actionButton = permissionButtons("group", queue.name);
  const pauseNote = paused ? `${toSentence(`paused: ${queue.paused_reason ?? "no reason given"}`)} ` : "";
  return [
    h(
      "section",
      null,
      h("p", { class: "status-summary" }, statusBadge(severity, `${pauseNote}${describeBacklog(queue)}`)),
      h(
        "p",
        { class: "actions" },
        actionButton("alter", "Reset offsets…", () => resetOffsets(queue, refresh)),
        actionButton("alter", paused ? "Resume…" : "Pause…", () => pauseOrResume(queue, refresh)),
        actionButton("alter", "Edit settings…", () => openEditDialog(queue, refresh)),
        actionButton("delete", "Delete…", () => deleteQueue(queue), { class: "danger" }),
      ),
    ),
    queueSettingsList(queue),
    queue.members.length > 0 && shareConsumersSection(queue),
    queuePartitionsSection(queue),
    h(
      "section",
      null,
      h("h2", null, "Receive and acknowledge records"),
      h(
        "p",
        { class: "muted" },
        "A worker receives each record with a lease token (like an SQS receipt handle), and uses that token to acknowledge or reject the record.",
      ),
      commandBlock(
        cliCommand("queue receive", name, ["-n", 10], ["-o", "json"]),
        cliCommand("queue ack", name, "LEASE"),
        cliCommand("queue describe", name),
      ),
    ),
  ];
}

/**
 * Lists the settings of a queue or subscription, omitting those that are not set.
 * @param {Queue} queue
 */
export function queueSettingsList({ mode, topics, endpoint, settings, set_by: setBy }) {
  const { max_attempts: maxAttempts, backoff_initial_ms: initialBackoffMs, backoff_max_ms: maxBackoffMs } = settings;
  const properties = /** @type {[string, import("./dom.js").Child][]} */ ([
    ["Topics", topics.join(", ")],
    ["Ordering", mode === "keyed-queue" ? "FIFO per key" : "none"],
    ["Lease (visibility timeout)", !endpoint && formatDuration(settings.lease_ms)],
    [
      "Retry backoff",
      `${formatDuration(initialBackoffMs)}${maxBackoffMs > initialBackoffMs ? ` to ${formatDuration(maxBackoffMs)}` : ""}`,
    ],
    [
      "Delivery limit",
      [
        maxAttempts > 0 && pluralize(maxAttempts, "attempt"),
        settings.ttl_ms && `TTL of ${formatDuration(settings.ttl_ms)}`,
      ]
        .filter(Boolean)
        .join(", or ") || "none",
    ],
    [
      "Dead-letter topic",
      settings.dead_letter_topic &&
        h("a", { href: pageUrl(["dead-letters", settings.dead_letter_topic]) }, settings.dead_letter_topic),
    ],
    ["Dead letters", settings.discard && "discarded"],
    ["Rate limit", settings.rate],
    ["Log topic", settings.log_topic && h("a", { href: pageUrl(["topics", settings.log_topic]) }, settings.log_topic)],
    ["Filter", settings.filter && h("code", null, settings.filter)],
    ["Set by", setBy],
  ]);
  return h(
    "dl",
    { class: "properties" },
    properties
      .filter(([, value]) => value)
      .map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, value))),
  );
}

/** @param {Queue} queue */
function shareConsumersSection({ members }) {
  return h(
    "section",
    null,
    h("h2", null, "Kafka share consumers"),
    dataTable(
      "Kafka share consumers",
      [
        { title: "Member", className: "wrap" },
        { title: "Client", className: "wrap" },
        { title: "Host", className: "desktop-only" },
        { title: "Topics", className: "wrap desktop-only" },
      ],
      members.map((member) => ({
        key: member.member_id,
        cells: [member.member_id, member.client_id, member.host, member.topics.join(", ")],
      })),
    ),
  );
}

/** @param {Queue} queue */
export function queuePartitionsSection({ partitions }) {
  return h(
    "section",
    null,
    h("h2", null, "Partitions"),
    partitions.length === 0
      ? h("p", { class: "muted" }, "No matching topics exist yet.")
      : dataTable(
          "Offsets and backlog by partition",
          [
            { title: "Partition", className: "wrap" },
            { title: "Committed offset", className: "numeric desktop-only" },
            { title: "End offset", className: "numeric desktop-only" },
            { title: "Backlog", className: "numeric" },
            { title: "In flight", className: "numeric desktop-only" },
            { title: "Awaiting retry", className: "numeric desktop-only" },
            { title: "Lag time", className: "numeric" },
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
              formatNumber(entry.committed_offset),
              formatNumber(entry.high_watermark),
              formatNumber(entry.lag_records),
              formatNumber(entry.leased_records),
              formatNumber(entry.waiting_records),
              formatTimeLag(entry.lag_ms),
            ],
          })),
        ),
  );
}

/**
 * Shows the records that the queue dead-lettered in the last hour. Returns a function that refreshes them.
 * @param {import("./page.js").Page} page
 * @param {string} queue
 * @param {() => string | null | undefined} currentTopic returns the dead-letter topic
 * @param {HTMLElement} container
 */
function pollRecentDeadLetters(page, queue, currentTopic, container) {
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: DEAD_LETTER_POLL_INTERVAL_MS,
    container,
    load: async (signal) => {
      const topic = currentTopic();
      return topic ? apiGet(["dlq", topic, "messages"], { queue, from: "@-1h", limit: 1000 }, signal) : null;
    },
    render: (/** @type {{ dead_letters: DeadLetter[] } | null} */ response) => {
      const topic = currentTopic();
      if (!topic || !response) return null;
      const newestFirst = response.dead_letters.sort((a, b) => b.time_ms - a.time_ms);
      return h(
        "section",
        null,
        h("h2", null, "Dead-lettered in the last hour"),
        newestFirst.length === 0
          ? h("p", { class: "muted" }, "None.")
          : deadLetterTable(topic, newestFirst.slice(0, MAX_RECENT_DEAD_LETTERS), () => refresh()),
        h("p", null, h("a", { href: pageUrl(["dead-letters", topic], { queue }) }, "All dead letters")),
      );
    },
    renderNotFound: () => null,
  });
  return refresh;
}

/**
 * Describes the queue for the shared pause and delete dialogs.
 * @param {Queue} queue
 * @param {() => void} onDone
 */
function dialogTarget({ name }, onDone) {
  return { name, subcommand: /** @type {const} */ ("queue"), url: apiUrl(["queues", name]), onDone };
}

/**
 * @param {Queue} queue
 * @param {() => void} refresh
 */
function pauseOrResume(queue, refresh) {
  const { name, paused } = queue;
  openPauseDialog(dialogTarget(queue, refresh), {
    paused,
    title: paused ? `Resume ${name}?` : `Pause ${name}?`,
    description: paused
      ? "Workers will receive records again."
      : "Workers stop receiving records, but can still acknowledge or reject the records that are in flight. New records accumulate in the backlog.",
  });
}

/**
 * @param {Queue} queue
 * @param {() => void} refresh
 */
function resetOffsets({ name, topics }, refresh) {
  openResetOffsetsDialog({
    name,
    topics,
    url: apiUrl(["queues", name, "seek"]),
    command: (position, topic) => cliCommand("group seek", name, ["--to", position], ["--topic", topic]),
    onDone: refresh,
  });
}

/** @param {Queue} queue */
function deleteQueue(queue) {
  const goToList = () => {
    location.hash = pageUrl(["queues"]);
  };
  openDeleteGroupDialog(
    dialogTarget(queue, goToList),
    "This deletes the queue and its acknowledgements. The records remain in their topics.",
  );
}

/** @type {[string, string][]} */
const MODE_OPTIONS = [
  ["queue", "None: records can be delivered in any order"],
  ["keyed-queue", "FIFO per key: one record per key at a time"],
];

export function openCreateQueueDialog() {
  const settings = settingsForm(QUEUE_SETTINGS);
  const buildBody = (/** @type {Record<string, string>} */ values) => ({
    name: values.name?.trim() ?? "",
    topics: parseTopicList(values.topics),
    mode: values.mode,
    ...(values.from === "latest" ? { from: "latest" } : {}),
    ...settings.buildBody(values),
  });
  openDialog({
    title: "Create queue",
    submitLabel: "Create",
    content: [
      formField("Name", h("input", { name: "name", required: true, spellcheck: "false", autocomplete: "off" })),
      topicsField(),
      formField("Ordering", selectInput("mode", MODE_OPTIONS)),
      h(
        "details",
        null,
        h("summary", null, "Advanced settings"),
        formField(
          "Start from",
          selectInput("from", [
            ["earliest", "Earliest: the oldest retained record"],
            ["latest", "Latest: only new records"],
          ]),
        ),
        settings.fields,
      ),
    ],
    commands: (values) => {
      const body = buildBody(values);
      return [
        cliCommand(
          "queue create",
          body.name || "NAME",
          ["--topic", body.topics.join(",") || "TOPIC"],
          ["--mode", body.mode],
          ["--from", body.from],
          ...(settings.cliOptions(values) ?? []),
        ),
        curlCommand("POST", apiUrl(["queues"]), body),
      ];
    },
    onSubmit: async (values) => {
      settings.validate(values);
      const created = await apiRequest("POST", apiUrl(["queues"]), { body: buildBody(values) });
      location.hash = pageUrl(["queues", created.name]);
    },
  });
}

export function topicsField() {
  return formField(
    "Topics",
    h("input", { name: "topics", required: true, spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
    "Separate topics with commas. The pattern orders.> matches every topic that starts with “orders.”.",
  );
}

/**
 * @param {Queue} queue
 * @param {() => void} refresh
 */
function openEditDialog(queue, refresh) {
  const url = apiUrl(["queues", queue.name]);
  const { fields, validate, buildBody, cliOptions } = settingsForm(QUEUE_SETTINGS, queue);
  openDialog({
    title: `Settings of ${queue.name}`,
    submitLabel: "Save",
    content: fields,
    commands: (values) => {
      const options = cliOptions(values);
      const curl = curlCommand("PATCH", url, buildBody(values));
      return options ? [cliCommand("queue update", queue.name, ...options), curl] : [curl];
    },
    onSubmit: async (values) => {
      validate(values);
      await apiRequest("PATCH", url, { body: buildBody(values) });
      refresh();
    },
  });
}
