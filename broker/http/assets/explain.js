// Why something is as it is, by the word of the brokers. One of an older version does not know: then nothing is shown.

import { get, Problem } from "./api.js";
import { state, terminal } from "./components.js";
import { h } from "./dom.js";
import { clock } from "./format.js";
import { to } from "./hash-routes.js";

/** @typedef {"topic" | "partition" | "broker" | "group" | "queue" | "subscription"} Kind */
/**
 * @typedef {object} Cause
 * @property {string} code
 * @property {string | null} [about] the thing that has it, such as `group billing`, if it is not the one that was asked about
 * @property {string} text
 * @property {number | null} share of the trouble, in percent
 * @property {"proven" | "likely" | "possible"} certainty
 * @property {number | null} since_ms
 * @property {string | null} next a line for a terminal
 * @property {string[]} effects
 */
/** @typedef {"ok" | "threatened" | "slowed" | "stopped"} Health */
/**
 * @typedef {object} Explained
 * @property {string} kind
 * @property {string} name
 * @property {number} time_ms
 * @property {Health} state
 * @property {string[]} lines what is the case, up to four
 * @property {Cause[]} causes the most important first
 * @property {string[]} ruled_out
 * @property {string[]} unknown
 */
/** @typedef {{ name: string, state: Health, cause: Cause | null }} Thing */
/** @typedef {Map<string, Thing>} Things */
/**
 * @typedef {object} Hour
 * @property {number} step_ms
 * @property {number} time_ms end of the newest step
 * @property {Record<string, (number | null)[]>} series oldest first; null: nobody looked
 * @property {{ time_ms: number, text: string }[]} events
 */

const EVERY_MS = 10_000;
/** So long a page waits for what it can show later. */
const SOON_MS = 700;
/** The code of a path that a broker does not have. */
const NO_PATH = "ALT-1001";

/** Paths that this broker does not know are not asked for again. @type {Set<string>} */
const unknown = new Set();

/**
 * An answer, or null if the broker has no such answer.
 * @param {string[]} parts
 * @param {import("./api.js").Query} query
 * @param {AbortSignal} signal
 */
async function ask(parts, query, signal) {
  const [first = ""] = parts;
  if (unknown.has(first)) return null;
  return get(parts, query, signal).catch((error) => {
    if (!(error instanceof Problem) || signal.aborted) throw error;
    if (error.status === 404 && error.code === NO_PATH) unknown.add(first);
    return null;
  });
}

/** What was said last, by what it is about. @type {Map<string, unknown>} */
const said = new Map();

/**
 * An answer, or the last one if it takes long: a page does not wait for silent brokers to hear why they are silent.
 * @template Answer
 * @param {string} name
 * @param {Promise<Answer | null>} coming
 * @returns {Promise<Answer | null>}
 */
function soon(name, coming) {
  const noted = coming.then((answer) => {
    said.set(name, answer);
    return answer;
  });
  // Whoever left the page does not want it any more.
  noted.catch(() => {});
  const late = new Promise((resolve) => setTimeout(() => resolve(said.get(name) ?? null), SOON_MS));
  return Promise.race([noted, /** @type {Promise<Answer | null>} */ (late)]);
}

/** @param {AbortSignal} signal @returns {Promise<Explained | null>} */
export function explainCluster(signal) {
  return soon("cluster", ask(["explain", "cluster"], {}, signal));
}

/** How each thing of a kind is, by name; what is missing is well. @param {Kind} kind @param {AbortSignal} signal @returns {Promise<Things>} */
export async function explainAll(kind, signal) {
  /** @type {{ things: Thing[] } | null} */
  const found = await soon(kind, ask(["explain"], { kind }, signal));
  return new Map((found?.things ?? []).map((thing) => [thing.name, thing]));
}

/** What is counted up to a moment; everything else is counted in each step. */
const LEVELS = ["lag"];

/** The last hour of the cluster, a topic or a group, as numbers a second. @param {import("./api.js").Query} of @param {AbortSignal} signal @returns {Promise<Hour | null>} */
export async function hour(of, signal) {
  /** @type {Hour | null} */
  const found = await ask(["hour"], of, signal);
  if (!found) return null;
  const rate = (/** @type {number | null} */ count) => (count === null ? null : (count * 1000) / found.step_ms);
  const series = Object.entries(found.series).map(([name, counts]) => [
    name,
    LEVELS.includes(name) ? counts : counts.map(rate),
  ]);
  return { ...found, series: Object.fromEntries(series) };
}

/** @type {Record<Health, import("./status.js").Kind>} */
export const KINDS = { ok: "good", threatened: "warn", slowed: "warn", stopped: "bad" };

/**
 * What somebody sees in a list: the word of the page itself, coloured by what the brokers know, and the cause.
 * @param {import("./status.js").State} own
 * @param {Thing | undefined} thing
 */
export function stateOf([kind, text], thing) {
  const known = thing && thing.state !== "ok" ? KINDS[thing.state] : kind;
  return [state(known, text), thing?.cause && h("small", { class: "cause" }, thing.cause.text)];
}

/**
 * Says why on the page of a thing.
 * @param {import("./page.js").Page} page
 * @param {Kind} kind
 * @param {string} name
 * @param {HTMLElement} host
 */
export function why(page, kind, name, host) {
  page.watch({
    every: EVERY_MS,
    host,
    isExtra: true,
    ask: (signal) => /** @type {Promise<Explained | null>} */ (ask(["explain", kind, name], {}, signal)),
    render: (found) => found && found.state !== "ok" && [h("h2", null, "Why"), explained(found)],
    missing: () => null,
  });
}

/** @param {Explained} found */
export function explained({ lines, causes, ruled_out: ruledOut, unknown: open }) {
  const rest = [
    ...ruledOut.map((text) => h("li", null, "ruled out: ", text)),
    ...open.map((text) => h("li", null, "not known: ", text)),
  ];
  return [
    lines.length > 0 &&
      h(
        "ul",
        { class: "lines" },
        lines.map((line) => h("li", null, line)),
      ),
    causes.length > 0 && h("ol", { class: "causes" }, merged(causes).map(drawn)),
    rest.length > 0 && h("details", null, h("summary", null, "What else was looked at"), h("ul", null, rest)),
  ];
}

/** The same cause at several things is one, with these among its effects. @param {Cause[]} causes */
export function merged(causes) {
  /** @type {Map<string, Cause & { at: string[] }>} */
  const all = new Map();
  for (const cause of causes) {
    // The text names the endpoint, broker or client, so causes with the same code can still differ.
    const key = `${cause.code} ${cause.text} ${cause.since_ms === null ? cause.about : ""}`;
    const known = all.get(key);
    if (known && cause.about) known.at.push(cause.about);
    else if (!known) all.set(key, { ...cause, at: cause.about ? [cause.about] : [] });
  }
  return [...all.values()];
}

/** The page of a thing such as `group billing`. @param {string} about */
function pageOf(about) {
  const [kind = "", name = ""] = about.split(/ (.*)/s);
  if (kind === "partition") return to(["topics", name.slice(0, name.lastIndexOf("/"))]);
  return to([kind === "subscription" ? "push" : `${kind}s`, name]);
}

/** @param {Cause & { at?: string[] }} cause */
export function drawn({ code, text, share, certainty, since_ms: since, next, effects, at = [] }) {
  const known = [
    certainty !== "proven" && certainty,
    share !== null && share < 100 && `${share} % of it`,
    since && `since ${clock(since)}`,
  ];
  const links = at.map((about, number) => [number > 0 && ", ", h("a", { href: pageOf(about) }, about)]);
  return h(
    "li",
    { "data-key": `${code} ${at[0] ?? ""}` },
    h(
      "div",
      null,
      at.length === 1 ? [links, `: ${text}`] : h("strong", null, text),
      h("small", null, [...known, ...effects].filter(Boolean).join(" · ")),
      at.length > 1 && h("small", null, links),
    ),
    next && terminal(next),
  );
}
