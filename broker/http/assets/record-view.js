// Renders records: a list with one expandable row for each record, and the details of a single record.

import { apiUrl } from "./api.js";
import { commandBlock, copyButton } from "./components.js";
import { h, setChildren } from "./dom.js";
import {
  escapeInvisible,
  formatBytes,
  formatDateTime,
  formatIsoTime,
  formatTimestamp,
  formatTimeZone,
  pluralize,
} from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { flattenJson, indentJson, tokenizeJson } from "./json-fields.js";
import { permissionButtons } from "./permissions.js";
import { openProduceDialog } from "./produce-dialog.js";
import { formatPosition, recordPageUrl } from "./record-trace.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").TopicRecord} TopicRecord */
/** @typedef {import("./api.js").RecordContent} RecordContent */
/** @typedef {import("./dom.js").Child} Child */

const PREVIEW_CHARS = 200;
/** Long values are truncated until the user asks for all of them, because rendering them is slow on phones. */
const INITIAL_TEXT_CHARS = 20_000;
const INITIAL_HEX_BYTES = 4096;

/**
 * Creates a list of expandable records. The arrow keys move between rows, and the URL stores the expanded record.
 * @param {URLSearchParams} query `open` is the expanded record, and `fields` lists the JSON fields to show as columns
 */
export function recordList(query) {
  const initialId = query.get("open");
  const fields = query.get("fields")?.split(",") ?? [];
  /** @type {Set<string>} */
  const expandedIds = new Set(initialId ? [initialId] : []);
  const element = h("ol", { class: "record-list" });
  /** @type {TopicRecord[]} */
  let currentRecords = [];
  const render = (/** @type {TopicRecord[]} */ records) => {
    currentRecords = records;
    const existingItems = new Map([...element.children].map((item) => [item.getAttribute("data-key"), item]));
    const renderItem = (/** @type {TopicRecord} */ record) => {
      const id = `${record.partition}@${record.offset}`;
      const existing = existingItems.get(id);
      // Existing items are reused, so that an expanded record keeps its selected tab.
      if (existing && existing.classList.contains("expanded") === expandedIds.has(id)) return existing;
      const toggle = () => {
        if (!expandedIds.delete(id)) expandedIds.add(id);
        saveExpandedIdInUrl([...expandedIds].at(-1));
        render(currentRecords);
      };
      return recordItem(id, record, { isExpanded: expandedIds.has(id), toggle, fields });
    };
    setChildren(element, records.length > 0 && columnHeaders(), ...records.map(renderItem));
  };
  element.onkeydown = (event) => {
    const step = { ArrowDown: 1, j: 1, ArrowUp: -1, k: -1 }[event.key];
    const rows = [...element.querySelectorAll("button.record-row")];
    const index = document.activeElement ? rows.indexOf(document.activeElement) : -1;
    const next = step !== undefined && index >= 0 && rows[index + step];
    if (!(next instanceof HTMLElement)) return;
    event.preventDefault();
    next.focus();
  };
  return { element, expandedIds, render };
}

/**
 * Returns the current URL with one query parameter set, or removed if `value` is empty.
 * @param {string} name
 * @param {string | undefined} value
 */
function currentUrlWithParam(name, value) {
  const [path = "", search] = location.hash.split("?");
  const query = new URLSearchParams(search);
  if (value) query.set(name, value);
  else query.delete(name);
  return query.size > 0 ? `${path}?${query}` : path;
}

/** @param {string | undefined} id */
function saveExpandedIdInUrl(id) {
  history.replaceState(history.state, "", currentUrlWithParam("open", id));
}

/**
 * Renders the selected JSON fields of a record, which replace the value preview in its row.
 * @param {TopicRecord} record
 * @param {string[]} fields
 */
function fieldColumns(record, fields) {
  const values = flattenJson(decodedJson(record, "value") ?? record.value);
  return fields.map((name) => [
    h("i", null, `${name} `),
    escapeInvisible(values.get(name) ?? "–", { singleLine: true }),
    "  ",
  ]);
}

/**
 * Creates the menu that adds JSON fields to the list's columns, or removes them.
 * @param {TopicRecord} record
 * @param {string[]} selectedFields
 */
function columnPicker(record, selectedFields) {
  const allFields = flattenJson(decodedJson(record, "value") ?? record.value);
  const availableFields = [...allFields.keys()].filter((name) => !selectedFields.includes(name));
  const select = h(
    "select",
    { class: "small", "aria-label": "Columns" },
    h("option", { value: "" }, "Columns…"),
    availableFields.map((name) => h("option", { value: `+${name}` }, `Show ${name}`)),
    selectedFields.map((name) => h("option", { value: `-${name}` }, `Hide ${name}`)),
  );
  select.onchange = () => {
    const name = select.value.slice(1);
    const newFields = select.value.startsWith("+")
      ? [...selectedFields, name]
      : selectedFields.filter((field) => field !== name);
    location.hash = currentUrlWithParam("fields", newFields.join(","));
  };
  return availableFields.length + selectedFields.length > 0 && select;
}

/** The header row is hidden from screen readers, which read each record's row as a whole. */
function columnHeaders() {
  const titles = [`Timestamp (${formatTimeZone()})`, "Partition @ offset", "Key", "Value"];
  return h(
    "li",
    { "data-key": "column-headers", "aria-hidden": "true" },
    h(
      "div",
      { class: "column-headers" },
      titles.map((title) => h("span", null, title)),
    ),
  );
}

/**
 * Creates a list item with a row that expands or collapses the record's details.
 * @param {string} id
 * @param {TopicRecord} record
 * @param {{ isExpanded: boolean, toggle: () => void, fields: string[] }} options
 */
function recordItem(id, record, { isExpanded, toggle, fields }) {
  const { timestamp_ms: timestamp, partition, offset } = record;
  return h(
    "li",
    { "data-key": id, class: isExpanded ? "expanded" : null },
    h(
      "button",
      { type: "button", class: "record-row", "aria-expanded": String(isExpanded), onclick: toggle },
      h("time", { datetime: formatIsoTime(timestamp), title: formatIsoTime(timestamp) }, formatTimestamp(timestamp)),
      h("span", { class: "position", title: `partition ${partition}, offset ${offset}` }, `${partition} @ ${offset}`),
      h("span", { class: "key" }, keyPreview(record)),
      h("span", { class: "value" }, fields.length > 0 ? fieldColumns(record, fields) : valuePreview(record)),
    ),
    isExpanded && recordDetails(record, fields),
  );
}

/**
 * Returns the JSON text of a key or value that the broker decoded with its schema, or undefined.
 * @param {RecordContent} record
 * @param {"key" | "value"} part
 */
function decodedJson(record, part) {
  return record[`${part}_schema_id`] === undefined ? undefined : JSON.stringify(record[`${part}_json`] ?? null);
}

/** @param {RecordContent} record */
export function keyPreview(record) {
  const decoded = decodedJson(record, "key");
  if (decoded) return decoded.slice(0, PREVIEW_CHARS);
  if (record.key_base64 !== undefined) return h("i", null, `base64 ${record.key_base64.slice(0, PREVIEW_CHARS)}`);
  if (record.key === null || record.key === undefined) return h("i", null, "no key");
  return record.key === ""
    ? h("i", null, "empty key")
    : escapeInvisible(record.key.slice(0, PREVIEW_CHARS), { singleLine: true });
}

/** @param {RecordContent} record */
function fullKey({ key, key_base64: base64 }) {
  if (base64 !== undefined) return h("i", null, `base64 ${base64}`);
  return key ? h("span", { class: "full-key" }, escapeInvisible(key)) : keyPreview({ key: key ?? null, headers: [] });
}

/** @param {RecordContent} record */
export function valuePreview(record) {
  const decoded = decodedJson(record, "value");
  if (decoded) return decoded.slice(0, PREVIEW_CHARS);
  if (record.value_base64 !== undefined)
    return h("i", null, `${formatBytes(valueBytes(record).length)} of binary data`);
  if (record.value === null || record.value === undefined) return h("i", null, "null (tombstone)");
  return record.value === ""
    ? h("i", null, "empty")
    : escapeInvisible(record.value.slice(0, PREVIEW_CHARS), { singleLine: true });
}

/**
 * Shows the key, value and headers of a record in full, with buttons to copy it or produce it again.
 * @param {TopicRecord} record
 * @param {string[]} [fields] the JSON fields that the surrounding list shows as columns, if there is a list
 */
export function recordDetails(record, fields) {
  const text = record.value ?? "";
  const bytes = valueBytes(record);
  const [decodedKey, decodedValue] = [decodedJson(record, "key"), decodedJson(record, "value")];
  const renderJson = decodedValue
    ? (jsonRenderer(decodedValue, decodedValue.length) ?? (() => textView(decodedValue, decodedValue.length)))
    : record.value_base64 === undefined && jsonRenderer(text, bytes.length);
  const views = /** @type {[string, () => Child][]} */ ([
    ["JSON", renderJson],
    ["Text", !decodedValue && record.value_base64 === undefined && (() => textView(text, bytes.length))],
    ["Hex", () => hexView(bytes)],
  ]).filter(([, render]) => render);
  const valueView = h("div", { class: "payload" });
  const selectTab = (/** @type {number} */ selectedIndex) => {
    setChildren(
      tabs,
      ...views.map(([label], index) =>
        h(
          "button",
          {
            type: "button",
            class: "small",
            "aria-pressed": String(selectedIndex === index),
            onclick: () => selectTab(index),
          },
          label,
        ),
      ),
    );
    setChildren(valueView, views[selectedIndex]?.[1]());
  };
  const tabs = h("div", { class: "tabs", role: "group", "aria-label": "Value format" });
  selectTab(0);
  const isDecoded = Boolean(decodedKey ?? decodedValue);
  const readQuery = { partition: record.partition, from: record.offset, limit: 1, decode: isDecoded ? "true" : null };
  const key = decodedKey ?? record.key ?? record.key_base64;
  return h(
    "div",
    { class: "record-details", "data-key": "record-details" },
    h(
      "dl",
      { class: "name-value-list" },
      h("dt", null, "key"),
      h(
        "dd",
        null,
        fullKey(decodedKey ? { key: decodedKey, headers: [] } : record),
        key && copyButton(key, "Copy", "Copy the key"),
      ),
      h("dt", null, "position"),
      h("dd", null, h("a", { href: recordPageUrl(record) }, formatPosition(record))),
      h("dt", null, "timestamp"),
      h("dd", null, formatDateTime(record.timestamp_ms)),
      schemaLink("key schema", record.key_schema_id),
      schemaLink("value schema", record.value_schema_id),
    ),
    h(
      "div",
      { class: "toolbar" },
      tabs,
      fields && columnPicker(record, fields),
      copyButton(decodedValue ?? record.value ?? record.value_base64 ?? "", "Copy value"),
      permissionButtons("topic", "")("write", "Produce again…", () => openProduceDialog(record), { class: "small" }),
    ),
    valueView,
    headerList(record),
    h("p", { class: "muted" }, "Read this record from a terminal:"),
    commandBlock(
      cliCommand(
        "consume",
        record.topic,
        ["--partition", record.partition],
        ["--from", record.offset],
        ["-n", 1],
        ["--decode", isDecoded],
      ),
      curlCommand("GET", apiUrl(["topics", record.topic, "messages"], readQuery)),
    ),
  );
}

/**
 * @param {string} label
 * @param {number | undefined} id
 */
function schemaLink(label, id) {
  const link = id !== undefined && h("a", { href: pageUrl(["schemas"], { id }) }, `ID ${id}`);
  return link && [h("dt", null, label), h("dd", null, link)];
}

/** @param {TopicRecord} record */
function headerList(record) {
  if (record.headers.length === 0) return h("p", { class: "muted" }, "No headers");
  const formatValue = (/** @type {import("./api.js").Header} */ header) =>
    header.value_base64 === undefined ? escapeInvisible(header.value ?? "") : `base64 ${header.value_base64}`;
  return h(
    "dl",
    { class: "name-value-list", "aria-label": pluralize(record.headers.length, "header") },
    record.headers.map((header) => [h("dt", null, escapeInvisible(header.key)), h("dd", null, formatValue(header))]),
  );
}

/**
 * @param {string} text
 * @param {number} byteLength
 */
export function textView(text, byteLength) {
  return truncatedView(text.length, INITIAL_TEXT_CHARS, byteLength, (limit) =>
    h("pre", { tabindex: 0 }, escapeInvisible(text.slice(0, limit))),
  );
}

/**
 * Renders the start of a long value, with a button that shows all of it.
 * @param {number} length
 * @param {number} initialLimit in the same unit as `length`
 * @param {number} byteLength size of the whole value, for the button's label
 * @param {(limit: number) => Child} render
 */
function truncatedView(length, initialLimit, byteLength, render) {
  if (length <= initialLimit) return render(length);
  const container = h("div");
  const showAll = () => setChildren(container, render(length));
  setChildren(
    container,
    render(initialLimit),
    h(
      "p",
      { class: "muted" },
      "Truncated. ",
      h("button", { type: "button", class: "small", onclick: showAll }, `Show all ${formatBytes(byteLength)}`),
    ),
  );
  return container;
}

/**
 * Returns a function that pretty-prints JSON, or undefined if the text is not a JSON object or array.
 * @param {string} text
 * @param {number} byteLength
 */
export function jsonRenderer(text, byteLength) {
  const tokens = tokenizeJson(text);
  if (!tokens) return undefined;
  const render = (/** @type {number} */ limit) => {
    /** @type {Child[]} */
    const output = [];
    let remainingChars = limit;
    for (const { space, token, isProperty } of indentJson(tokens)) {
      if (remainingChars <= 0) break;
      const className = token.startsWith('"') ? (isProperty ? "property" : "string") : "literal";
      output.push(
        space,
        "{}[],:".includes(token) ? token : h("span", { class: className }, token.slice(0, remainingChars)),
      );
      remainingChars -= token.length;
    }
    return h("pre", { tabindex: 0, class: "json" }, output);
  };
  return () => truncatedView(text.length, INITIAL_TEXT_CHARS, byteLength, render);
}

/** @param {Uint8Array} bytes */
function hexView(bytes) {
  const formatRow = (/** @type {number} */ offset) => {
    const rowBytes = [...bytes.subarray(offset, offset + 16)];
    const hex = rowBytes.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const ascii = rowBytes.map((byte) => (byte >= 0x20 && byte < 0x7f ? String.fromCharCode(byte) : "·")).join("");
    return `${offset.toString(16).padStart(8, "0")}  ${hex.padEnd(47)}  ${ascii}`;
  };
  const render = (/** @type {number} */ limit) =>
    h(
      "pre",
      { tabindex: 0 },
      Array.from({ length: Math.ceil(limit / 16) }, (_, row) => formatRow(row * 16)).join("\n") || "0 bytes",
    );
  return truncatedView(bytes.length, INITIAL_HEX_BYTES, bytes.length, render);
}

/** @param {RecordContent} record */
function valueBytes(record) {
  if (record.value_base64 === undefined) return new TextEncoder().encode(record.value ?? "");
  return Uint8Array.from(atob(record.value_base64), (char) => char.charCodeAt(0));
}
