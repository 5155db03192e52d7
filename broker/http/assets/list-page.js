// A page with a list that may be long: a search by name, and one part of it after the other, or all of it in another order.

import { nothing } from "./components.js";
import { h, show } from "./dom.js";
import { count } from "./format.js";
import { to } from "./hash-routes.js";

/** What an answer holds at most: in the order of names, and where all must be known to be sorted. */
const AT_ONCE = 50;
const SORTED_MAX = 1000;
const TYPING_MS = 250;

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {import("./components.js").Column} Column */
/** @typedef {(sort: string, column: Column) => Column} By lets a column be sorted by */
/** @typedef {{ name: string, after: string | null, limit: number }} Query */

/**
 * @template Thing
 * @template {{ next: string | null }} Answer
 * @param {import("./page.js").Page} page
 * @param {object} options
 * @param {string} options.at the page's name in addresses
 * @param {string} options.title
 * @param {string} options.what what is listed, such as `topic`
 * @param {Child} [options.button]
 * @param {Child} [options.above] what stands between the title and the list
 * @param {Record<string, string | null>} [options.also] what else the address says, which stays as it is
 * @param {number} options.every
 * @param {(query: Query, signal: AbortSignal) => Promise<Answer>} options.ask
 * @param {(answer: Answer) => Thing[]} options.things
 * @param {Record<string, (thing: Thing, answer: Answer) => number>} options.sorts numbers by which it can be sorted, by name
 * @param {string} [options.usual] by which of them it is, unless told; else by name
 * @param {(things: Thing[], answer: Answer, by: By) => Child} options.render
 * @param {() => Child} options.empty
 */
export function listPage(page, options) {
  const { at, title, what, button, above, also = {}, every, ask, things, sorts, usual, render, empty } = options;
  const after = page.query.get("after");
  const sort = page.query.get("sort") ?? usual ?? "name";
  const number = sorts[sort.replace(/^-/, "")];
  // Those with most come first, and with a minus those with least.
  const direction = sort.startsWith("-") ? -1 : 1;
  let name = page.query.get("name") ?? "";
  let most = AT_ONCE;
  const list = h("div");
  const input = h("input", {
    type: "search",
    name: "name",
    value: name,
    placeholder: "Part of a name",
    "aria-label": `Only ${what}s with this in their name`,
    spellcheck: "false",
    autocapitalize: "off",
  });
  const address = (/** @type {Record<string, string | null>} */ more) =>
    to([at], { ...also, name, ...(sort === (usual ?? "name") ? {} : { sort }), ...more });
  const by = (/** @type {string} */ own, /** @type {Column} */ column) => {
    /** @type {"ascending" | "descending" | "none"} */
    const now =
      own !== sort.replace(/^-/, "") ? "none" : direction === 1 && own !== "name" ? "descending" : "ascending";
    return { ...column, sort: { href: address({ sort: now === "descending" ? `-${own}` : own }), now } };
  };
  show(page.host, page.title(title, input, button), above, list);
  const again = page.watch({
    every,
    host: list,
    ask: (signal) => ask(number ? { name, after: null, limit: SORTED_MAX } : { name, after, limit: AT_ONCE }, signal),
    render: (answer) => {
      const all = things(answer);
      if (all.length === 0)
        return name
          ? nothing("Nothing is called like that", h("p", null, `No ${what} has “${name}” in its name.`))
          : empty();
      if (number) all.sort((a, b) => direction * (number(b, answer) - number(a, answer)));
      const left = all.length - most;
      return [
        render(all.slice(0, most), answer, by),
        number
          ? h(
              "p",
              { class: "pager" },
              left > 0 && h("button", { type: "button", onclick: more }, `${count(left)} more`),
              answer.next && h("span", { class: "quiet" }, `Only the first ${SORTED_MAX} by name are sorted.`),
            )
          : h(
              "p",
              { class: "pager" },
              after && h("a", { class: "button", href: address({}) }, "First page"),
              answer.next && h("a", { class: "button", href: address({ after: answer.next }) }, "Next page"),
            ),
      ];
    },
  });
  const more = () => {
    most = SORTED_MAX;
    again();
  };
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let typing;
  input.oninput = () => {
    name = input.value.trim();
    clearTimeout(typing);
    typing = setTimeout(() => {
      history.replaceState(history.state, "", address({}));
      again();
    }, TYPING_MS);
  };
}
