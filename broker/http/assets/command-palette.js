// The box that leads everywhere by a few letters, and the help with the keys.

import { cluster } from "./cluster.js";
import { dialog, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { goalsOf, PLACES } from "./palette-items.js";
import { variables } from "./shell-commands.js";

/** @typedef {import("./palette-items.js").Goal} Goal */

const TYPING_MS = 120;
const KEYS_OFF = "altair.keys-off";

export function find() {
  if (document.querySelector("dialog[open]")) return;
  const left = new AbortController();
  const results = h("ul", { role: "listbox", id: "found", "aria-label": "Found" });
  const input = h("input", {
    type: "text",
    role: "combobox",
    "aria-expanded": "true",
    "aria-controls": "found",
    "aria-label": "Find anything",
    placeholder: "A name, orders/1@327, 4711 in orders, why billing, ALT-5002",
    spellcheck: "false",
    autocomplete: "off",
    autocapitalize: "off",
  });
  const box = h("dialog", { class: "finder", "aria-label": "Find" }, input, results);
  /** @type {Goal[]} */
  let goals = [];
  let chosen = 0;
  /** What the goals were found for. @type {string | undefined} */
  let searched;
  const take = (/** @type {Goal | undefined} */ goal) => {
    if (!goal) return;
    box.close();
    goal.go();
  };
  const draw = () => {
    show(
      results,
      ...goals.map((goal, at) =>
        h(
          "li",
          { role: "option", id: `found-${at}`, "aria-selected": String(at === chosen), onclick: () => take(goal) },
          h("span", null, goal.name),
          h("small", null, goal.kind),
        ),
      ),
      goals.length === 0 && h("li", { class: "quiet" }, "Nothing is called like that"),
    );
    input.setAttribute("aria-activedescendant", goals.length > 0 ? `found-${chosen}` : "");
    results.querySelector('[aria-selected="true"]')?.scrollIntoView({ block: "nearest" });
  };
  const search = async () => {
    const text = input.value.trim();
    const found = await goalsOf(text, left.signal);
    if (text !== input.value.trim()) return;
    [searched, goals] = [text, found];
    chosen = 0;
    draw();
  };
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let typing;
  input.oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(search, TYPING_MS);
  };
  input.onkeydown = async (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.key !== "Enter" && step === undefined) return;
    event.preventDefault();
    // Fast fingers press Enter before the answer to the last letter is there.
    if (searched !== input.value.trim()) await search();
    if (step === undefined) take(goals[chosen]);
    else if (goals.length > 0) chosen = (chosen + step + goals.length) % goals.length;
    draw();
  };
  box.onclick = (event) => {
    if (event.target === box) box.close();
  };
  box.onclose = () => {
    left.abort();
    box.remove();
  };
  goals = PLACES;
  draw();
  document.body.append(box);
  box.showModal();
  search();
}

/** @type {[string, string][]} */
const KEYS = [
  ["/", "find anything; so does Ctrl K"],
  ["c", "create a topic"],
  ["w", "write a message"],
  ["g o", "overview"],
  ["g t", "topics"],
  ["g m", "messages"],
  ["g g", "groups"],
  ["g q", "queues"],
  ["g p", "push"],
  ["g d", "dead letters"],
  ["g s", "scheduled messages"],
  ["g b", "brokers"],
  ["g u", "people"],
  ["g a", "API"],
  ["j k", "from row to row"],
  ["y", "copy the link to this page"],
  ["Enter", "open a message, and close it"],
  ["Esc", "close a dialog"],
  ["?", "this help"],
];

export async function help() {
  if (document.querySelector("dialog[open]")) return;
  const now = await cluster().catch(() => null);
  const brokers = now?.brokers.map((broker) => broker.grpc_address).join(",") ?? "127.0.0.1:7400";
  const keys = h("input", {
    type: "checkbox",
    checked: keysWork(),
    onchange: () => (keys.checked ? localStorage.removeItem(KEYS_OFF) : localStorage.setItem(KEYS_OFF, "1")),
  });
  dialog({
    title: "Help",
    content: [
      h(
        "p",
        null,
        "Everything here can be done from a terminal too; the lines beside each action are ready to be copied. They find this cluster with:",
      ),
      terminal(...variables(brokers)),
      h("h3", null, "Keys"),
      h(
        "dl",
        { class: "keys" },
        KEYS.map(([key, what]) => [
          h(
            "dt",
            null,
            key.split(" ").map((one) => h("kbd", null, one)),
          ),
          h("dd", null, what),
        ]),
      ),
      h("label", { class: "check" }, keys, " Letters work as keys"),
    ],
  });
}

export function keysWork() {
  return localStorage.getItem(KEYS_OFF) === null;
}
