// The page that lists cron schedules with their next ticks.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { commandBlock, dataTable, emptyState, openDialog, showWarnings, statusBadge } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatDateTime, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { permissionButtons } from "./permissions.js";
import { queueNav } from "./queue-nav.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/**
 * @typedef {object} Cron
 * @property {string} name
 * @property {string} topic
 * @property {string} schedule
 * @property {string} time_zone
 * @property {string | null} value
 * @property {string | null} value_base64
 * @property {"active" | "paused" | "read-only"} state
 * @property {number[]} next_ticks_ms
 * @property {number | null} last_tick_ms
 * @property {number} skipped_ticks
 * @property {string | null} skip_reason
 * @property {string | null} set_by
 */

const POLL_INTERVAL_MS = 2000;

/** The label and the effect of each action, by its verb in the CLI. */
const ACTIONS = {
  trigger: { label: "Trigger", effect: "One extra record is written now." },
  pause: { label: "Pause", effect: "All ticks are skipped until you resume the schedule." },
  resume: { label: "Resume", effect: "The schedule continues at its next tick." },
  delete: { label: "Delete", effect: "The schedule is deleted. Its records are kept." },
};

/** @param {import("./page.js").Page} page */
export function cronsPage(page) {
  const after = page.query.get("after");
  const body = h("div", { class: "stack" });
  setChildren(page.container, page.title("Cron schedules"), queueNav("crons"), body);
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: (signal) => apiGet(["crons"], { after }, signal),
    render: (/** @type {{ crons: Cron[], next: string | null }} */ { crons, next }) =>
      crons.length === 0
        ? emptyState(
            "No cron schedules",
            h("p", null, "A cron schedule writes one record to a topic at every tick."),
            commandBlock(cliCommand("cron create", "sweep", ["--topic", "chores"], ["--schedule", "@every 10s"])),
          )
        : [
            cronTable(crons, () => refresh()),
            (after || next) &&
              h(
                "p",
                { class: "pager" },
                after && h("a", { class: "button", href: pageUrl(["crons"]) }, "First page"),
                next && h("a", { class: "button", href: pageUrl(["crons"], { after: next }) }, "Next page"),
              ),
            commandBlock(cliCommand("cron list")),
          ],
  });
}

/**
 * @param {Cron[]} crons
 * @param {() => void} refresh
 */
function cronTable(crons, refresh) {
  return dataTable(
    "Cron schedules",
    [
      { title: "Name", className: "wrap" },
      { title: "Topic", className: "wrap" },
      { title: "Schedule", className: "wrap" },
      { title: "Value", className: "wrap desktop-only" },
      { title: "State", className: "wrap" },
      { title: "Next ticks" },
      { title: "Set by", className: "wrap desktop-only" },
      { title: "" },
    ],
    crons.map((cron) => ({
      key: cron.name,
      cells: [
        cron.name,
        h("a", { href: pageUrl(["topics", cron.topic]) }, cron.topic),
        [h("code", null, cron.schedule), h("small", null, cron.time_zone)],
        h("span", { class: "line-clamp" }, cron.value ?? (cron.value_base64 === null ? "–" : "(binary)")),
        stateCell(cron),
        cron.next_ticks_ms.map((ms, index) => h(index === 0 ? "span" : "small", null, formatDateTime(ms))),
        cron.set_by ?? "–",
        { className: "numeric", content: actionButtons(cron, refresh) },
      ],
    })),
  );
}

/** @param {Cron} cron */
function stateCell({ state, last_tick_ms: lastMs, skipped_ticks: skipped, skip_reason: reason }) {
  return [
    statusBadge(state !== "active" ? "muted" : reason === null ? "good" : "bad", state),
    lastMs !== null && h("small", null, `Last tick: ${formatDateTime(lastMs)}`),
    skipped > 0 && h("small", null, `${pluralize(skipped, "tick", "ticks")} skipped`, reason && `, because ${reason}`),
  ];
}

/**
 * @param {Cron} cron
 * @param {() => void} refresh
 */
function actionButtons({ name, topic, state }, refresh) {
  const button = permissionButtons("topic", topic);
  /** @type {(keyof typeof ACTIONS)[]} */
  const verbs = ["trigger", state === "paused" ? "resume" : "pause", "delete"];
  return verbs.map((verb) =>
    button("write", `${ACTIONS[verb].label}…`, () => openActionDialog(name, verb, refresh), {
      class: verb === "delete" ? "small danger" : "small",
      "aria-label": `${ACTIONS[verb].label} ${name}`,
    }),
  );
}

/**
 * @param {string} name
 * @param {keyof typeof ACTIONS} verb
 * @param {() => void} refresh
 */
function openActionDialog(name, verb, refresh) {
  const isDestructive = verb === "delete";
  const method = isDestructive ? "DELETE" : "POST";
  const url = apiUrl(isDestructive ? ["crons", name] : ["crons", name, verb]);
  openDialog({
    title: `${ACTIONS[verb].label} ${name}?`,
    submitLabel: ACTIONS[verb].label,
    isDestructive,
    content: h("p", null, ACTIONS[verb].effect),
    commands: () => [cliCommand(`cron ${verb}`, name), curlCommand(method, url)],
    onSubmit: async () => {
      /** @type {string[]} */
      const warnings = [];
      await apiRequest(method, url, { onWarning: (warning) => warnings.push(warning) });
      showWarnings(warnings, refresh);
    },
  });
}
