// Browses and searches the stored records of a topic, either newest first or forward from an offset. A search fetches
// page after page automatically and shows its progress.

import { ApiError, apiGet, apiUrl } from "./api.js";
import { fetchCluster, hasLiveBroker } from "./cluster.js";
import { accessDenied, announce, commandBlock, emptyState, errorBox, statusBadge } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatNumber, formatTime, pluralize } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { permissionButtons, withClusterAccess } from "./permissions.js";
import { openProduceDialog, RECORD_PRODUCED_EVENT } from "./produce-dialog.js";
import { recordList } from "./record-view.js";
import { suggestFieldFilter } from "./search-query.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./api.js").TopicRecord} TopicRecord */
/** @typedef {{ partition: number, reason: string }} SkippedPartition */
/**
 * @typedef {object} ResultPage the response to one read or search request
 * @property {TopicRecord[]} messages
 * @property {string | null} next cursor for the next request, or null if there are no more records
 * @property {number} [searched] number of records that this request scanned
 * @property {number} [remaining] number of records that remain to be scanned
 * @property {number | null} [searched_since_ms] the timestamp that the scan has reached
 * @property {SkippedPartition[]} [unavailable] partitions that could not be read
 */
/**
 * @typedef {object} Search
 * @property {string} topic
 * @property {string} from a position such as `earliest`, `4711` or `@-15m`; empty for all records, newest first
 * @property {{ text?: string, filter?: string, partition?: string | null }} filters
 */

const PAGE_SIZE = 100;

/**
 * @param {TopicRecord} a
 * @param {TopicRecord} b
 */
const compareOldestFirst = (a, b) =>
  a.timestamp_ms - b.timestamp_ms || a.partition - b.partition || a.offset - b.offset;

/**
 * Warns about partitions that could not be read, with one line for each distinct reason.
 * @param {SkippedPartition[]} [skipped]
 */
export function skippedPartitionWarnings(skipped = []) {
  const reasons = [...new Set(skipped.map(({ reason }) => reason))];
  return reasons.map((reason) => {
    const indexes = skipped.filter((entry) => entry.reason === reason).map(({ partition }) => partition);
    const subject = indexes.length === 1 ? `Partition ${indexes[0]} was` : `Partitions ${indexes.join(", ")} were`;
    return h("p", null, statusBadge("warn", `${subject} skipped: ${reason}`));
  });
}

/**
 * Returns true if the start position is an offset or `earliest`, in which case records are read oldest first.
 * @param {string} from
 */
export function isOldestFirst(from) {
  return from === "earliest" || /^\d+$/.test(from);
}

/**
 * Fetches the newest records of a topic, sorted newest first.
 * @param {string} topic
 * @param {number} limit
 * @param {AbortSignal} signal
 * @returns {Promise<ResultPage>}
 */
export function fetchNewestRecords(topic, limit, signal) {
  return apiGet(["topics", topic, "search"], { limit, decode: "true" }, signal).then(
    (/** @type {ResultPage} */ result) => ({
      ...result,
      messages: result.messages.sort((a, b) => compareOldestFirst(b, a)),
    }),
  );
}

/**
 * Runs a search, or browses the topic if there is no filter, and shows the records in `container`.
 * @param {import("./page.js").Page} page
 * @param {Search} search
 * @param {HTMLElement} container
 */
export function startRecordSearch(page, search, container) {
  const { topic, from, filters } = search;
  const oldestFirst = isOldestFirst(from);
  const hasFilter = Boolean(filters.text || filters.filter);
  const list = recordList(page.query);
  const header = h("div", { class: "results-header" });
  const footer = h("div", { class: "results-footer" });
  setChildren(container, header, list.element, footer);
  /** @type {Map<string, TopicRecord>} */
  let recordsById = new Map();
  /** @type {string | null} */
  let cursor = null;
  let scannedCount = 0;
  /**
   * Aborts the current load. Undefined while nothing is loading.
   * @type {AbortController | undefined}
   */
  let activeLoad;

  const pageQuery = { limit: PAGE_SIZE, decode: "true", ...filters };
  const fetchNextPage = (/** @type {AbortSignal} */ signal) =>
    oldestFirst
      ? fetchOldestFirst(topic, { from: cursor ?? from, ...pageQuery }, signal)
      : apiGet(["topics", topic, "search"], { from, to: cursor, ...pageQuery }, signal);

  /**
   * @param {ResultPage} lastResult
   * @param {boolean} isLoading
   */
  const render = (
    { remaining: remainingCount = 0, searched_since_ms: reachedMs, unavailable: skipped = [] },
    isLoading,
  ) => {
    const records = [...recordsById.values()].sort(
      oldestFirst ? compareOldestFirst : (a, b) => compareOldestFirst(b, a),
    );
    list.render(records);
    const order = oldestFirst ? "oldest first" : "newest first";
    const reachedText = cursor === null ? "" : `${reachedMs ? `, back to ${formatTime(reachedMs)}` : ""}`;
    const summary = !hasFilter
      ? `${pluralize(records.length, "record")}, ${order}`
      : oldestFirst
        ? `${pluralize(records.length, "record")} found, ${order}`
        : `Searched ${formatNumber(scannedCount)} of ${formatNumber(scannedCount + remainingCount)} records${reachedText}; ${formatNumber(records.length)} found`;
    if (!isLoading) announce(summary);
    setChildren(
      header,
      (records.length > 0 || hasFilter) && h("p", { class: "muted" }, summary),
      isLoading &&
        hasFilter &&
        h("progress", { max: scannedCount + remainingCount, value: scannedCount, "aria-label": "Search progress" }),
      isLoading && hasFilter && h("button", { type: "button", class: "small", onclick: () => stop() }, "Stop"),
      skippedPartitionWarnings(skipped),
    );
    const loadMoreLabel =
      cursor !== null &&
      !isLoading &&
      (hasFilter ? "Continue searching" : oldestFirst ? "Load more" : "Load older records");
    setChildren(
      footer,
      isLoading && !hasFilter && h("p", { class: "loading" }, "Loading…"),
      loadMoreLabel && h("button", { type: "button", onclick: () => loadMore() }, loadMoreLabel),
      !isLoading &&
        (records.length > 0
          ? commandBlock(...equivalentCommands(search))
          : !loadMoreLabel && noResults(search, skipped.length > 0)),
    );
  };

  const stop = () => activeLoad?.abort();

  /**
   * Loads one page. With a filter, keeps loading until it has `PAGE_SIZE` more matches, reaches the end of the topic or
   * is stopped by the user.
   */
  const loadMore = async () => {
    if (activeLoad) return;
    const controller = new AbortController();
    activeLoad = controller;
    const targetCount = recordsById.size + PAGE_SIZE;
    /** @type {ResultPage} */
    let result = { messages: [], next: cursor };
    if (recordsById.size === 0) setChildren(footer, h("p", { class: "loading" }, "Loading…"));
    try {
      do {
        result = await fetchNextPage(AbortSignal.any([page.signal, controller.signal]));
        cursor = result.next;
        scannedCount += result.searched ?? result.messages.length;
        for (const record of result.messages) recordsById.set(`${record.partition}@${record.offset}`, record);
        if (cursor !== null && recordsById.size < targetCount && hasFilter) render(result, true);
      } while (cursor !== null && hasFilter && recordsById.size < targetCount);
      activeLoad = undefined;
      render(result, false);
    } catch (error) {
      activeLoad = undefined;
      if (page.signal.aborted) return;
      if (controller.signal.aborted) render(result, false);
      else if (error instanceof ApiError && error.status === 403)
        setChildren(
          footer,
          accessDenied(error, () => loadMore()),
        );
      else setChildren(footer, errorBox(error, h("button", { type: "button", onclick: () => loadMore() }, "Retry")));
    }
  };
  const restart = () => {
    [recordsById, cursor, scannedCount] = [new Map(), null, 0];
    loadMore();
  };
  if (!oldestFirst) document.addEventListener(RECORD_PRODUCED_EVENT, restart, { signal: page.signal });
  loadMore();
}

/**
 * Reads forward from a position. Skips partitions without a live leader, so that they do not fail the whole request.
 * @param {string} topic
 * @param {import("./api.js").Query} query
 * @param {AbortSignal} signal
 * @returns {Promise<ResultPage>}
 */
async function fetchOldestFirst(topic, query, signal) {
  const read = (/** @type {import("./api.js").Query} */ overrides) =>
    apiGet(["topics", topic, "messages"], { ...query, ...overrides }, signal);
  /** @type {[import("./api.js").Topic, import("./api.js").Cluster | undefined]} */
  const [{ partitions }, cluster] = await Promise.all([
    apiGet(["topics", topic], {}, signal),
    withClusterAccess(fetchCluster),
  ]);
  const leaderless = partitions
    .filter(({ leader }) => !hasLiveBroker(cluster, leader))
    .map(({ partition }) => partition);
  if (query.partition || leaderless.length === 0 || leaderless.length === partitions.length) return read({});
  const available = partitions.map(({ partition }) => partition).filter((partition) => !leaderless.includes(partition));
  const skipped = leaderless.map((partition) => ({ partition, reason: "no leader is available" }));
  return { ...(await read({ partition: available })), unavailable: skipped };
}

/**
 * Returns the commands for the same search. With a filter, the command streams all matches instead of one page.
 * @param {Search} search
 */
function equivalentCommands({ topic, from, filters: { partition, ...filters } }) {
  const segments = ["topics", topic, "messages"];
  if (filters.text || filters.filter)
    return [
      curlCommand("GET", apiUrl(segments, { from, partition, decode: "true", ...filters }), undefined, {
        accept: "application/x-ndjson",
      }),
    ];
  const start = from || `-${PAGE_SIZE}`;
  return [
    cliCommand("consume", topic, ["--from", start], ["--partition", partition]),
    curlCommand("GET", apiUrl(segments, { from: start, partition })),
  ];
}

/**
 * @param {Search} search
 * @param {boolean} isIncomplete true if some partitions could not be read
 */
function noResults({ topic, from, filters }, isIncomplete) {
  if (isIncomplete) return emptyState("No records found in the available partitions");
  if (filters.text || filters.filter) {
    const suggestion = suggestFieldFilter(filters.text ?? "");
    return emptyState(
      "No matching records",
      h(
        "p",
        null,
        from ? "No record in the selected range matches the search." : "No record in the topic matches the search.",
      ),
      from !== "" && h("a", { class: "button", href: wholeTopicSearchUrl() }, "Search the whole topic"),
      suggestion !== "" &&
        h(
          "a",
          { class: "button", href: pageUrl(["messages"], { topic, find: suggestion, from }) },
          `Search for ${suggestion}`,
        ),
      h(
        "p",
        { class: "muted" },
        "Plain text is matched against keys, values and headers. To match a specific field, use a filter such as ",
        h("code", null, "value.order = 4711"),
        ", ",
        h("code", null, "key = 7"),
        " or ",
        h("code", null, "header.via ~ web*"),
        ".",
      ),
    );
  }
  if (from) return emptyState("No records in the selected range");
  return emptyState(
    "No records yet",
    h(
      "div",
      { class: "produce-action" },
      h("p", null, "Produce the first record here or from a terminal."),
      permissionButtons("topic", topic)("write", "Produce record", () => openProduceDialog({ topic }), {
        class: "primary",
      }),
      commandBlock(cliCommand("produce", topic, "hello")),
    ),
  );
}

/** Returns the URL of the current search without its start position. */
function wholeTopicSearchUrl() {
  const query = new URLSearchParams(location.hash.split("?")[1] ?? "");
  query.delete("from");
  return `#/messages?${query}`;
}
