// Messages that are there: the newest first, or from a place on. A search goes on by itself and says how far it is.

import { address, get } from "./api.js";
import { cluster, isUp } from "./cluster.js";
import { failure, nothing, say, state, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { clock, count, counted } from "./format.js";
import { to } from "./hash-routes.js";
import { WRITTEN, write } from "./produce-dialog.js";
import { messageList } from "./record-view.js";
import { fieldIn } from "./search-query.js";
import { cli, curl } from "./shell-commands.js";

/** @typedef {import("./api.js").Message} Message */
/** @typedef {{ partition: number, reason: string }} Unread */
/**
 * @typedef {object} Piece what a question brought
 * @property {Message[]} messages
 * @property {string | null} next where the next question begins
 * @property {number} [searched]
 * @property {number} [left]
 * @property {number | null} [back_to_ms]
 * @property {Unread[]} [unread]
 */
/**
 * @typedef {object} Search
 * @property {string} topic
 * @property {string} from as people write places: earliest, 4711, @-15m; empty = the newest first, back to the beginning
 * @property {{ text?: string, filter?: string, partition?: string | null }} filters
 */

const AT_ONCE = 100;

/** @param {Message} a @param {Message} b */
const older = (a, b) => a.timestamp_ms - b.timestamp_ms || a.partition - b.partition || a.offset - b.offset;

/** Says which partitions are missing, a line for each reason. @param {Unread[]} [unread] */
export function leftOut(unread = []) {
  const reasons = [...new Set(unread.map(({ reason }) => reason))];
  return reasons.map((reason) => {
    const numbers = unread.filter((one) => one.reason === reason).map(({ partition }) => partition);
    const who = numbers.length === 1 ? `Partition ${numbers[0]} is` : `Partitions ${numbers.join(", ")} are`;
    return h("p", null, state("warn", `${who} left out: ${reason}`));
  });
}

/** True if it begins at a place and reads on from there, the oldest first. @param {string} from */
export function isForwards(from) {
  return from === "earliest" || /^\d+$/.test(from);
}

/**
 * The newest messages of a topic, the newest first.
 * @param {string} topic
 * @param {number} most
 * @param {AbortSignal} signal
 * @returns {Promise<Piece>}
 */
export function newest(topic, most, signal) {
  return get(["topics", topic, "search"], { limit: most }, signal).then((/** @type {Piece} */ piece) => ({
    ...piece,
    messages: piece.messages.sort((a, b) => older(b, a)),
  }));
}

/**
 * @param {import("./page.js").Page} page
 * @param {Search} search
 * @param {HTMLElement} host
 */
export function read(page, search, host) {
  const { topic, from, filters } = search;
  const forwards = isForwards(from);
  const isSearch = Boolean(filters.text || filters.filter);
  const list = messageList(page.query);
  const head = h("div", { class: "live" });
  const more = h("div", { class: "more" });
  show(host, head, list.element, more);
  /** @type {Map<string, Message>} */
  let found = new Map();
  /** @type {string | null} */
  let next = null;
  let searched = 0;
  /** The question under way; without one nobody reads. @type {AbortController | undefined} */
  let running;

  const ask = (/** @type {AbortSignal} */ signal) =>
    forwards
      ? onwards(topic, { from: next ?? from, limit: AT_ONCE, ...filters }, signal)
      : get(["topics", topic, "search"], { from, to: next, limit: AT_ONCE, ...filters }, signal);

  /** @param {Piece} piece @param {boolean} isOn */
  const tell = ({ left = 0, back_to_ms: back, unread = [] }, isOn) => {
    const all = [...found.values()].sort(forwards ? older : (a, b) => older(b, a));
    list.draw(all);
    const order = forwards ? "oldest first" : "newest first";
    const far = next === null ? "" : `${back ? `, back to ${clock(back)}` : ""}`;
    const text = !isSearch
      ? `${counted(all.length, "message")}, ${order}`
      : forwards
        ? `${counted(all.length, "message")} found, ${order}`
        : `Searched ${count(searched)} of ${count(searched + left)}${far}; ${count(all.length)} found`;
    if (!isOn) say(text);
    show(
      head,
      (all.length > 0 || isSearch) && h("p", { class: "quiet" }, text),
      isOn && isSearch && h("progress", { max: searched + left, value: searched, "aria-label": "Searched" }),
      isOn && isSearch && h("button", { type: "button", class: "small", onclick: () => stop() }, "Stop"),
      leftOut(unread),
    );
    const button = next !== null && !isOn && (isSearch ? "Search on" : forwards ? "More" : "Older ones too");
    show(
      more,
      isOn && !isSearch && h("p", { class: "waiting" }, "Reading…"),
      button && h("button", { type: "button", onclick: () => go() }, button),
      !isOn && (all.length > 0 ? terminal(...lines(search)) : !button && none(search, unread.length > 0)),
    );
  };

  const stop = () => running?.abort();

  /** Asks until there is another hundred, nothing is left, or somebody says stop. */
  const go = async () => {
    if (running) return;
    const mine = new AbortController();
    running = mine;
    const enough = found.size + AT_ONCE;
    /** @type {Piece} */
    let piece = { messages: [], next };
    if (found.size === 0) show(more, h("p", { class: "waiting" }, "Reading…"));
    try {
      do {
        piece = await ask(AbortSignal.any([page.signal, mine.signal]));
        next = piece.next;
        searched += piece.searched ?? piece.messages.length;
        for (const message of piece.messages) found.set(`${message.partition}@${message.offset}`, message);
        if (next !== null && found.size < enough && isSearch) tell(piece, true);
      } while (next !== null && isSearch && found.size < enough);
      running = undefined;
      tell(piece, false);
    } catch (error) {
      running = undefined;
      if (page.signal.aborted) return;
      if (mine.signal.aborted) tell(piece, false);
      else show(more, failure(error, h("button", { type: "button", onclick: () => go() }, "Try again")));
    }
  };
  const again = () => {
    [found, next, searched] = [new Map(), null, 0];
    go();
  };
  if (!forwards) document.addEventListener(WRITTEN, again, { signal: page.signal });
  go();
}

/**
 * Reads on from a place. One partition without a leader hides no other.
 * @param {string} topic
 * @param {import("./api.js").Query} query
 * @param {AbortSignal} signal
 * @returns {Promise<Piece>}
 */
async function onwards(topic, query, signal) {
  const read = (/** @type {import("./api.js").Query} */ more) =>
    get(["topics", topic, "messages"], { ...query, ...more }, signal);
  /** @type {[import("./api.js").Topic, import("./api.js").Cluster]} */
  const [{ partitions }, { brokers }] = await Promise.all([get(["topics", topic], {}, signal), cluster()]);
  const up = brokers.filter(isUp).map(({ id }) => id);
  const isSilent = (/** @type {import("./api.js").Partition} */ { leader }) => leader === null || !up.includes(leader);
  const silent = partitions.filter(isSilent).map(({ partition }) => partition);
  if (query.partition || silent.length === 0 || silent.length === partitions.length) return read({});
  const others = partitions.map(({ partition }) => partition).filter((partition) => !silent.includes(partition));
  const unread = silent.map((partition) => ({ partition, reason: "no leader answers" }));
  return { ...(await read({ partition: others })), unread };
}

/** The same from a terminal: what is searched here goes on there to the end. @param {Search} search */
function lines({ topic, from, filters: { partition, ...filters } }) {
  const parts = ["topics", topic, "messages"];
  if (filters.text || filters.filter)
    return [
      curl("GET", address(parts, { from, partition, ...filters }), undefined, { accept: "application/x-ndjson" }),
    ];
  const place = from || `-${AT_ONCE}`;
  return [
    cli("consume", topic, ["--from", place], ["--partition", partition]),
    curl("GET", address(parts, { from: place, partition })),
  ];
}

/** What stands there if nothing was found. @param {Search} search @param {boolean} isPart true if some could not be read */
function none({ topic, from, filters }, isPart) {
  if (isPart) return nothing("Nothing was found in what can be read");
  if (filters.text || filters.filter) {
    const field = fieldIn(filters.text ?? "");
    return nothing(
      "Nothing fits",
      h("p", null, from ? "No message since then is like that." : "No message of the topic is like that."),
      from !== "" && h("a", { class: "button", href: withoutStart() }, "Search the whole topic"),
      field !== "" &&
        h("a", { class: "button", href: to(["messages"], { topic, find: field, from }) }, `Search ${field}`),
      h(
        "p",
        { class: "quiet" },
        "A text is found in keys, values and headers. Fields are asked for by name: ",
        h("code", null, "value.order = 4711"),
        ", ",
        h("code", null, "key = 7"),
        ", ",
        h("code", null, "header.via ~ web*"),
        ".",
      ),
    );
  }
  if (from) return nothing("No messages from there on");
  return nothing(
    "No messages yet",
    h("p", null, "Write the first one here or from a terminal; this page then shows it."),
    h("button", { type: "button", class: "main", onclick: () => write({ topic }) }, "Write a message"),
    terminal(cli("produce", topic, "hello")),
  );
}

/** This search, in the whole topic. */
function withoutStart() {
  const query = new URLSearchParams(location.hash.split("?")[1] ?? "");
  query.delete("from");
  return `#/messages?${query}`;
}
