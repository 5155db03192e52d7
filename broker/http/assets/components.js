// What several pages are made of.

import { Problem } from "./api.js";
import { h, show } from "./dom.js";
import { withConnectionFlags } from "./shell-commands.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {{ kind?: string, text: Child, title?: string }} Cell what is more than text: `kind` is a class */
/**
 * @typedef {object} Column
 * @property {string} title
 * @property {string} [kind] `name` may be long, `number` is set right, `wide` is left out on a phone
 * @property {{ href: string, now: "ascending" | "descending" | "none" }} [sort] what sorts by it
 */

let names = 0;

/** Tells people who listen to the page what just happened. @param {string} text */
export function say(text) {
  const said = document.getElementById("said");
  if (said) said.textContent = text;
}

/** Tells everybody what came of an action; it stays until the next one, or until the page is left. @param {string} text */
export function tell(text) {
  const told = document.getElementById("told");
  if (told) show(told, text && h("p", { class: "told" }, text));
}

/** Copies a text; works without https too. @param {string} text */
export async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const field = h("textarea", { class: "unseen", readonly: true }, text);
  const host = document.querySelector("dialog[open]") ?? document.body;
  const before = document.activeElement;
  host.append(field);
  field.select();
  const done = document.execCommand("copy");
  field.remove();
  if (before instanceof HTMLElement) before.focus();
  if (!done) throw new Error("the browser does not let this page copy");
}

/**
 * A button that copies a text and says so.
 * @param {string} text
 * @param {string} label
 * @param {string} [title] what is copied, if the label does not say it
 */
export function copyButton(text, label = "Copy", title) {
  const onclick = async (/** @type {MouseEvent} */ event) => {
    const button = /** @type {HTMLButtonElement} */ (event.currentTarget);
    const done = await copy(text).then(
      () => "Copied",
      () => "Not copied",
    );
    button.textContent = done;
    say(done);
    setTimeout(() => (button.textContent = label), 1500);
  };
  return h("button", { type: "button", class: "small", "aria-label": title, onclick }, label);
}

/**
 * The lines for a terminal that do what stands beside them.
 * @param {string[]} lines
 */
export function terminal(...lines) {
  return h(
    "div",
    { class: "terminal" },
    lines
      .map(withConnectionFlags)
      .map((line) => h("div", null, h("code", null, line), copyButton(line, "Copy", `Copy: ${line.slice(0, 60)}`))),
  );
}

/**
 * A word about a state. Its sign differs as well as its colour.
 * @param {"good" | "warn" | "bad" | "quiet"} kind
 * @param {Child} text
 */
export function state(kind, text) {
  return h("span", { class: `state ${kind}` }, text);
}

/**
 * @param {string} caption what the table shows, for those who do not see it
 * @param {Column[]} columns
 * @param {{ key: string, cells: (Child | Cell)[] }[]} rows
 */
export function table(caption, columns, rows) {
  const cell = (/** @type {Child | Cell} */ given, /** @type {number} */ at) => {
    const full = isCell(given) ? given : { text: given };
    const kind = [columns[at]?.kind, full.kind].filter(Boolean).join(" ") || null;
    return h(at === 0 ? "th" : "td", { class: kind, title: full.title, scope: at === 0 && "row" }, full.text);
  };
  return h(
    "table",
    null,
    h("caption", { class: "unseen" }, caption),
    h(
      "thead",
      null,
      h(
        "tr",
        null,
        columns.map(({ title, kind, sort }) =>
          h(
            // A column of buttons has no name.
            title === "" ? "td" : "th",
            { class: kind, scope: title !== "" && "col", "aria-sort": sort && sort.now !== "none" && sort.now },
            sort ? h("a", { href: sort.href }, title) : title,
          ),
        ),
      ),
    ),
    h(
      "tbody",
      null,
      rows.map(({ key, cells }) => h("tr", { "data-key": key }, cells.map(cell))),
    ),
  );
}

/** @param {Child | Cell} given @returns {given is Cell} */
function isCell(given) {
  // A link has a text too.
  return given !== null && typeof given === "object" && !(given instanceof Node) && "text" in given;
}

/**
 * What stands where there is nothing yet: why, and the next step.
 * @param {string} title
 * @param {Child[]} more
 */
export function nothing(title, ...more) {
  return h("div", { class: "nothing" }, h("h2", null, title), more);
}

/**
 * What went wrong, why, and what to do.
 * @param {unknown} error
 * @param {Child[]} more
 */
export function failure(error, ...more) {
  const problem =
    error instanceof Problem ? error : new Problem({ detail: error instanceof Error ? error.message : String(error) });
  return h(
    "div",
    { class: "failure" },
    h("strong", null, sentence(problem.message)),
    problem.reason && h("p", null, sentence(problem.reason)),
    problem.hint && h("p", null, sentence(`what helps: ${problem.hint}`)),
    problem.code && h("p", { class: "quiet" }, "Explained by ", h("code", null, `altair-cli error ${problem.code}`)),
    more,
  );
}

/** Capitalizes the first word, unless it is a URL, a setting or another identifier. @param {string} text */
export function capital(text) {
  return /^[a-z']+[,:.]?(?: |$)/.test(text) ? text.charAt(0).toUpperCase() + text.slice(1) : text;
}

/** Begins with a capital and ends with a full stop. @param {string} text */
export function sentence(text) {
  const whole = capital(text);
  return /[.!?]$/.test(whole) ? whole : `${whole}.`;
}

/**
 * A labelled field of a form.
 * @param {string} label
 * @param {HTMLElement} input
 * @param {Child} [hint]
 */
export function field(label, input, hint) {
  names += 1;
  const id = `field-${names}`;
  input.id = id;
  if (hint) input.setAttribute("aria-describedby", `${id}-hint`);
  return h(
    "div",
    { class: "field" },
    h("label", { for: id }, label),
    input,
    hint && h("p", { class: "hint", id: `${id}-hint` }, hint),
  );
}

/**
 * @param {string} name
 * @param {[string, string][]} options value and text
 * @param {string} [chosen]
 */
export function choice(name, options, chosen) {
  return h(
    "select",
    { name },
    options.map(([value, text]) => h("option", { value, selected: value === chosen }, text)),
  );
}

/** The values of a form by the names of its fields. @param {HTMLFormElement} form @returns {Record<string, string>} */
export function values(form) {
  return Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));
}

/**
 * Opens a dialog with a form. `act` does what the form is for; the dialog stays open if it fails or returns false.
 * `lines` are the commands that do the same, made anew with each change. What was typed is not lost by a key: Esc closes the dialog only
 * when it is pressed again.
 * @param {object} options
 * @param {string} options.title
 * @param {Child} options.content
 * @param {string} [options.action] text of the button
 * @param {string} [options.close] text of the button that only closes
 * @param {boolean} [options.danger]
 * @param {boolean} [options.isReady] false if `allow` says when it may be done
 * @param {Child} [options.status] stands beside the buttons, which are always in sight
 * @param {(values: Record<string, string>) => string[]} [options.lines]
 * @param {(values: Record<string, string>) => void} [options.onchange]
 * @param {(values: Record<string, string>) => Promise<unknown>} [options.act]
 */
export function dialog({ title, content, action, close, danger, isReady = true, status, lines, onchange, act }) {
  const wrong = h("div", { role: "alert" });
  const same = h("div");
  const leave = h("button", { type: "button", onclick: () => box.close() }, close ?? (act ? "Cancel" : "Close"));
  const go = act && h("button", { type: "submit", class: danger ? "danger" : "main" }, action);
  const form = h(
    "form",
    { novalidate: true },
    h("h2", null, title),
    content,
    same,
    h("div", { class: "end" }, status, wrong, h("div", { class: "actions" }, go, leave)),
  );
  const box = h("dialog", { "aria-label": title }, form);
  /** What was typed when nothing was lost yet. */
  let kept = "";
  const typed = () => [...form.querySelectorAll("textarea, input")].map((one) => Reflect.get(one, "value")).join("\n");
  const allow = (/** @type {boolean} */ isAllowed) => {
    if (go) go.ariaDisabled = String(!isAllowed);
  };
  const changed = () => {
    const now = values(form);
    if (lines) show(same, h("p", { class: "quiet" }, "The same from a terminal:"), terminal(...lines(now)));
    onchange?.(now);
  };
  form.oninput = changed;
  form.onsubmit = async (event) => {
    event.preventDefault();
    if (!act || !go || go.ariaDisabled === "true") return;
    // A button that is really disabled would lose the focus.
    allow(false);
    show(wrong);
    try {
      if ((await act(values(form))) !== false) box.close();
      kept = typed();
    } catch (error) {
      show(wrong, failure(error));
      const named = error instanceof Problem && form.elements.namedItem(error.pointer.split("/").at(-1) ?? "");
      if (named instanceof HTMLElement) named.focus();
    }
    allow(true);
  };
  form.onkeydown = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
  };
  box.oncancel = (event) => {
    if (!act || typed() === kept) return;
    event.preventDefault();
    kept = typed();
    show(wrong, h("p", { class: "effect warn" }, "Esc again throws away what you typed."));
  };
  box.onclose = () => box.remove();
  document.body.append(box);
  box.showModal();
  allow(isReady);
  changed();
  kept = typed();
  const first = form.querySelector("input, select, textarea") ?? (danger ? leave : (go ?? leave));
  if (first instanceof HTMLElement) first.focus();
  return { box, form, allow };
}
