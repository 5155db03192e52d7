// Turns the input of the command palette into results: pages, actions, resources, a record, a search, an error code or
// a diagnosis.

import { apiGet } from "./api.js";
import { commandBlock, errorBox, openDialog, toSentence } from "./components.js";
import { h } from "./dom.js";
import { pageUrl } from "./hash-routes.js";
import { withClusterAccess } from "./permissions.js";
import { formatPosition, parsePosition, recordPageUrl } from "./record-trace.js";
import { cliCommand } from "./shell-commands.js";
import { fetchTopicNames } from "./topics.js";

/** @typedef {{ kind: string, name: string, run: () => unknown }} PaletteItem */

const MAX_RESULTS = 12;

/**
 * Returns a function that navigates to a page.
 * @param {string[]} segments
 * @param {import("./api.js").Query} [query]
 */
const navigateTo =
  (segments, query = {}) =>
  () => {
    location.hash = pageUrl(segments, /** @type {Record<string, string>} */ (query));
  };

/**
 * The title and the route of each page.
 * @type {[string, string][]}
 */
const PAGES = [
  ["Overview", ""],
  ["Topics", "topics"],
  ["Records", "messages"],
  ["Groups", "groups"],
  ["Queues", "queues"],
  ["Webhooks", "push"],
  ["Dead letters", "dead-letters"],
  ["Delayed records", "scheduled"],
  ["Cron schedules", "crons"],
  ["Schemas", "schemas"],
  ["Brokers", "brokers"],
  ["Security", "security"],
  ["Deleted topics", "deleted-topics"],
  ["Mirrors", "mirrors"],
  ["API", "api"],
];

/**
 * The pages and actions, which the palette lists before the user types anything.
 * @type {PaletteItem[]}
 */
export const STATIC_PALETTE_ITEMS = [
  ...PAGES.map(([name, route]) => ({ kind: "Page", name, run: navigateTo([route]) })),
  {
    kind: "Action",
    name: "Create topic",
    run: () => import("./topics.js").then(({ openCreateTopicDialog }) => openCreateTopicDialog()),
  },
  {
    kind: "Action",
    name: "Produce record",
    run: () => import("./produce-dialog.js").then(({ openProduceDialog }) => openProduceDialog()),
  },
  {
    kind: "Action",
    name: "Register schema",
    run: () => import("./schema-dialogs.js").then(({ openRegisterDialog }) => openRegisterDialog()),
  },
  {
    kind: "Action",
    name: "Create queue",
    run: () => import("./queues.js").then(({ openCreateQueueDialog }) => openCreateQueueDialog()),
  },
  {
    kind: "Action",
    name: "Create subscription",
    run: () => import("./webhooks.js").then(({ openCreateSubscriptionDialog }) => openCreateSubscriptionDialog()),
  },
];

/**
 * Returns the items that match the input: exact name matches first, then prefix matches, then substring matches.
 * @param {string} input
 * @param {AbortSignal} signal
 * @returns {Promise<PaletteItem[]>}
 */
export async function findPaletteItems(input, signal) {
  const specialItems = parseSpecialSyntax(input);
  const [, nameToDiagnose] = /^why\s+(\S+)$/i.exec(input) ?? [];
  const text = nameToDiagnose ?? input;
  const [topics, groups, queues] = await Promise.all([
    fetchTopicNames(text, signal).catch(() => []),
    searchByName("groups", text, signal),
    searchByName("queues", text, signal),
  ]);
  const resourceItems = [
    ...topics.map((name) => ({ kind: "Topic", name, run: navigateTo(["topics", name]) })),
    ...groups.map(({ group_id: name }) => ({ kind: "Group", name, run: navigateTo(["groups", name]) })),
    ...queues.map(({ name, endpoint }) => ({
      kind: endpoint ? "Subscription" : "Queue",
      name,
      run: navigateTo([endpoint ? "push" : "queues", name]),
    })),
  ];
  const isMatch = (/** @type {PaletteItem} */ { name }) => name.toLowerCase().includes(text.toLowerCase());
  const matches = [...(nameToDiagnose ? [] : STATIC_PALETTE_ITEMS.filter(isMatch)), ...resourceItems.filter(isMatch)];
  const rank = (/** @type {PaletteItem} */ { name }, query = text.toLowerCase()) =>
    name.toLowerCase() === query ? 0 : name.toLowerCase().startsWith(query) ? 1 : 2;
  const sorted = text === "" ? matches : matches.sort((a, b) => rank(a) - rank(b) || a.name.length - b.name.length);
  const nameItems = nameToDiagnose
    ? sorted.map((item) => ({ ...item, kind: `Diagnose ${item.kind.toLowerCase()}` }))
    : sorted;
  if (specialItems.length + nameItems.length > 0 || text === "")
    return [...specialItems, ...nameItems].slice(0, MAX_RESULTS);
  // No name matches, so offer to search records for the text.
  const suggestedTopics = await suggestTopicsToSearch(signal);
  return suggestedTopics.map((topic) => recordSearchItem(topic, text));
}

/**
 * Returns the busiest non-empty topics, or the first topics by name if the statistics list none.
 * @param {AbortSignal} signal
 * @returns {Promise<string[]>}
 */
async function suggestTopicsToSearch(signal) {
  /** @type {import("./api.js").Stats | null} */
  const stats = await withClusterAccess(() => apiGet(["stats"], {}, signal)).catch(() => null);
  const nonEmpty = (stats?.topics ?? []).filter(({ size_bytes: size }) => size > 0).map(({ name }) => name);
  return (nonEmpty.length > 0 ? nonEmpty : await fetchTopicNames("", signal).catch(() => [])).slice(0, MAX_RESULTS / 2);
}

/**
 * @param {string} topic
 * @param {string} text
 * @returns {PaletteItem}
 */
function recordSearchItem(topic, text) {
  return { kind: "Search", name: `${text} in ${topic}`, run: navigateTo(["messages"], { topic, find: text }) };
}

/**
 * Returns the groups or queues whose name contains `name`, or an empty list if the request fails.
 * @param {string} collection `groups` or `queues`
 * @param {string} name
 * @param {AbortSignal} signal
 * @returns {Promise<any[]>}
 */
function searchByName(collection, name, signal) {
  return apiGet([collection], { name, limit: MAX_RESULTS * 2 }, signal).then(
    (response) => response[collection],
    () => [],
  );
}

/**
 * Recognizes a record position (`orders/1@327`), a search (`4711 in orders`) or an error code (`ALT-5002`).
 * @param {string} input
 * @returns {PaletteItem[]}
 */
function parseSpecialSyntax(input) {
  const position = parsePosition(input);
  if (position)
    return [
      {
        kind: "Record",
        name: formatPosition(position),
        run: navigateTo(recordPageUrl(position).slice(2).split("/").map(decodeURIComponent)),
      },
    ];
  const [, text = "", topic = ""] = /^(.+?)\s+in\s+([\w.-]+)$/i.exec(input) ?? [];
  if (topic) return [recordSearchItem(topic, text)];
  const [code] = /^ALT-\d+$/i.exec(input) ?? [];
  return code ? [{ kind: "Error", name: code.toUpperCase(), run: () => openErrorCodeDialog(code.toUpperCase()) }] : [];
}

/** @typedef {{ code: string, title: string, cause: string, next_step: string, command: string | null }} ErrorInfo */

/**
 * Shows the description of an error code and how to fix the error.
 * @param {string} code
 */
export async function openErrorCodeDialog(code) {
  const content = await apiGet(["errors", code]).then(
    (/** @type {ErrorInfo} */ { title, cause, next_step: nextStep, command }) => [
      h("p", null, h("strong", null, toSentence(title))),
      h("p", null, toSentence(cause)),
      h("p", null, toSentence(`next step: ${nextStep}`)),
      command && commandBlock(command),
    ],
    (error) => errorBox(error),
  );
  openDialog({ title: code, content, commands: () => [cliCommand("error", code)] });
}
