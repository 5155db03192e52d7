// Filters and limits the rows of a table whose items are all in the browser.

import { h } from "./dom.js";
import { formatNumber, pluralize } from "./format.js";

const INITIAL_ROWS = 50;
const ADDITIONAL_ROWS = 500;

export class RowFilter {
  #rowLimit = INITIAL_ROWS;

  /**
   * @param {import("./page.js").Page} page
   * @param {string} itemNoun the singular noun for an item; in lowercase, also the URL parameter that holds the filter
   * @param {() => void} redraw renders the page again without a request
   */
  constructor(page, itemNoun, redraw) {
    this.page = page;
    this.itemNoun = itemNoun;
    this.parameter = itemNoun.toLowerCase();
    this.redraw = redraw;
  }

  input() {
    const label = `Filter ${this.itemNoun}s`;
    return h("input", {
      type: "search",
      value: this.page.query.get(this.parameter),
      placeholder: label,
      "aria-label": label,
      spellcheck: "false",
      autocapitalize: "off",
      oninput: (/** @type {{ target: HTMLInputElement }} */ { target }) => {
        this.#rowLimit = INITIAL_ROWS;
        this.page.setQueryParameter(this.parameter, target.value);
        this.redraw();
      },
    });
  }

  /**
   * Returns the items whose text contains every word of the filter, and a footer for the table with their count.
   * @template Item
   * @param {Item[]} items
   * @param {(item: Item) => string} itemText
   */
  select(items, itemText) {
    const words = this.page.query.get(this.parameter)?.toLowerCase().match(/\S+/g) ?? [];
    const matches = items.filter((item) => {
      const text = itemText(item).toLowerCase();
      return words.every((word) => text.includes(word));
    });
    const total = pluralize(items.length, this.itemNoun);
    const count = words.length > 0 ? `${pluralize(matches.length, "match", "matches")} in ${total}` : total;
    const moreCount = Math.min(matches.length - this.#rowLimit, ADDITIONAL_ROWS);
    const onclick = () => {
      this.#rowLimit += ADDITIONAL_ROWS;
      this.redraw();
    };
    const footer = h(
      "p",
      { class: "pager", "data-key": "row-count" },
      h("span", { class: "muted", "aria-live": "polite" }, items.length > 0 ? count : `No ${this.itemNoun}s yet.`),
      moreCount > 0 && h("button", { type: "button", class: "small", onclick }, `Show ${formatNumber(moreCount)} more`),
    );
    return { visible: matches.slice(0, this.#rowLimit), footer };
  }
}
