// The command palette (the Find box), and the help dialog that lists the keyboard shortcuts.

import { fetchCluster } from "./cluster.js";
import { commandBlock, openDialog } from "./components.js";
import { h, setChildren } from "./dom.js";
import { findPaletteItems, STATIC_PALETTE_ITEMS } from "./palette-items.js";
import { withClusterAccess } from "./permissions.js";
import { environmentExports } from "./shell-commands.js";

/** @typedef {import("./palette-items.js").PaletteItem} PaletteItem */

const DEBOUNCE_MS = 120;
const SHORTCUTS_DISABLED_STORAGE_KEY = "altair.keys-off";

export function openCommandPalette() {
  if (document.querySelector("dialog[open]")) return;
  const abortOnClose = new AbortController();
  const resultList = h("ul", { role: "listbox", id: "palette-results", "aria-label": "Results" });
  const input = h("input", {
    type: "text",
    role: "combobox",
    "aria-expanded": "true",
    "aria-controls": "palette-results",
    "aria-label": "Find anything",
    placeholder: "Search by name, or try “orders/1@327”, “4711 in orders”, “why billing”",
    spellcheck: "false",
    autocomplete: "off",
    autocapitalize: "off",
  });
  const dialog = h("dialog", { class: "palette", "aria-label": "Find" }, input, resultList);
  /** @type {PaletteItem[]} */
  let items = [];
  let selectedIndex = 0;
  /**
   * The input text that `items` are the results for.
   * @type {string | undefined}
   */
  let lastQuery;
  const activate = (/** @type {PaletteItem | undefined} */ item) => {
    if (!item) return;
    dialog.close();
    item.run();
  };
  const render = () => {
    setChildren(
      resultList,
      ...items.map((item, index) =>
        h(
          "li",
          {
            role: "option",
            id: `palette-result-${index}`,
            "aria-selected": String(index === selectedIndex),
            onclick: () => activate(item),
          },
          h("span", null, item.name),
          h("small", null, item.kind),
        ),
      ),
      items.length === 0 && h("li", { class: "muted" }, "No results"),
    );
    input.setAttribute("aria-activedescendant", items.length > 0 ? `palette-result-${selectedIndex}` : "");
    resultList.querySelector('[aria-selected="true"]')?.scrollIntoView({ block: "nearest" });
  };
  const search = async () => {
    const query = input.value.trim();
    const results = await findPaletteItems(query, abortOnClose.signal);
    if (query !== input.value.trim()) return;
    [lastQuery, items] = [query, results];
    selectedIndex = 0;
    render();
  };
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let debounceTimer;
  input.oninput = () => {
    clearTimeout(debounceTimer);
    debounceTimer = setTimeout(search, DEBOUNCE_MS);
  };
  input.onkeydown = async (event) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (event.key !== "Enter" && step === undefined) return;
    event.preventDefault();
    // The user may press Enter before the results for the current input have arrived.
    if (lastQuery !== input.value.trim()) await search();
    if (step === undefined) activate(items[selectedIndex]);
    else if (items.length > 0) selectedIndex = (selectedIndex + step + items.length) % items.length;
    render();
  };
  dialog.onclick = (event) => {
    if (event.target === dialog) dialog.close();
  };
  dialog.onclose = () => {
    abortOnClose.abort();
    dialog.remove();
  };
  items = STATIC_PALETTE_ITEMS;
  render();
  document.body.append(dialog);
  dialog.showModal();
  search();
}

/** @type {[string, string][]} */
const SHORTCUTS = [
  ["/", "Find anything (also Ctrl+K)"],
  ["c", "Create a topic"],
  ["w", "Produce a record"],
  ["g o", "Go to Overview"],
  ["g t", "Go to Topics"],
  ["g m", "Go to Records"],
  ["g g", "Go to Groups"],
  ["g q", "Go to Queues"],
  ["g p", "Go to Webhooks"],
  ["g d", "Go to Dead letters"],
  ["g s", "Go to Delayed records"],
  ["g c", "Go to Schemas"],
  ["g b", "Go to Brokers"],
  ["g u", "Go to Security"],
  ["g a", "Go to API"],
  ["j k", "Move to the next or previous row"],
  ["y", "Copy the link to this page"],
  ["Enter", "Expand or collapse a record"],
  ["Esc", "Close a dialog"],
  ["?", "Show this help"],
];

export async function openHelpDialog() {
  if (document.querySelector("dialog[open]")) return;
  const cluster = await withClusterAccess(fetchCluster).catch(() => null);
  const brokerAddresses =
    cluster?.brokers.map((broker) => broker.grpc_address).join(",") ?? `${location.hostname}:7400`;
  const checkbox = h("input", {
    type: "checkbox",
    checked: areShortcutsEnabled(),
    onchange: () =>
      checkbox.checked
        ? localStorage.removeItem(SHORTCUTS_DISABLED_STORAGE_KEY)
        : localStorage.setItem(SHORTCUTS_DISABLED_STORAGE_KEY, "1"),
  });
  openDialog({
    title: "Help",
    content: [
      h(
        "p",
        null,
        "Every action in the console shows an equivalent command that you can copy. To connect to this cluster from a terminal, set:",
      ),
      commandBlock(...environmentExports(brokerAddresses)),
      h("h3", null, "Keyboard shortcuts"),
      h(
        "dl",
        { class: "shortcuts" },
        SHORTCUTS.map(([keys, description]) => [
          h(
            "dt",
            null,
            keys.split(" ").map((key) => h("kbd", null, key)),
          ),
          h("dd", null, description),
        ]),
      ),
      h("label", { class: "checkbox" }, checkbox, " Enable single-key shortcuts"),
    ],
  });
}

export function areShortcutsEnabled() {
  return localStorage.getItem(SHORTCUTS_DISABLED_STORAGE_KEY) === null;
}
