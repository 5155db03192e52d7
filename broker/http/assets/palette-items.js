// Where a few words lead that somebody typed into the box: to things by name, to a message, a search, an error, or to why.

import { get } from "./api.js";
import { dialog, failure, sentence, terminal } from "./components.js";
import { h } from "./dom.js";
import { to } from "./hash-routes.js";
import { nameOf, pageOf, placeIn } from "./record-trace.js";
import { cli } from "./shell-commands.js";
import { names } from "./topics.js";

/** @typedef {{ kind: string, name: string, go: () => unknown }} Goal */

const MOST = 12;

/** @param {string[]} parts @param {import("./api.js").Query} [query] */
const open =
  (parts, query = {}) =>
  () => {
    location.hash = to(parts, /** @type {Record<string, string>} */ (query));
  };

/** @type {[string, string][]} */
const PAGES = [
  ["Overview", ""],
  ["Topics", "topics"],
  ["Messages", "messages"],
  ["Groups", "groups"],
  ["Queues", "queues"],
  ["Push", "push"],
  ["Dead letters", "dead-letters"],
  ["Scheduled", "scheduled"],
  ["Brokers", "brokers"],
  ["People", "people"],
  ["Deleted topics", "deleted-topics"],
  ["API", "api"],
];

/** What leads somewhere before anything is typed. @type {Goal[]} */
export const PLACES = [
  ...PAGES.map(([name, path]) => ({ kind: "Page", name, go: open([path]) })),
  { kind: "Do", name: "Create a topic", go: () => import("./topics.js").then(({ create }) => create()) },
  { kind: "Do", name: "Write a message", go: () => import("./produce-dialog.js").then(({ write }) => write()) },
  { kind: "Do", name: "Create a queue", go: () => import("./queues.js").then(({ create }) => create()) },
  { kind: "Do", name: "Subscribe an endpoint", go: () => import("./webhooks.js").then(({ create }) => create()) },
];

/**
 * What fits, the best first: exact names before those that only begin so, and these before all others.
 * @param {string} typed
 * @param {AbortSignal} signal
 * @returns {Promise<Goal[]>}
 */
export async function goalsOf(typed, signal) {
  const said = meant(typed);
  const [, why] = /^why\s+(\S+)$/i.exec(typed) ?? [];
  const text = why ?? typed;
  const [topics, groups, queues] = await Promise.all([
    names(text, signal).catch(() => []),
    listOf("groups", text, signal),
    listOf("queues", text, signal),
  ]);
  const named = [
    ...topics.map((name) => ({ kind: "Topic", name, go: open(["topics", name]) })),
    ...groups.map(({ group_id: name }) => ({ kind: "Group", name, go: open(["groups", name]) })),
    ...queues.map(({ name, endpoint }) => ({
      kind: endpoint ? "Subscription" : "Queue",
      name,
      go: open([endpoint ? "push" : "queues", name]),
    })),
  ];
  const fits = (/** @type {Goal} */ { name }) => name.toLowerCase().includes(text.toLowerCase());
  const all = [...(why ? [] : PLACES.filter(fits)), ...named.filter(fits)];
  const rank = (/** @type {Goal} */ { name }, wanted = text.toLowerCase()) =>
    name.toLowerCase() === wanted ? 0 : name.toLowerCase().startsWith(wanted) ? 1 : 2;
  const sorted = text === "" ? all : all.sort((a, b) => rank(a) - rank(b) || a.name.length - b.name.length);
  const shown = why ? sorted.map((goal) => ({ ...goal, kind: `Why: ${goal.kind.toLowerCase()}` })) : sorted;
  if (said.length + shown.length > 0 || text === "") return [...said, ...shown].slice(0, MOST);
  // It is no name, so perhaps it stands in a message.
  const places = await busiest(signal);
  return places.map((topic) => searchIn(topic, text));
}

/** Topics in which somebody is likely to search. @param {AbortSignal} signal @returns {Promise<string[]>} */
async function busiest(signal) {
  /** @type {import("./api.js").Stats | null} */
  const stats = await get(["stats"], {}, signal).catch(() => null);
  const known = (stats?.topics ?? []).filter(({ size_bytes: size }) => size > 0).map(({ name }) => name);
  return (known.length > 0 ? known : await names("", signal).catch(() => [])).slice(0, MOST / 2);
}

/** @param {string} topic @param {string} wanted @returns {Goal} */
function searchIn(topic, wanted) {
  return { kind: "Search", name: `${wanted} in ${topic}`, go: open(["messages"], { topic, find: wanted }) };
}

/** @param {string} what @param {string} name @param {AbortSignal} signal @returns {Promise<any[]>} */
function listOf(what, name, signal) {
  return get([what], { name, limit: MOST * 2 }, signal).then(
    (found) => found[what],
    () => [],
  );
}

/** What is no name: a message, a search in a topic, an error. @param {string} typed @returns {Goal[]} */
function meant(typed) {
  const place = placeIn(typed);
  if (place)
    return [
      { kind: "Message", name: nameOf(place), go: open(pageOf(place).slice(2).split("/").map(decodeURIComponent)) },
    ];
  const [, wanted = "", topic = ""] = /^(.+?)\s+in\s+([\w.-]+)$/i.exec(typed) ?? [];
  if (topic) return [searchIn(topic, wanted)];
  const [code] = /^ALT-\d+$/i.exec(typed) ?? [];
  return code ? [{ kind: "Error", name: code.toUpperCase(), go: () => explainError(code.toUpperCase()) }] : [];
}

/** @typedef {{ code: string, title: string, cause: string, next_step: string, command: string | null }} Meaning */

/** Says what an error means. @param {string} code */
export async function explainError(code) {
  const said = await get(["errors", code]).then(
    (/** @type {Meaning} */ { title, cause, next_step: next, command }) => [
      h("p", null, h("strong", null, sentence(title))),
      h("p", null, sentence(cause)),
      h("p", null, sentence(`what helps: ${next}`)),
      command && terminal(command),
    ],
    (error) => failure(error),
  );
  dialog({ title: code, content: said, lines: () => [cli("error", code)] });
}
