// Dead letters: messages that queues gave up, by topic and reason. They are looked at, sent again, or dropped.

import { address, call, get } from "./api.js";
import { choice, dialog, failure, field, nothing, table, tell, terminal, values } from "./components.js";
import { h, show } from "./dom.js";
import { ago, count, counted, moment } from "./format.js";
import { to } from "./hash-routes.js";
import { offers } from "./permissions.js";
import { kin } from "./queue-nav.js";
import { pageOf, placeIn } from "./record-trace.js";
import { keyText, whole } from "./record-view.js";
import { cli, curl } from "./shell-commands.js";

/** @typedef {import("./api.js").DeadLetter} DeadLetter */
/** @typedef {import("./api.js").DeadLetterTopic} DeadLetterTopic */
/** @typedef {{ reason?: string | null, key?: string | null, from?: string | null }} Choice which letters are meant */

const EVERY_MS = 15_000;
/** Letters come by partition; to have the newest first all must be known. */
const AT_ONCE = 1000;
const FIRST = 50;

/** @type {[string, string][]} */
const REASONS = [
  ["", "any reason"],
  ["attempts", "failed too often"],
  ["expired", "got too old"],
  ["rejected", "can never succeed"],
];
/** @type {[string, string][]} */
const SINCE = [
  ["", "ever"],
  ["@-15m", "in the last 15 minutes"],
  ["@-1h", "in the last hour"],
  ["@-1d", "in the last day"],
];

/** @param {import("./page.js").Page} page */
export function deadLetters(page) {
  const body = h("div");
  show(page.host, page.title("Dead letters"), kin("dead-letters"), body);
  page.watch({
    every: EVERY_MS,
    host: body,
    ask: (signal) => get(["dlq"], {}, signal),
    render: (/** @type {{ topics: DeadLetterTopic[] }} */ { topics }) =>
      topics.length === 0
        ? nothing(
            "No dead letters",
            h(
              "p",
              null,
              "A queue that names a topic for them puts there what fails too often, gets too old, or can never succeed.",
            ),
            terminal(cli("group update", "billing", ["--max-attempts", 5], ["--dlq", "orders.dlq"])),
          )
        : table(
            "Topics for dead letters",
            [
              { title: "Topic", kind: "name" },
              { title: "Dead letters", kind: "number" },
              { title: "Given up by", kind: "name wide" },
            ],
            topics.map(({ topic, letters, queues }) => ({
              key: topic,
              cells: [h("a", { href: to(["dead-letters", topic]) }, topic), count(letters), queues.join(", ")],
            })),
          ),
  });
}

/** @param {import("./page.js").Page} page */
export function letters(page) {
  const topic = page.path[0] ?? "";
  const chosen = Object.fromEntries(["reason", "key", "from"].map((name) => [name, page.query.get(name)]));
  const after = page.query.get("after");
  let most = FIRST;
  const all = () => {
    most = AT_ONCE;
    again();
  };
  const body = h("div", { class: "stack" });
  const may = offers("topic", topic);
  show(page.host, page.title(topic), search(topic, chosen), body);
  /** @type {() => void} */
  const again = page.watch({
    every: EVERY_MS,
    host: body,
    ask: (signal) => get(["dlq", topic], { ...chosen, after, limit: AT_ONCE }, signal),
    render: (/** @type {{ letters: DeadLetter[], next: string | null }} */ { letters: found, next }) =>
      found.length === 0
        ? nothing("No such dead letters", h("p", null, h("a", { href: to(["dead-letters"]) }, "All dead letters")))
        : [
            h(
              "p",
              { class: "actions" },
              may("delete", "Send all again…", () => settle(topic, chosen, "redrive", origins(found, next), again)),
              may("delete", "Drop all…", () => settle(topic, chosen, "drop", "", again), { class: "danger" }),
            ),
            letterTable(topic, found.sort((a, b) => b.time_ms - a.time_ms).slice(0, most), () => again()),
            found.length > most &&
              h("p", null, h("button", { type: "button", onclick: all }, `${count(found.length - most)} more`)),
            (after || next) &&
              h(
                "p",
                { class: "pager" },
                after && h("a", { class: "button", href: to(["dead-letters", topic], chosen) }, "First page"),
                next &&
                  h(
                    "a",
                    { class: "button", href: to(["dead-letters", topic], { ...chosen, after: next }) },
                    "Next page",
                  ),
              ),
          ],
    missing: () =>
      nothing("There is no such topic", h("p", null, h("a", { href: to(["dead-letters"]) }, "All dead letters"))),
  });
}

/** @param {string} topic @param {Choice} chosen */
function search(topic, { reason, key, from }) {
  const form = h(
    "form",
    { class: "search", role: "search", novalidate: true },
    field("Reason", choice("reason", REASONS, reason ?? "")),
    field("Given up", choice("from", SINCE, from ?? "")),
    field(
      "Key",
      h("input", { name: "key", value: key, spellcheck: "false", autocomplete: "off", autocapitalize: "off" }),
    ),
    h("div", { class: "actions" }, h("button", { type: "submit", class: "main" }, "Show")),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    location.hash = to(["dead-letters", topic], values(form));
  };
  return form;
}

/** @param {string} reason */
function inWords(reason) {
  return REASONS.find(([name]) => name === reason)?.[1] ?? reason;
}

/**
 * A line for each letter, which leads to all of it.
 * @param {string} topic
 * @param {DeadLetter[]} letters
 * @param {() => void} again
 */
export function letterTable(topic, letters, again) {
  return table(
    "Dead letters",
    [
      { title: "Given up" },
      { title: "Because it", kind: "name" },
      { title: "From", kind: "name wide" },
      { title: "Key", kind: "name wide" },
      { title: "Attempts", kind: "number wide" },
      { title: "" },
    ],
    letters.map((letter) => ({
      key: letter.id,
      cells: [
        { text: ago(letter.time_ms), title: moment(letter.time_ms) },
        [inWords(letter.reason), letter.error && h("small", null, letter.error)],
        letter.origin,
        h("span", { class: "short" }, keyText(letter)),
        count(letter.attempts),
        {
          kind: "number",
          text: h(
            "button",
            {
              type: "button",
              class: "small",
              "aria-label": `Look at ${letter.id}`,
              onclick: () => look(topic, letter, again),
            },
            "Look…",
          ),
        },
      ],
    })),
  );
}

/** Shows a letter whole, with what can be done about it. @param {string} topic @param {DeadLetter} letter @param {() => void} again */
function look(topic, letter, again) {
  const { box } = dialog({
    title: "A dead letter",
    content: [
      h(
        "dl",
        { class: "figures" },
        [
          ["Given up", `${moment(letter.time_ms)} by ${letter.queue}`],
          ["Because it", inWords(letter.reason)],
          ["Its last worker said", letter.error],
          ["Attempts", count(letter.attempts)],
          [
            "From",
            placeIn(letter.origin) ? h("a", { href: pageOf(placeOf(letter.origin)) }, letter.origin) : letter.origin,
          ],
        ]
          .filter(([, what]) => what)
          .map(([name, what]) => h("div", null, h("dt", null, name), h("dd", null, what))),
      ),
      whole({ ...letter, ...placeOf(letter.id), timestamp_ms: letter.time_ms }),
      h(
        "div",
        { class: "actions" },
        [
          /** @type {const} */ (["redrive", "main", "Send again…"]),
          /** @type {const} */ (["drop", "danger", "Drop…"]),
        ].map(([what, kind, text]) =>
          h(
            "button",
            {
              type: "button",
              class: kind,
              onclick: () => {
                box.close();
                settle(topic, { ids: [letter.id] }, what, origins([letter], null), again);
              },
            },
            text,
          ),
        ),
      ),
    ],
  });
}

/** Out of a text such as `orders.dlq/0@12`. @param {string} place */
function placeOf(place) {
  return placeIn(place) ?? { topic: "", partition: 0, offset: 0 };
}

/** Where letters go when they are sent again, in words. @param {DeadLetter[]} letters @param {string | null} next */
function origins(letters, next) {
  const topics = [...new Set(letters.map(({ origin }) => placeOf(origin).topic))];
  return next === null && topics.length <= 3 ? ` to ${topics.join(", ")}` : " to the topics that they are from";
}

/**
 * Sends letters to their topics again, or drops them, after a look at how many there are.
 * @param {string} topic
 * @param {Choice & { ids?: string[] }} chosen
 * @param {"redrive" | "drop"} what
 * @param {string} where they go, in words
 * @param {() => void} again
 */
function settle(topic, chosen, what, where, again) {
  const url = address(["dlq", topic, what]);
  const body = Object.fromEntries(Object.entries(chosen).filter(([, value]) => value));
  const preview = h("p", { class: what === "drop" ? "effect warn" : "effect", "aria-live": "polite" });
  const effect = (/** @type {number} */ letters) =>
    what === "drop"
      ? `This drops ${counted(letters, "dead letter")} for good.`
      : `This writes ${counted(letters, "message")} again to where ${letters === 1 ? "it is" : "they are"} from.`;
  call("POST", url, { body: { ...body, dry_run: true } }).then(
    ({ letters }) => show(preview, effect(letters)),
    (error) => show(preview, failure(error)),
  );
  /** @type {[string, string | null | undefined][]} */
  const options = [
    ["--reason", chosen.reason],
    ["--key", chosen.key],
    ["--from", chosen.from],
    ["--id", chosen.ids?.[0]],
  ];
  dialog({
    title: what === "drop" ? "Drop for good?" : "Send again?",
    action: what === "drop" ? "Drop" : "Send again",
    danger: what === "drop",
    content: preview,
    lines: () => [cli(`dlq ${what}`, topic, ...options), curl("POST", url, body)],
    act: async () => {
      const { letters } = await call("POST", url, { body });
      tell(what === "drop" ? `${counted(letters, "dead letter")} dropped.` : `${count(letters)} sent again${where}.`);
      again();
    },
  });
}
