// The shared layout of the pages that list topics, groups, queues and subscriptions, with a name filter, pagination and
// sorting.

import { emptyState } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatNumber } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { partialListNote } from "./permissions.js";

const PAGE_SIZE = 50;
/** The API sorts only by name. For any other order, the console loads up to this many items and sorts them itself. */
const MAX_SORTED_ITEMS = 1000;
const DEBOUNCE_MS = 250;

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {import("./components.js").Column} Column */
/** @typedef {(sortKey: string, column: Column) => Column} MakeSortable adds a sort link to a column header */
/** @typedef {{ name: string, after: string | null, limit: number }} ListQuery */

/**
 * @template Item
 * @template {{ next: string | null }} Data
 * @param {import("./page.js").Page} page
 * @param {object} options
 * @param {string} options.route the first path segment of the page's URL
 * @param {string} options.title
 * @param {string} options.itemNoun the singular noun for an item, such as `topic`
 * @param {Child} [options.createButton]
 * @param {Child} [options.aboveList] content between the title and the list
 * @param {Record<string, string | null>} [options.extraParams] URL parameters to keep in sort and pagination links
 * @param {number} options.intervalMs
 * @param {(query: ListQuery, signal: AbortSignal) => Promise<Data>} options.load
 * @param {(data: Data) => Item[]} options.getItems
 * @param {Record<string, (item: Item, data: Data) => number>} options.sortKeys by value of the `sort` URL parameter
 * @param {string} [options.defaultSort] used if the URL has no `sort` parameter; defaults to `name`
 * @param {(items: Item[], data: Data, sortable: MakeSortable) => Child} options.render
 * @param {() => Child} options.renderEmpty
 */
export function listPage(page, options) {
  const {
    route,
    title,
    itemNoun,
    createButton,
    aboveList,
    extraParams = {},
    intervalMs,
    load,
    getItems,
    sortKeys,
    defaultSort,
    render,
    renderEmpty,
  } = options;
  const after = page.query.get("after");
  const sort = page.query.get("sort") ?? defaultSort ?? "name";
  const sortValue = sortKeys[sort.replace(/^-/, "")];
  // Numeric columns sort in descending order. A leading minus sign in the `sort` parameter reverses that.
  const direction = sort.startsWith("-") ? -1 : 1;
  let nameFilter = page.query.get("name") ?? "";
  let rowLimit = PAGE_SIZE;
  const list = h("div");
  const filterInput = h("input", {
    type: "search",
    name: "name",
    value: nameFilter,
    placeholder: "Filter by name",
    "aria-label": `Filter ${itemNoun}s by name`,
    spellcheck: "false",
    autocapitalize: "off",
  });
  const listUrl = (/** @type {Record<string, string | null>} */ params) =>
    pageUrl([route], {
      ...extraParams,
      name: nameFilter,
      ...(sort === (defaultSort ?? "name") ? {} : { sort }),
      ...params,
    });
  const sortable = (/** @type {string} */ sortKey, /** @type {Column} */ column) => {
    /** @type {"ascending" | "descending" | "none"} */
    const order =
      sortKey !== sort.replace(/^-/, "") ? "none" : direction === 1 && sortKey !== "name" ? "descending" : "ascending";
    return { ...column, sort: { href: listUrl({ sort: order === "descending" ? `-${sortKey}` : sortKey }), order } };
  };
  const note = partialListNote(route === "topics" ? "topic" : route === "schemas" ? "subject" : "group");
  setChildren(page.container, page.title(title, filterInput, createButton), aboveList, list, note);
  const refresh = page.poll({
    intervalMs,
    container: list,
    load: (signal) =>
      load(
        sortValue
          ? { name: nameFilter, after: null, limit: MAX_SORTED_ITEMS }
          : { name: nameFilter, after, limit: PAGE_SIZE },
        signal,
      ),
    render: (data) => {
      const items = getItems(data);
      if (items.length === 0)
        return nameFilter
          ? emptyState("No matches", h("p", null, `No ${itemNoun} has “${nameFilter}” in its name.`))
          : renderEmpty();
      if (sortValue) items.sort((a, b) => direction * (sortValue(b, data) - sortValue(a, data)));
      const hiddenCount = items.length - rowLimit;
      return [
        render(items.slice(0, rowLimit), data, sortable),
        sortValue
          ? h(
              "p",
              { class: "pager" },
              hiddenCount > 0 &&
                h("button", { type: "button", onclick: showAll }, `Show ${formatNumber(hiddenCount)} more`),
              data.next &&
                h(
                  "span",
                  { class: "muted" },
                  `Only the alphabetically first ${MAX_SORTED_ITEMS} items are included when you sort.`,
                ),
            )
          : h(
              "p",
              { class: "pager" },
              after && h("a", { class: "button", href: listUrl({}) }, "First page"),
              data.next && h("a", { class: "button", href: listUrl({ after: data.next }) }, "Next page"),
            ),
      ];
    },
  });
  const showAll = () => {
    rowLimit = MAX_SORTED_ITEMS;
    refresh();
  };
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let debounceTimer;
  filterInput.oninput = () => {
    nameFilter = filterInput.value.trim();
    clearTimeout(debounceTimer);
    debounceTimer = setTimeout(() => {
      history.replaceState(history.state, "", listUrl({}));
      refresh();
    }, DEBOUNCE_MS);
  };
}
