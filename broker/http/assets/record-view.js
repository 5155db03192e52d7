// Lists of messages: a line for each, and all of a message when it is open.

import { address } from "./api.js";
import { copyButton, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { counted, moment, size, stamp, universal, visible, zone } from "./format.js";
import { fieldsOf } from "./json-fields.js";
import { write } from "./produce-dialog.js";
import { nameOf, pageOf } from "./record-trace.js";
import { cli, curl } from "./shell-commands.js";

/** @typedef {import("./api.js").Message} Message */
/** @typedef {import("./api.js").Content} Content */
/** @typedef {import("./dom.js").Child} Child */

const PREVIEW = 200;
/** What is shown of a value at first: more makes a phone slow. */
const FIRST_LETTERS = 20_000;
const FIRST_BYTES = 4096;

/**
 * A list of messages, of which any may be open; the arrow keys go from one to the next. The address remembers which is open.
 * @param {URLSearchParams} query of the page: which one was open, and which fields are columns
 */
export function messageList(query) {
  const opened = query.get("open");
  const fields = query.get("fields")?.split(",") ?? [];
  /** The open ones. @type {Set<string>} */
  const open = new Set(opened ? [opened] : []);
  const element = h("ol", { class: "messages" });
  /** @type {Message[]} */
  let shown = [];
  const draw = (/** @type {Message[]} */ messages) => {
    shown = messages;
    const standing = new Map([...element.children].map((item) => [item.getAttribute("data-key"), item]));
    const item = (/** @type {Message} */ message) => {
      const id = `${message.partition}@${message.offset}`;
      const old = standing.get(id);
      // What is drawn already stays, so an open message keeps the form that it is shown in.
      if (old && old.classList.contains("open") === open.has(id)) return old;
      const toggle = () => {
        if (!open.delete(id)) open.add(id);
        keep([...open].at(-1));
        draw(shown);
      };
      return line(id, message, { isOpen: open.has(id), toggle, fields });
    };
    show(element, messages.length > 0 && columns(), ...messages.map(item));
  };
  element.onkeydown = (event) => {
    const step = { ArrowDown: 1, j: 1, ArrowUp: -1, k: -1 }[event.key];
    const lines = [...element.querySelectorAll("button.line")];
    const at = document.activeElement ? lines.indexOf(document.activeElement) : -1;
    const next = step !== undefined && at >= 0 && lines[at + step];
    if (!(next instanceof HTMLElement)) return;
    event.preventDefault();
    next.focus();
  };
  return { element, open, draw };
}

/** The address of this page with something noted in it. @param {string} name @param {string | undefined} value */
function noted(name, value) {
  const [path = "", search] = location.hash.split("?");
  const query = new URLSearchParams(search);
  if (value) query.set(name, value);
  else query.delete(name);
  return query.size > 0 ? `${path}?${query}` : path;
}

/** Notes in the address which message is open. @param {string | undefined} id */
function keep(id) {
  history.replaceState(history.state, "", noted("open", id));
}

/** Fields of a message in its line. @param {Message} message @param {string[]} fields */
function columnsOf(message, fields) {
  const known = fieldsOf(message.value);
  return fields.map((name) => [h("i", null, `${name} `), visible(known.get(name) ?? "–", { inLine: true }), "  "]);
}

/** What makes fields of the message the columns of its list. @param {Message} message @param {string[]} shown */
function columnChoice(message, shown) {
  const known = [...fieldsOf(message.value).keys()].filter((name) => !shown.includes(name));
  const chosen = h(
    "select",
    { class: "small", "aria-label": "Columns" },
    h("option", { value: "" }, "Columns…"),
    known.map((name) => h("option", { value: `+${name}` }, `show ${name}`)),
    shown.map((name) => h("option", { value: `-${name}` }, `hide ${name}`)),
  );
  chosen.onchange = () => {
    const name = chosen.value.slice(1);
    const next = chosen.value.startsWith("+") ? [...shown, name] : shown.filter((one) => one !== name);
    location.hash = noted("fields", next.join(","));
  };
  return known.length + shown.length > 0 && chosen;
}

/** What stands in which column; whoever listens hears it from the lines. */
function columns() {
  const names = [`Time (${zone()})`, "Partition @ offset", "Key", "Value"];
  return h(
    "li",
    { "data-key": "columns", "aria-hidden": "true" },
    h(
      "div",
      { class: "columns" },
      names.map((name) => h("span", null, name)),
    ),
  );
}

/**
 * A line that opens and closes the message.
 * @param {string} id
 * @param {Message} message
 * @param {{ isOpen: boolean, toggle: () => void, fields: string[] }} how
 */
function line(id, message, { isOpen: open, toggle, fields }) {
  const { timestamp_ms: time, partition, offset } = message;
  return h(
    "li",
    { "data-key": id, class: open ? "open" : null },
    h(
      "button",
      { type: "button", class: "line", "aria-expanded": String(open), onclick: toggle },
      h("time", { datetime: universal(time), title: universal(time) }, stamp(time)),
      h("span", { class: "place", title: `partition ${partition}, offset ${offset}` }, `${partition} @ ${offset}`),
      h("span", { class: "key" }, keyText(message)),
      h("span", { class: "value" }, fields.length > 0 ? columnsOf(message, fields) : valuePreview(message)),
    ),
    open && whole(message, fields),
  );
}

/** @param {Content} message */
export function keyText(message) {
  if (message.key_base64 !== undefined) return h("i", null, `base64 ${message.key_base64.slice(0, PREVIEW)}`);
  if (message.key === null || message.key === undefined) return h("i", null, "no key");
  return message.key === "" ? h("i", null, "empty key") : visible(message.key.slice(0, PREVIEW), { inLine: true });
}

/** @param {Content} message */
function wholeKey({ key, key_base64: bytes }) {
  if (bytes !== undefined) return h("i", null, `base64 ${bytes}`);
  return key ? h("span", { class: "whole" }, visible(key)) : keyText({ key: key ?? null, headers: [] });
}

/** @param {Content} message */
export function valuePreview(message) {
  if (message.value_base64 !== undefined) return h("i", null, `${size(bytesOf(message).length)} that are no text`);
  if (message.value === null || message.value === undefined) return h("i", null, "no value: a deletion");
  return message.value === "" ? h("i", null, "empty") : visible(message.value.slice(0, PREVIEW), { inLine: true });
}

/**
 * All of a message, with what can be done with it.
 * @param {Message} message
 * @param {string[]} [fields] columns of the list in which it stands
 */
export function whole(message, fields) {
  const text = message.value ?? "";
  const bytes = bytesOf(message);
  const json = message.value_base64 === undefined ? pretty(text, bytes.length) : undefined;
  const forms = /** @type {[string, () => Child][]} */ ([
    ["JSON", json && json],
    ["Text", message.value_base64 === undefined && (() => letters(text, bytes.length))],
    ["Hex", () => hex(bytes)],
  ]).filter(([, form]) => form);
  const content = h("div", { class: "content" });
  const choose = (/** @type {number} */ at) => {
    show(
      tabs,
      ...forms.map(([name], other) =>
        h(
          "button",
          { type: "button", class: "small", "aria-pressed": String(at === other), onclick: () => choose(other) },
          name,
        ),
      ),
    );
    show(content, forms[at]?.[1]());
  };
  const tabs = h("div", { class: "tabs", role: "group", "aria-label": "Show the value as" });
  choose(0);
  const place = { partition: message.partition, from: message.offset, limit: 1 };
  const key = message.key ?? message.key_base64;
  return h(
    "div",
    { class: "record", "data-key": "record" },
    h(
      "dl",
      { class: "headers" },
      h("dt", null, "key"),
      h("dd", null, wholeKey(message), key && copyButton(key, "Copy", "Copy the key")),
      h("dt", null, "place"),
      h("dd", null, h("a", { href: pageOf(message) }, nameOf(message))),
      h("dt", null, "time"),
      h("dd", null, moment(message.timestamp_ms)),
    ),
    h(
      "div",
      { class: "tools" },
      tabs,
      fields && columnChoice(message, fields),
      copyButton(message.value ?? message.value_base64 ?? "", "Copy value"),
      h("button", { type: "button", class: "small", onclick: () => write(message) }, "Write again…"),
    ),
    content,
    headers(message),
    h("p", { class: "quiet" }, "Read this record from a terminal:"),
    terminal(
      cli("consume", message.topic, ["--partition", message.partition], ["--from", message.offset], ["-n", 1]),
      curl("GET", address(["topics", message.topic, "messages"], place)),
    ),
  );
}

/** @param {Message} message */
function headers(message) {
  if (message.headers.length === 0) return h("p", { class: "quiet" }, "No headers");
  const value = (/** @type {import("./api.js").Header} */ header) =>
    header.value_base64 === undefined ? visible(header.value ?? "") : `base64 ${header.value_base64}`;
  return h(
    "dl",
    { class: "headers", "aria-label": counted(message.headers.length, "header") },
    message.headers.map((header) => [h("dt", null, visible(header.key)), h("dd", null, value(header))]),
  );
}

/** @param {string} text @param {number} bytes */
function letters(text, bytes) {
  return cut(text.length, FIRST_LETTERS, bytes, (most) => h("pre", { tabindex: 0 }, visible(text.slice(0, most))));
}

/**
 * Something long: its beginning, and a button for all of it.
 * @param {number} length
 * @param {number} first
 * @param {number} bytes size of the whole
 * @param {(most: number) => Child} draw
 */
function cut(length, first, bytes, draw) {
  if (length <= first) return draw(length);
  const host = h("div");
  const all = () => show(host, draw(length));
  show(
    host,
    draw(first),
    h(
      "p",
      { class: "quiet" },
      "This is the beginning. ",
      h("button", { type: "button", class: "small", onclick: all }, `Show all ${size(bytes)}`),
    ),
  );
  return host;
}

/**
 * Draws JSON with a line for each member, each token as it was written: reading and writing it again would change large
 * numbers. Undefined if the text is no object or array.
 * @param {string} text
 * @param {number} bytes
 */
export function pretty(text, bytes) {
  if (!/^\s*[{[]/.test(text)) return undefined;
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  const tokens = text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g) ?? [];
  const draw = (/** @type {number} */ most) => {
    /** @type {Child[]} */
    const out = [];
    let depth = 0;
    const newLine = () => out.push(`\n${"  ".repeat(Math.min(depth, 40))}`);
    let left = most;
    for (let at = 0; at < tokens.length && left > 0; at += 1) {
      const next = tokens[at + 1];
      const token = (tokens[at] ?? "").slice(0, left);
      left -= token.length;
      if (token === "{" || token === "[") {
        depth += 1;
        out.push(token);
        if (next !== "}" && next !== "]") newLine();
      } else if (token === "}" || token === "]") {
        depth -= 1;
        if (tokens[at - 1] !== "{" && tokens[at - 1] !== "[") newLine();
        out.push(token);
      } else if (token === ",") {
        out.push(token);
        newLine();
      } else if (token === ":") {
        out.push(": ");
      } else {
        const kind = token.startsWith('"') ? (next === ":" ? "name" : "string") : "other";
        out.push(h("span", { class: kind }, token));
      }
    }
    return h("pre", { tabindex: 0, class: "json" }, out);
  };
  return () => cut(text.length, FIRST_LETTERS, bytes, draw);
}

/** @param {Uint8Array} bytes */
function hex(bytes) {
  const row = (/** @type {number} */ at) => {
    const part = [...bytes.subarray(at, at + 16)];
    const digits = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const text = part.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
    return `${at.toString(16).padStart(8, "0")}  ${digits.padEnd(47)}  ${text}`;
  };
  const draw = (/** @type {number} */ most) =>
    h(
      "pre",
      { tabindex: 0 },
      Array.from({ length: Math.ceil(most / 16) }, (_, at) => row(at * 16)).join("\n") || "no bytes",
    );
  return cut(bytes.length, FIRST_BYTES, bytes.length, draw);
}

/** @param {Content} message */
function bytesOf(message) {
  if (message.value_base64 === undefined) return new TextEncoder().encode(message.value ?? "");
  return Uint8Array.from(atob(message.value_base64), (letter) => letter.charCodeAt(0));
}
