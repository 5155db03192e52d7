// The Records page: the search form, and the search results or the live tail below it.

import { apiGet } from "./api.js";
import { emptyState, formField, formValues, selectInput } from "./components.js";
import { pollCurrentRecord } from "./current-record.js";
import { h, setChildren } from "./dom.js";
import { navigate, pageUrl } from "./hash-routes.js";
import { startLiveTail } from "./live-tail.js";
import { permissionButtons } from "./permissions.js";
import { openProduceDialog } from "./produce-dialog.js";
import { isOldestFirst, startRecordSearch } from "./record-search.js";
import { parseSearchText, searchTextFromUrl } from "./search-query.js";
import { fetchTopicNames } from "./topics.js";

/** @type {[string, string][]} */
const RANGE_OPTIONS = [
  ["", "All, newest first"],
  ["@-15m", "Last 15 minutes"],
  ["@-1h", "Last hour"],
  ["@-1d", "Last 24 hours"],
  ["time", "From timestamp…"],
  ["earliest", "All, oldest first"],
  ["offset", "From offset…"],
];

/** @param {import("./page.js").Page} page */
export function recordBrowserPage(page) {
  const topic = page.query.get("topic") ?? "";
  const from = page.query.get("from") ?? "";
  const searchText = searchTextFromUrl(page.query);
  const isLive = page.query.has("live");
  const currentRecord = h("div", { class: "current-record" });
  const results = h("div", { class: "results" });
  setChildren(
    page.container,
    page.title(
      topic ? `Records in ${topic}` : "Records",
      permissionButtons("topic", topic)("write", "Produce record", () => openProduceDialog({ topic }), {
        class: "primary produce-action",
        "aria-keyshortcuts": "w",
      }),
    ),
    searchForm(page, { topic, from, searchText, isLive }),
    currentRecord,
    results,
  );
  // The search itself reports a topic that cannot be read.
  if (topic !== "")
    apiGet(["topics", topic], {}, page.signal).then(
      (description) => page.container.classList.toggle("read-only-topic", Boolean(description.read_only)),
      () => {},
    );
  const filters = { ...parseSearchText(searchText), partition: page.query.get("partition") };
  if (topic === "") showTopicPicker(page, results);
  else if (isLive) startLiveTail(page, topic, filters, results);
  else {
    const search = { topic, from: /^-\d+$/.test(from) ? "" : from, filters };
    pollCurrentRecord(page, search, currentRecord);
    startRecordSearch(page, search, results);
  }
}

/**
 * @param {import("./page.js").Page} page
 * @param {{ topic: string, from: string, searchText: string, isLive: boolean }} initial
 */
function searchForm(page, { topic, from, searchText, isLive }) {
  const isTime = /^@\d/.test(from);
  const isOffset = isOldestFirst(from) && from !== "earliest";
  const topicSuggestions = h("datalist", { id: "topics" });
  fetchTopicNames("", page.signal).then(
    (names) => setChildren(topicSuggestions, ...names.map((name) => h("option", { value: name }))),
    () => {},
  );
  const noAutocorrect = { spellcheck: "false", autocomplete: "off", autocapitalize: "off" };
  const timeField = formField(
    "Timestamp",
    h("input", {
      name: "time",
      type: "datetime-local",
      step: 1,
      value: isTime ? toDateTimeLocal(from.slice(1)) : null,
    }),
  );
  const offsetField = formField(
    "Offset",
    h("input", { name: "offset", inputmode: "numeric", value: isOffset ? from : null, ...noAutocorrect }),
  );
  const rangeSelect = selectInput("from", RANGE_OPTIONS, isTime ? "time" : isOffset ? "offset" : from);
  const toggleRangeFields = () => {
    timeField.hidden = rangeSelect.value !== "time";
    offsetField.hidden = rangeSelect.value !== "offset";
  };
  rangeSelect.onchange = toggleRangeFields;
  toggleRangeFields();
  const submit = (/** @type {boolean} */ startLive) => {
    const values = formValues(form);
    const start = { time: values.time && `@${new Date(values.time).toISOString()}`, offset: values.offset?.trim() };
    const url = pageUrl(["messages"], {
      topic: values.topic?.trim(),
      find: values.find?.trim(),
      from: values.from === "time" ? start.time : values.from === "offset" ? start.offset : values.from,
      partition: values.partition?.trim(),
      ...(startLive ? { live: 1 } : {}),
    });
    navigate(url);
  };
  const form = h(
    "form",
    { class: "search", role: "search", novalidate: true },
    formField("Topic", h("input", { name: "topic", value: topic, list: "topics", required: true, ...noAutocorrect })),
    topicSuggestions,
    formField(
      "Find",
      h("input", {
        name: "find",
        value: searchText,
        placeholder: "Text, or a filter such as value.order = 4711",
        ...noAutocorrect,
      }),
    ),
    formField("Range", rangeSelect),
    timeField,
    offsetField,
    formField(
      "Partition",
      h("input", {
        name: "partition",
        value: page.query.get("partition"),
        placeholder: "All",
        inputmode: "numeric",
        ...noAutocorrect,
      }),
    ),
    h(
      "div",
      { class: "actions" },
      h("button", { type: "submit", class: isLive ? null : "primary", name: "search" }, "Search"),
      h(
        "button",
        { type: "button", name: "live", "aria-pressed": String(isLive), onclick: () => submit(!isLive) },
        isLive ? "Stop" : "Live",
      ),
    ),
  );
  form.onsubmit = (event) => {
    event.preventDefault();
    submit(false);
  };
  return form;
}

/**
 * Converts a timestamp to the local-time format of a `datetime-local` input. Returns null if it is invalid.
 * @param {string} timestamp
 */
function toDateTimeLocal(timestamp) {
  const date = new Date(timestamp);
  if (Number.isNaN(date.getTime())) return null;
  return new Date(date.getTime() - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/**
 * Adds the search text to a clicked topic link, so that text entered before selecting a topic is not lost.
 * @param {Event} event
 */
function addSearchTextToLink(event) {
  const link = /** @type {HTMLAnchorElement} */ (event.currentTarget);
  const searchInput = /** @type {HTMLInputElement | null} */ (document.querySelector("input[name=find]"));
  link.href = pageUrl(["messages"], { topic: link.textContent ?? "", find: searchInput?.value.trim() });
}

/**
 * @param {import("./page.js").Page} page
 * @param {HTMLElement} container
 */
async function showTopicPicker(page, container) {
  const names = await fetchTopicNames("", page.signal).catch(() => []);
  if (page.signal.aborted) return;
  const noTopicsHint = h(
    "p",
    null,
    "There are no topics yet. ",
    h("a", { href: pageUrl(["topics"]) }, "Create a topic"),
    " to produce and browse records.",
  );
  const links = names
    .slice(0, 30)
    .map((name) =>
      h("li", null, h("a", { href: pageUrl(["messages"], { topic: name }), onclick: addSearchTextToLink }, name)),
    );
  setChildren(
    container,
    emptyState("Select a topic", names.length === 0 ? noTopicsHint : h("ul", { class: "topic-picker" }, links)),
  );
}
