// Dialogs that pause, move and delete a group, whether it is a stream, a queue or a subscription.

import { call } from "./api.js";
import { choice, dialog, failure, field, table, tell } from "./components.js";
import { h, show } from "./dom.js";
import { count, counted, UNKNOWN } from "./format.js";
import { cli, curl } from "./shell-commands.js";

/** @typedef {import("./api.js").Move} Move */
/**
 * @typedef {object} Group
 * @property {string} name
 * @property {"group" | "sub"} verb what `altair-cli` calls its kind
 * @property {string} url
 * @property {() => void} done what to do after the change
 */

const TYPING_MS = 300;

/** @type {[string, string][]} */
const PLACES = [
  ["", "choose a place"],
  ["earliest", "the beginning: read everything again"],
  ["latest", "the end: skip what waits"],
  ["@-15m", "15 minutes ago"],
  ["@-1h", "an hour ago"],
  ["@-1d", "a day ago"],
  ["other", "another place…"],
];

/**
 * Pauses a group, or ends its pause.
 * @param {Group} group
 * @param {{ paused: boolean, question: string, effect: string }} words
 */
export function pause({ name, verb, url, done }, { paused, question, effect }) {
  const what = paused ? "resume" : "pause";
  dialog({
    title: question,
    action: paused ? "Resume" : "Pause",
    content: h("p", null, effect),
    lines: () => [cli(`${verb} ${what}`, name), curl("POST", `${url}/${what}`)],
    act: async () => {
      await call("POST", `${url}/${what}`);
      done();
    },
  });
}

/** @param {Group} group @param {string} effect */
export function remove({ name, verb, url, done }, effect) {
  dialog({
    title: `Delete ${name}?`,
    action: verb === "sub" ? "Delete the subscription" : "Delete the group",
    danger: true,
    content: h("p", null, effect),
    lines: () => [cli(`${verb} delete`, name), curl("DELETE", url)],
    act: async () => {
      await call("DELETE", url);
      done();
    },
  });
}

/**
 * Moves a group to another place, after a look at what that does.
 * @param {object} options
 * @param {string} options.name
 * @param {string[]} options.topics
 * @param {string} options.url what moves it
 * @param {string} [options.key] what that calls the place
 * @param {(place: string, topic: string | undefined) => string} options.line the same from a terminal
 * @param {() => void} options.done
 */
export function move({ name, topics, url, key = "to", line, done }) {
  const preview = h("div", { "aria-live": "polite" });
  const other = field(
    "Place",
    h("input", { name: "place", spellcheck: "false", placeholder: "4711, -100 or @2026-11-20T10:00Z" }),
    "An offset, so many from the end, or a time",
  );
  const place = (/** @type {Record<string, string>} */ values) =>
    values.to === "other" ? (values.place?.trim() ?? "") : (values.to ?? "");
  const bodyOf = (/** @type {Record<string, string>} */ values) => ({
    ...(values.topic ? { topic: values.topic } : {}),
    [key]: place(values),
  });
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let typing;
  let turn = 0;
  /** Lets the button be pressed, once the dialog is there. @type {((isAllowed: boolean) => void) | undefined} */
  let settled;
  const { allow } = dialog({
    title: `Move ${name}`,
    action: "Move",
    isReady: false,
    content: [
      field("Go on from", choice("to", PLACES)),
      other,
      topics.length > 1 &&
        field(
          "Topic",
          choice("topic", [
            ["", "all that it reads"],
            ...topics.map((topic) => /** @type {[string, string]} */ ([topic, topic])),
          ]),
        ),
      preview,
    ],
    onchange: (values) => {
      other.hidden = values.to !== "other";
      clearTimeout(typing);
      turn += 1;
      const mine = turn;
      // Nobody moves a group before it is seen what that does.
      settled?.(false);
      typing = setTimeout(async () => {
        if (place(values) === "") return show(preview);
        const answer = await call("POST", url, { body: { ...bodyOf(values), dry_run: true } }).then(
          ({ offsets }) => ({ shown: effect(offsets), isKnown: true }),
          (error) => ({ shown: failure(error), isKnown: false }),
        );
        if (mine !== turn) return;
        show(preview, answer.shown);
        settled?.(answer.isKnown);
      }, TYPING_MS);
    },
    lines: (values) => [line(place(values) || "PLACE", values.topic), curl("POST", url, bodyOf(values))],
    act: async (values) => {
      const { offsets } = await call("POST", url, { body: bodyOf(values) });
      tell(`${name} goes on from another place. ${effectOf(offsets).text}`);
      done();
    },
  });
  settled = allow;
}

/** What a move does, in a sentence, and whether messages are left out. @param {Move[]} moves */
function effectOf(moves) {
  const sum = (/** @type {(from: number, to: number) => number} */ of) =>
    moves.reduce((all, { from, to }) => all + Math.max(0, to === null ? 0 : of(from ?? to, to)), 0);
  const repeated = sum((from, to) => from - to);
  const skipped = sum((from, to) => to - from);
  const words = [
    repeated > 0 && `reads ${counted(repeated, "message")} again`,
    skipped > 0 && `skips ${counted(skipped, "message")}`,
  ]
    .filter(Boolean)
    .join(" and ");
  return { text: words ? `The group ${words}.` : "Nothing changes.", isLoss: skipped > 0 };
}

/** The same, and by partition. @param {Move[]} moves */
function effect(moves) {
  const { text, isLoss } = effectOf(moves);
  return [
    h("p", { class: isLoss ? "effect warn" : "effect" }, text),
    h(
      "details",
      null,
      h("summary", null, counted(moves.length, "partition")),
      table(
        "Moves",
        [
          { title: "Partition", kind: "name" },
          { title: "Now", kind: "number" },
          { title: "Then", kind: "number" },
        ],
        moves.map((move) => ({
          key: `${move.topic}/${move.partition}`,
          cells: [`${move.topic}/${move.partition}`, move.from === null ? UNKNOWN : count(move.from), count(move.to)],
        })),
      ),
    ),
  ];
}
