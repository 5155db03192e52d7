// Starts the console: turns addresses into pages, and keys into actions.

import { cluster } from "./cluster.js";
import { find, help, keysWork } from "./command-palette.js";
import { copy, failure, nothing, tell } from "./components.js";
import { h, show } from "./dom.js";
import { read, to } from "./hash-routes.js";
import { enter, logIn } from "./login.js";
import { watchTrouble } from "./outage-banner.js";
import { Page } from "./page.js";
import { write } from "./produce-dialog.js";
import { entryOf } from "./queue-nav.js";
import { create } from "./topics.js";

/** @typedef {(page: Page) => void} Build */

/**
 * Pages by name: the list, one of it, and one of what that has. Each module is fetched when its first page is opened.
 * @type {Record<string, () => Promise<{ all: Build, one?: Build, part?: Build }>>}
 */
const PAGES = {
  "": async () => ({ all: (await import("./overview.js")).overview }),
  topics: async () => ({
    all: (await import("./topics.js")).topics,
    one: (await import("./topic-page.js")).topic,
    part: (await import("./record-page.js")).message,
  }),
  "deleted-topics": async () => ({ all: (await import("./deleted-topics.js")).deletedTopics }),
  messages: async () => ({ all: (await import("./record-browser.js")).messages }),
  groups: () => import("./groups.js").then(({ groups: all, group: one }) => ({ all, one })),
  queues: () => import("./queues.js").then(({ queues: all, queue: one }) => ({ all, one })),
  push: () => import("./webhooks.js").then(({ subscriptions: all, subscription: one }) => ({ all, one })),
  "dead-letters": () => import("./dead-letters.js").then(({ deadLetters: all, letters: one }) => ({ all, one })),
  scheduled: async () => ({ all: (await import("./delayed-records.js")).scheduled }),
  brokers: () => import("./brokers.js").then(({ brokers: all, broker: one }) => ({ all, one })),
  people: async () => ({ all: (await import("./security.js")).people }),
  api: () => import("./api-explorer.js").then(({ calls: all, tryCall: one }) => ({ all, one })),
};
const LETTERS = {
  o: "",
  t: "topics",
  m: "messages",
  g: "groups",
  q: "queues",
  p: "push",
  d: "dead-letters",
  s: "scheduled",
  b: "brokers",
  u: "people",
  a: "api",
};
/** Time for the second letter of `g t`. */
const SECOND_MS = 1500;
const CLUSTER_TIMEOUT_MS = 1000;
/** So long a page may take to be as long as it was, when somebody comes back to it. */
const BACK_MS = 5000;

const main = /** @type {HTMLElement} */ (document.getElementById("main"));
/** @type {Page | undefined} */
let current;
let shown = "";

async function open() {
  const { name, parts, query } = read(location.hash);
  const path = [name, ...parts].join("/");
  const same = path === shown && current !== undefined;
  const isFirst = current === undefined;
  const focused = document.activeElement instanceof HTMLElement ? document.activeElement.getAttribute("name") : null;
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  current?.leave();
  // A new element each time: nothing that the last page left behind can write into this one.
  const host = h("div", { class: "page" });
  main.replaceChildren(host);
  const page = new Page(host, parts, query);
  current = page;
  shown = path;
  for (const link of document.querySelectorAll("#pages a")) {
    if (read(link.getAttribute("href") ?? "").name === entryOf(name)) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  const found = await fetched(Object.hasOwn(PAGES, name) ? PAGES[name] : undefined);
  if (page.signal.aborted) return;
  const build = [found.all, found.one, found.one, found.part][parts.length] ?? undefined;
  if (build) build(page);
  else
    show(
      host,
      page.title("No such page"),
      nothing("Nothing is at this address", h("p", null, h("a", { href: to([""]) }, "To the overview"))),
    );
  if (same && focused) {
    const field = host.querySelector(`[name="${CSS.escape(focused)}"]`);
    if (field instanceof HTMLElement) field.focus({ preventScroll: true });
  } else if (!isFirst || path !== "") {
    (host.querySelector("h1") ?? main).focus({ preventScroll: true });
  }
  scrollBack(page);
}

/**
 * The pages of a name. They may be gone with the broker that had them.
 * @param {(() => Promise<{ all: Build, one?: Build, part?: Build }>) | undefined} load
 * @returns {Promise<{ all?: Build, one?: Build, part?: Build }>}
 */
async function fetched(load) {
  try {
    return (await load?.()) ?? {};
  } catch (error) {
    const why = (/** @type {Page} */ page) =>
      show(
        page.host,
        failure(error, h("p", null, "Load the page again: the broker may be gone, or have another version.")),
      );
    return { all: why, one: why, part: why };
  }
}

/** Goes to where somebody was when the page was left, once it is as long again; a new page begins at its top. @param {Page} page */
function scrollBack(page) {
  const wanted = Number(history.state?.top ?? 0);
  window.scrollTo(0, wanted);
  if (wanted === 0) return;
  const growing = new ResizeObserver(() => {
    window.scrollTo(0, wanted);
    if (Math.abs(window.scrollY - wanted) < 2) growing.disconnect();
  });
  growing.observe(page.host);
  const stop = () => growing.disconnect();
  page.signal.addEventListener("abort", stop);
  for (const moved of ["wheel", "touchstart", "keydown"])
    addEventListener(moved, stop, { once: true, signal: page.signal });
  setTimeout(stop, BACK_MS);
}

/** @type {ReturnType<typeof setTimeout> | undefined} */
let resting;
addEventListener("scroll", () => {
  clearTimeout(resting);
  const at = location.hash;
  resting = setTimeout(() => {
    if (at === location.hash) history.replaceState({ top: Math.round(window.scrollY) }, "");
  }, 100);
});

let waitsForSecond = 0;

/** @param {KeyboardEvent} event */
function pressed(event) {
  const { target, key } = event;
  if (key === "k" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    find();
    return;
  }
  const writing = target instanceof HTMLElement && target.matches("input, textarea, select, [contenteditable]");
  if (
    writing ||
    event.defaultPrevented ||
    event.ctrlKey ||
    event.metaKey ||
    event.altKey ||
    !keysWork() ||
    document.querySelector("dialog[open]")
  )
    return;
  const page = Date.now() < waitsForSecond ? Reflect.get(LETTERS, key) : undefined;
  waitsForSecond = 0;
  if (page !== undefined) location.hash = to([page]);
  else if (key === "g") waitsForSecond = Date.now() + SECOND_MS;
  else if (key === "/") find();
  else if (key === "?") help();
  else if (key === "c") create();
  else if (key === "j" || key === "k") step(key === "j" ? 1 : -1);
  else if (key === "y")
    copy(location.href).then(
      () => tell("The link to this page is copied."),
      () => {},
    );
  else if (key === "w")
    write({ topic: shown.startsWith("topics/") ? current?.path[0] : (current?.query.get("topic") ?? undefined) });
  else return;
  event.preventDefault();
}

/** From row to row of the lists. @param {1 | -1} by */
function step(by) {
  const rows = [...main.querySelectorAll("tbody th a, .needs a")];
  const at = document.activeElement ? rows.indexOf(document.activeElement) : -1;
  const next = rows[at < 0 ? 0 : at + by];
  if (next instanceof HTMLElement) next.focus();
}

/** @param {string} id @param {(event: Event) => void} act */
function onClick(id, act) {
  document.getElementById(id)?.addEventListener("click", act);
}

async function start() {
  onClick("find", find);
  onClick("help", help);
  document.addEventListener("login", logIn);
  onClick("skip", (event) => {
    event.preventDefault();
    main.focus();
  });
  history.scrollRestoration = "manual";
  if (!(await enter(/** @type {HTMLElement} */ (document.getElementById("user"))))) {
    show(
      main,
      h(
        "div",
        { class: "page" },
        h("h1", null, "This cluster is open to its users only"),
        h("p", null, h("button", { type: "button", class: "main", onclick: logIn }, "Log in")),
      ),
    );
    logIn();
    return;
  }
  const loaded = cluster().then(
    ({ cluster_name: name }) => show(/** @type {HTMLElement} */ (document.getElementById("cluster")), name),
    () => {},
  );
  // The commands on the first page need a broker address, but an outage must not delay that page for long.
  await Promise.race([loaded, new Promise((resolve) => setTimeout(resolve, CLUSTER_TIMEOUT_MS))]);
  document.addEventListener("keydown", pressed);
  window.addEventListener("hashchange", open);
  open();
  watchTrouble(/** @type {HTMLElement} */ (document.getElementById("alarm")));
}

start();
