// The Webhooks pages: the list of subscriptions (webhooks and routes), the page of a single subscription, and the
// dialogs that manage them.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import {
  commandBlock,
  copyButton,
  dataTable,
  emptyState,
  formField,
  openDialog,
  selectInput,
  showWarnings,
  statusBadge,
  toSentence,
  warningNotes,
} from "./components.js";
import { h, setChildren } from "./dom.js";
import { fetchDiagnoses, statusWithCause } from "./explain.js";
import { formatAgo, formatDateTime, formatDuration, formatNumber, formatTimeLag, pluralize } from "./format.js";
import { openDeleteGroupDialog, openPauseDialog, openResetOffsetsDialog } from "./group-dialogs.js";
import { pageUrl } from "./hash-routes.js";
import { listPage } from "./list-page.js";
import { permissionButtons } from "./permissions.js";
import { queueNav } from "./queue-nav.js";
import { parseTopicList, ROUTE_SETTINGS, settingsForm, WEBHOOK_SETTINGS } from "./queue-settings.js";
import {
  deadLetterCount,
  describeBacklog,
  QUEUE_SORT_KEYS,
  queueOrSubscriptionPage,
  queuePartitionsSection,
  queueSettingsList,
  topicsField,
} from "./queues.js";
import { cliCommand, curlCommand } from "./shell-commands.js";
import { queueStatus, routeTargetTopic } from "./status.js";

/** @typedef {import("./api.js").Queue} Queue */
/** @typedef {import("./api.js").Endpoint} Endpoint */
/** @typedef {import("./api.js").DeliveryAttempt} DeliveryAttempt */
/** @typedef {import("./explain.js").DiagnosesByName} DiagnosesByName */

const LIST_POLL_INTERVAL_MS = 10_000;

/** @param {import("./page.js").Page} page */
export function subscriptionListPage(page) {
  listPage(page, {
    route: "push",
    title: "Webhooks",
    itemNoun: "subscription",
    aboveList: queueNav("push"),
    createButton: permissionButtons("group", "")("create", "Create subscription", openCreateSubscriptionDialog, {
      class: "primary",
    }),
    intervalMs: LIST_POLL_INTERVAL_MS,
    load: async (query, signal) => {
      const [response, diagnoses] = await Promise.all([
        apiGet(["subscriptions"], query, signal),
        fetchDiagnoses("subscription", signal),
      ]);
      return { ...response, diagnoses };
    },
    getItems: (
      /** @type {{ subscriptions: Queue[], next: string | null, diagnoses: DiagnosesByName }} */ { subscriptions },
    ) => subscriptions,
    sortKeys: QUEUE_SORT_KEYS,
    render: subscriptionTable,
    renderEmpty: () =>
      emptyState(
        "No webhook subscriptions yet",
        h(
          "p",
          null,
          "A subscription delivers each record to your HTTP endpoint, and retries until the endpoint responds with 2xx.",
        ),
        permissionButtons("group", "")("create", "Create subscription", openCreateSubscriptionDialog, {
          class: "primary",
        }),
        commandBlock(
          cliCommand("sub create", "billing", ["--topic", "orders"], ["--url", "https://shop.example/orders"]),
        ),
      ),
  });
}

/**
 * @param {Queue[]} subscriptions
 * @param {{ diagnoses: DiagnosesByName }} data
 * @param {import("./list-page.js").MakeSortable} sortable
 */
function subscriptionTable(subscriptions, { diagnoses }, sortable) {
  return dataTable(
    "Subscriptions",
    [
      sortable("name", { title: "Subscription", className: "wrap" }),
      { title: "Status" },
      sortable("open", { title: "Backlog", className: "numeric" }),
      sortable("time", { title: "Lag time", className: "numeric desktop-only" }),
      sortable("dead", { title: "Dead letters", className: "numeric desktop-only" }),
      { title: "Endpoint", className: "wrap desktop-only" },
      { title: "Set by", className: "wrap desktop-only" },
    ],
    subscriptions.map((subscription) => ({
      key: subscription.name,
      cells: [
        h("a", { href: pageUrl(["push", subscription.name]) }, subscription.name),
        statusWithCause(queueStatus(subscription), diagnoses.get(subscription.name)),
        formatNumber(subscription.lag_records),
        formatTimeLag(subscription.lag_ms),
        deadLetterCount(subscription),
        subscription.endpoint?.url,
        subscription.set_by ?? "–",
      ],
    })),
  );
}

/** @param {import("./page.js").Page} page */
export function subscriptionPage(page) {
  queueOrSubscriptionPage(page, {
    collection: "subscriptions",
    listRoute: "push",
    kind: "subscription",
    renderSections: (subscription, refresh, severity) =>
      subscription.endpoint ? subscriptionSections(subscription, subscription.endpoint, refresh, severity) : [],
  });
}

/**
 * Describes the delivery status of a webhook or a route.
 * @param {Queue} subscription
 * @param {Endpoint} endpoint
 */
function describeDelivery({ paused, paused_reason: pauseReason }, endpoint) {
  const { circuit, open_since_ms: failingSince, last_fault: lastFault } = endpoint;
  const { delivered, failed, pause_ms: requestedPauseMs, unreachable_since_ms: unreachableSince } = endpoint;
  if (paused) return toSentence(`paused: ${pauseReason ?? "no reason given"}`);
  const targetTopic = routeTargetTopic(endpoint);
  if (targetTopic) {
    if (circuit === "open")
      return `Writes to topic ${targetTopic} have been failing${failingSince ? ` since ${formatDateTime(failingSince)}` : ""}.`;
    if (delivered + failed === 0) return `No records have been written to topic ${targetTopic} yet.`;
    return `${pluralize(delivered, "write")} to topic ${targetTopic} succeeded${failed > 0 ? `, ${formatNumber(failed)} failed` : ""}.`;
  }
  if (requestedPauseMs)
    return `The endpoint requested a pause. Delivery resumes in ${formatDuration(requestedPauseMs)}.`;
  const faultText = lastFault ? ` (${lastFault})` : "";
  if (circuit === "open") {
    const sinceText = failingSince ? ` since ${formatDateTime(failingSince)}` : "";
    return `The endpoint has been failing${sinceText}${faultText}. The circuit breaker is open, so only occasional trial requests are sent until it recovers.`;
  }
  if (unreachableSince)
    return `The endpoint has been unreachable since ${formatDateTime(unreachableSince)}${faultText}.`;
  if (delivered + failed === 0) return "No requests have been sent yet.";
  return failed === 0
    ? `The endpoint is healthy: ${pluralize(delivered, "request")} succeeded.`
    : `${pluralize(delivered, "request")} succeeded, ${formatNumber(failed)} failed.`;
}

/**
 * Builds the sections of the subscription page. The first section is the summary with the action buttons.
 * @param {Queue} subscription
 * @param {Endpoint} endpoint
 * @param {() => void} refresh
 * @param {import("./status.js").Severity} severity
 */
function subscriptionSections(subscription, endpoint, refresh, severity) {
  const { name, paused } = subscription;
  const actionButton = permissionButtons("group", subscription.name);
  const targetTopic = routeTargetTopic(endpoint);
  return [
    h(
      "section",
      null,
      h(
        "p",
        { class: "status-summary" },
        statusBadge(severity, `${describeDelivery(subscription, endpoint)} ${describeBacklog(subscription)}`),
      ),
      h(
        "p",
        { class: "actions" },
        !targetTopic &&
          permissionButtons("subscription", subscription.name)("alter", "Send test request…", () =>
            openTestDialog(subscription, refresh),
          ),
        actionButton("alter", "Reset offsets…", () => resetOffsets(subscription, refresh)),
        actionButton("alter", paused ? "Resume…" : "Pause…", () => pauseOrResume(subscription, refresh)),
        !targetTopic &&
          permissionButtons("subscription", subscription.name)("alter", "Rotate secret…", () =>
            openRotateSecretDialog(subscription, refresh),
          ),
        actionButton("alter", "Edit settings…", () => openEditDialog(subscription, endpoint, refresh)),
        actionButton("delete", "Delete…", () => deleteSubscription(subscription), { class: "danger" }),
      ),
    ),
    h(
      "dl",
      { class: "properties" },
      (targetTopic ? routeProperties(targetTopic, endpoint) : webhookProperties(endpoint)).map(([label, value]) =>
        h("div", null, h("dt", null, label), h("dd", null, value)),
      ),
    ),
    h(
      "section",
      null,
      h("h2", null, targetTopic ? "Recent writes" : "Recent deliveries"),
      endpoint.attempts.length === 0
        ? h("p", { class: "muted" }, "None yet.")
        : (targetTopic ? recentWritesTable : recentDeliveriesTable)(endpoint.attempts),
    ),
    queueSettingsList(subscription),
    queuePartitionsSection(subscription),
    commandBlock(cliCommand("sub describe", name)),
  ];
}

/**
 * @param {Endpoint} endpoint
 * @returns {[string, import("./dom.js").Child][]}
 */
function webhookProperties({
  url,
  headers,
  in_flight: inFlight,
  window: inFlightLimit,
  batch,
  old_secret_until_ms: oldSecretExpiry,
}) {
  /** @type {[string, import("./dom.js").Child][]} */
  const properties = [
    ["Endpoint", url],
    [
      "In flight",
      `${pluralize(inFlight, "request")}${inFlightLimit > 0 ? ` (limit ${formatNumber(inFlightLimit)})` : ""}`,
    ],
    ["Batch size", batch > 1 && `up to ${pluralize(batch, "record")}`],
    ["Custom headers", headers.join(", ")],
    [
      "Previous secret expires in",
      oldSecretExpiry !== null && oldSecretExpiry > Date.now() && formatDuration(oldSecretExpiry - Date.now()),
    ],
  ];
  return properties.filter(([, value]) => value);
}

/**
 * @param {string} targetTopic
 * @param {Endpoint} endpoint
 * @returns {[string, import("./dom.js").Child][]}
 */
function routeProperties(targetTopic, { in_flight: inFlight }) {
  return [
    ["Target topic", h("a", { href: pageUrl(["topics", targetTopic]) }, targetTopic)],
    ["In flight", pluralize(inFlight, "write")],
  ];
}

/**
 * Lists the recent writes of a route. Unlike webhook deliveries, they have no HTTP status.
 * @param {DeliveryAttempt[]} attempts
 */
function recentWritesTable(attempts) {
  return dataTable(
    "Recent writes",
    [{ title: "Time" }, { title: "Result", className: "wrap" }, { title: "Duration", className: "numeric" }],
    attempts.map((attempt) => ({
      key: `${attempt.webhook_id} ${attempt.time_ms}`,
      cells: [
        { content: formatAgo(attempt.time_ms), title: formatDateTime(attempt.time_ms) },
        attempt.error === null
          ? statusBadge("good", "written")
          : [statusBadge("bad", "failed"), attemptDetails(attempt)],
        `${formatNumber(attempt.took_ms)} ms`,
      ],
    })),
  );
}

/** @param {DeliveryAttempt[]} attempts */
function recentDeliveriesTable(attempts) {
  return dataTable(
    "Recent deliveries",
    [
      { title: "Time" },
      { title: "Response", className: "wrap" },
      { title: "Duration", className: "numeric" },
      { title: "webhook-id", className: "wrap desktop-only" },
    ],
    attempts.map((attempt) => ({
      key: `${attempt.webhook_id} ${attempt.time_ms}`,
      cells: [
        { content: formatAgo(attempt.time_ms), title: formatDateTime(attempt.time_ms) },
        [statusBadge(...attemptStatus(attempt)), attemptDetails(attempt)],
        `${formatNumber(attempt.took_ms)} ms`,
        attempt.webhook_id,
      ],
    })),
  );
}

/**
 * @param {DeliveryAttempt} attempt
 * @returns {["good" | "bad", string]}
 */
function attemptStatus({ status, error }) {
  return [error === null ? "good" : "bad", status === null ? "No response" : String(status)];
}

/**
 * Shows the error of a delivery attempt and the start of the response body.
 * @param {DeliveryAttempt} attempt
 */
function attemptDetails({ error, response_body: responseBody }) {
  const text = [error, responseBody].filter(Boolean).join(": ");
  return text && h("small", null, text.slice(0, 200));
}

/**
 * Opens the dialog that sends a sample record to the endpoint and shows the response.
 * @param {Queue} subscription
 * @param {() => void} refresh
 */
function openTestDialog({ name, endpoint }, refresh) {
  const url = apiUrl(["subscriptions", name, "test"]);
  const result = h("div", { role: "status" });
  openDialog({
    title: `Test ${name}`,
    submitLabel: "Send",
    closeLabel: "Close",
    content: [h("p", null, `Sends one sample record to ${endpoint?.url}, without retries.`), result],
    commands: () => [cliCommand("sub test", name), curlCommand("POST", url)],
    onSubmit: async () => {
      setChildren(result, h("p", { class: "loading" }, "Waiting for the response…"));
      /** @type {DeliveryAttempt} */
      const attempt = await apiRequest("POST", url).finally(() => setChildren(result));
      const [severity, statusText] = attemptStatus(attempt);
      setChildren(
        result,
        h("p", null, statusBadge(severity, `${statusText} after ${formatNumber(attempt.took_ms)} ms`)),
        attemptDetails(attempt),
      );
      refresh();
      return false;
    },
  });
}

/**
 * @param {Queue} subscription
 * @param {() => void} refresh
 */
function resetOffsets({ name, topics }, refresh) {
  openResetOffsetsDialog({
    name,
    topics,
    url: apiUrl(["subscriptions", name, "replay"]),
    positionField: "from",
    command: (position, topic) => cliCommand("sub replay", name, ["--from", position], ["--topic", topic]),
    onDone: refresh,
  });
}

/**
 * Describes the subscription for the shared pause and delete dialogs.
 * @param {Queue} subscription
 * @param {() => void} onDone
 */
function dialogTarget({ name }, onDone) {
  return { name, subcommand: /** @type {const} */ ("sub"), url: apiUrl(["subscriptions", name]), onDone };
}

/**
 * @param {Queue} subscription
 * @param {() => void} refresh
 */
function pauseOrResume(subscription, refresh) {
  const { name, paused } = subscription;
  openPauseDialog(dialogTarget(subscription, refresh), {
    paused,
    title: paused ? `Resume ${name}?` : `Pause ${name}?`,
    description: paused
      ? "Delivery resumes, starting with the backlog."
      : "Delivery stops. New records accumulate in the backlog.",
  });
}

/** @param {Queue} subscription */
function deleteSubscription(subscription) {
  const goToList = () => {
    location.hash = pageUrl(["push"]);
  };
  openDeleteGroupDialog(
    dialogTarget(subscription, goToList),
    "Delivery stops, and the subscription's progress is deleted. The records remain in their topics.",
  );
}

/**
 * @param {Queue} subscription
 * @param {() => void} refresh
 */
function openRotateSecretDialog({ name }, refresh) {
  const url = apiUrl(["subscriptions", name, "rotate-secret"]);
  openDialog({
    title: `Rotate the signing secret of ${name}?`,
    submitLabel: "Rotate secret",
    content: h("p", null, "For the next 24 hours, requests are signed with both the new secret and the previous one."),
    commands: () => [cliCommand("sub rotate-secret", name), curlCommand("POST", url)],
    onSubmit: async () => {
      showSecretOnce(await apiRequest("POST", url), refresh);
    },
  });
}

/**
 * Shows a new signing secret in a dialog. The console keeps no copy of it after the dialog is closed.
 * @param {Queue & { warnings?: string[] }} subscription
 * @param {() => void} onClose
 */
function showSecretOnce({ name, secrets: [secret] = [], warnings = [] }, onClose) {
  if (!secret) return onClose();
  const { dialog } = openDialog({
    title: `Signing secret of ${name}`,
    closeLabel: "I have saved it",
    content: [
      h(
        "p",
        null,
        "This secret is shown only once. Your endpoint needs it to verify request signatures, which follow the ",
        h("i", null, "Standard Webhooks"),
        " specification.",
      ),
      h(
        "div",
        { class: "command-block" },
        h("div", null, h("code", null, secret), copyButton(secret, "Copy", "Copy the secret")),
      ),
      ...warningNotes(warnings),
    ],
  });
  dialog.addEventListener("close", onClose);
}

/** @type {[string, string][]} */
const ORDERING_OPTIONS = [
  ["", "None: records can be delivered in any order"],
  ["key", "FIFO per key: one record per key at a time"],
];

/**
 * Parses one HTTP header per line, such as `authorization: Bearer …`.
 * @param {string | undefined} text
 */
function parseHttpHeaders(text = "") {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return Object.fromEntries(
    lines.map((line) => {
      const colon = line.indexOf(":");
      return colon < 0 ? [line.trim(), ""] : [line.slice(0, colon).trim(), line.slice(colon + 1).trim()];
    }),
  );
}

/** @param {string} hint */
function headersField(hint) {
  const textarea = h("textarea", { name: "headers", rows: 2, spellcheck: "false", placeholder: "authorization: …" });
  return formField("Custom request headers", textarea, hint);
}

/**
 * Returns the commands that are equivalent to a subscription form. Header values may be secrets, so the `curl` command
 * is omitted if the form sets headers. The CLI command reads them from a file.
 * @param {string} method
 * @param {string} url
 * @param {Record<string, any>} body
 * @param {string | undefined} cliEquivalent the `altair-cli` command, if there is one
 */
function equivalentCommands(method, url, body, cliEquivalent) {
  return [cliEquivalent, body.headers === undefined && curlCommand(method, url, body)].filter(
    (command) => typeof command === "string",
  );
}

export function openCreateSubscriptionDialog() {
  const settings = settingsForm(WEBHOOK_SETTINGS);
  const url = apiUrl(["subscriptions"]);
  const buildBody = (/** @type {Record<string, string>} */ values) => ({
    name: values.name?.trim() ?? "",
    topics: parseTopicList(values.topics),
    url: values.url?.trim() ?? "",
    ...(values.order_by ? { order_by: values.order_by } : {}),
    ...(values.from === "earliest" ? { from: "earliest" } : {}),
    ...(values.headers?.trim() ? { headers: parseHttpHeaders(values.headers) } : {}),
    ...settings.buildBody(values),
  });
  openDialog({
    title: "Create webhook subscription",
    submitLabel: "Create",
    content: [
      formField("Name", h("input", { name: "name", required: true, spellcheck: "false", autocomplete: "off" })),
      topicsField(),
      formField(
        "Endpoint URL",
        h("input", { name: "url", type: "url", required: true, placeholder: "https://", autocomplete: "off" }),
        "Each record is sent to this URL, and retried until the response is 2xx.",
      ),
      formField("Ordering", selectInput("order_by", ORDERING_OPTIONS)),
      h(
        "details",
        null,
        h("summary", null, "Advanced settings"),
        formField(
          "Start from",
          selectInput("from", [
            ["latest", "Latest: only new records"],
            ["earliest", "Earliest: the oldest retained record"],
          ]),
        ),
        headersField("One header per line. The values are never displayed again."),
        settings.fields,
      ),
    ],
    commands: (values) => {
      const body = buildBody(values);
      const cliEquivalent = cliCommand(
        "sub create",
        body.name || "NAME",
        ["--topic", body.topics.join(",") || "TOPIC"],
        ["--url", body.url || "URL"],
        ["--order-by", body.order_by],
        ["--from", body.from],
        ["--header", body.headers && "@FILE"],
        ...(settings.cliOptions(values) ?? []),
      );
      return equivalentCommands("POST", url, body, cliEquivalent);
    },
    onSubmit: async (values) => {
      settings.validate(values);
      const created = await apiRequest("POST", url, { body: buildBody(values) });
      showSecretOnce(created, () => {
        location.hash = pageUrl(["push", created.name]);
      });
    },
  });
}

/**
 * @param {Queue} subscription
 * @param {Endpoint} endpoint
 * @param {() => void} refresh
 */
function openEditDialog(subscription, endpoint, refresh) {
  const url = apiUrl(["subscriptions", subscription.name]);
  const targetTopic = routeTargetTopic(endpoint);
  const settings = settingsForm(targetTopic ? ROUTE_SETTINGS : WEBHOOK_SETTINGS, subscription);
  const destination = (/** @type {Record<string, string>} */ values) =>
    targetTopic ? `topic:${values.to?.trim()}` : values.url?.trim();
  const buildBody = (/** @type {Record<string, string>} */ values) => ({
    ...(destination(values) === endpoint.url ? {} : { url: destination(values) }),
    ...(values.headers?.trim() ? { headers: parseHttpHeaders(values.headers) } : {}),
    ...settings.buildBody(values),
  });
  const replacementNote = endpoint.headers.length > 0 ? ` They replace ${endpoint.headers.join(", ")}.` : "";
  openDialog({
    title: `Settings of ${subscription.name}`,
    submitLabel: "Save",
    content: [
      targetTopic
        ? formField(
            "Target topic",
            h("input", { name: "to", value: targetTopic, spellcheck: "false", autocomplete: "off" }),
          )
        : [
            formField(
              "Endpoint URL",
              h("input", { name: "url", type: "url", value: endpoint.url, autocomplete: "off" }),
            ),
            headersField(`One header per line.${replacementNote} Leave empty to keep the current headers.`),
          ],
      settings.fields,
    ],
    commands: (values) => {
      const body = buildBody(values);
      const settingOptions = settings.cliOptions(values);
      const endpointOptions = /** @type {[string, string | undefined][]} */ ([
        targetTopic ? ["--to", body.url && values.to?.trim()] : ["--url", body.url],
        ["--header", body.headers && "@FILE"],
      ]);
      return equivalentCommands(
        "PATCH",
        url,
        body,
        settingOptions && cliCommand("sub update", subscription.name, ...endpointOptions, ...settingOptions),
      );
    },
    onSubmit: async (values) => {
      settings.validate(values);
      /** @type {string[]} */
      const warnings = [];
      await apiRequest("PATCH", url, { body: buildBody(values), onWarning: (warning) => warnings.push(warning) });
      showWarnings(warnings, refresh);
    },
  });
}
