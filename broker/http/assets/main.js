// The console's entry point: routes URLs to pages and handles the global keyboard shortcuts.

import { fetchCluster } from "./cluster.js";
import { areShortcutsEnabled, openCommandPalette, openHelpDialog } from "./command-palette.js";
import { copyToClipboard, emptyState, errorBox, showToast } from "./components.js";
import { h, setChildren } from "./dom.js";
import { pageUrl, parsePageUrl } from "./hash-routes.js";
import { initSession, openLoginDialog } from "./login.js";
import { startOutageBanner } from "./outage-banner.js";
import { Page } from "./page.js";
import { withClusterAccess } from "./permissions.js";
import { openProduceDialog } from "./produce-dialog.js";
import { mainNavRoute } from "./queue-nav.js";
import { openCreateTopicDialog } from "./topics.js";

/** @typedef {(page: Page) => void} PageBuilder */
/**
 * @typedef {object} RoutePages
 * @property {PageBuilder} [index] the page at `#/ROUTE`
 * @property {PageBuilder} [detail] the page at `#/ROUTE/NAME`
 * @property {PageBuilder} [record] the page at `#/topics/TOPIC/PARTITION/OFFSET`
 */

/**
 * The pages of each route. A page's module is loaded when the user first opens the route.
 * @type {Record<string, () => Promise<RoutePages>>}
 */
const ROUTES = {
  "": async () => ({ index: (await import("./overview.js")).overviewPage }),
  topics: async () => ({
    index: (await import("./topics.js")).topicListPage,
    detail: (await import("./topic-page.js")).topicPage,
    record: (await import("./record-page.js")).recordPage,
  }),
  "deleted-topics": async () => ({ index: (await import("./deleted-topics.js")).deletedTopicsPage }),
  mirrors: () => import("./mirrors.js").then(({ mirrorsPage }) => ({ index: mirrorsPage, detail: mirrorsPage })),
  messages: async () => ({ index: (await import("./record-browser.js")).recordBrowserPage }),
  groups: () => import("./groups.js").then(({ groupListPage: index, groupPage: detail }) => ({ index, detail })),
  queues: () => import("./queues.js").then(({ queueListPage: index, queuePage: detail }) => ({ index, detail })),
  push: () =>
    import("./webhooks.js").then(({ subscriptionListPage: index, subscriptionPage: detail }) => ({ index, detail })),
  "dead-letters": () =>
    import("./dead-letters.js").then(({ deadLetterTopicListPage: index, deadLetterTopicPage: detail }) => ({
      index,
      detail,
    })),
  scheduled: async () => ({ index: (await import("./delayed-records.js")).delayedRecordsPage }),
  crons: async () => ({ index: (await import("./crons.js")).cronsPage }),
  schemas: () => import("./schemas.js").then(({ schemaListPage: index, subjectPage: detail }) => ({ index, detail })),
  brokers: () => import("./brokers.js").then(({ brokerListPage: index, brokerPage: detail }) => ({ index, detail })),
  security: async () => ({ index: (await import("./security.js")).securityPage }),
  api: () =>
    import("./api-explorer.js").then(({ operationListPage: index, operationPage: detail }) => ({ index, detail })),
};
/** The route that each key opens when it is pressed after `g`. */
const GO_TO_SHORTCUTS = {
  o: "",
  t: "topics",
  m: "messages",
  g: "groups",
  q: "queues",
  p: "push",
  d: "dead-letters",
  s: "scheduled",
  c: "schemas",
  b: "brokers",
  u: "security",
  a: "api",
};
/** How long to wait for the second key of a shortcut such as `g t`. */
const KEY_SEQUENCE_TIMEOUT_MS = 1500;
const CLUSTER_TIMEOUT_MS = 1000;
/** How long to wait for a page to load enough content to restore its scroll position. */
const SCROLL_RESTORE_TIMEOUT_MS = 5000;

const main = /** @type {HTMLElement} */ (document.getElementById("main"));
/** @type {Page | undefined} */
let currentPage;
let currentPath = "";

/** Replaces the current page with the page that the URL refers to. */
async function openPage() {
  const { route, segments, query } = parsePageUrl(location.hash);
  const path = [route, ...segments].join("/");
  const isSamePath = path === currentPath && currentPage !== undefined;
  const isFirstPage = currentPage === undefined;
  const focusedFieldName =
    document.activeElement instanceof HTMLElement ? document.activeElement.getAttribute("name") : null;
  for (const dialog of document.querySelectorAll("dialog")) dialog.close();
  currentPage?.close();
  // Each page gets a new container, so that late callbacks of the previous page cannot modify it.
  const container = h("div", { class: "page" });
  main.replaceChildren(container);
  const page = new Page(container, segments, query);
  currentPage = page;
  currentPath = path;
  for (const link of document.querySelectorAll("#main-nav a")) {
    if (parsePageUrl(link.getAttribute("href") ?? "").route === mainNavRoute(route))
      link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  const pages = await loadRoutePages(Object.hasOwn(ROUTES, route) ? ROUTES[route] : undefined);
  if (page.signal.aborted) return;
  const buildPage = [pages.index, pages.detail, pages.detail, pages.record][segments.length] ?? undefined;
  if (buildPage) buildPage(page);
  else
    setChildren(
      container,
      page.title("Page not found"),
      emptyState("There is no page at this URL", h("p", null, h("a", { href: pageUrl([""]) }, "Go to the overview"))),
    );
  if (isSamePath && focusedFieldName) {
    const field = container.querySelector(`[name="${CSS.escape(focusedFieldName)}"]`);
    if (field instanceof HTMLElement) field.focus({ preventScroll: true });
  } else if (!isFirstPage || path !== "") {
    (container.querySelector("h1") ?? main).focus({ preventScroll: true });
  }
  restoreScrollPosition(page);
}

/**
 * Loads the modules of a route. If that fails, for example because the broker is down, returns pages that show the
 * error.
 * @param {(() => Promise<RoutePages>) | undefined} load
 * @returns {Promise<RoutePages>}
 */
async function loadRoutePages(load) {
  try {
    return (await load?.()) ?? {};
  } catch (error) {
    const errorPage = (/** @type {Page} */ page) =>
      setChildren(
        page.container,
        errorBox(error, h("p", null, "Reload the page. The broker may be down, or may have been upgraded.")),
      );
    return { index: errorPage, detail: errorPage, record: errorPage };
  }
}

/**
 * Scrolls to the position saved in the history entry, or to the top of a newly opened page. Content loads
 * asynchronously, so this retries as the page grows, until it succeeds or the user starts to interact.
 * @param {Page} page
 */
function restoreScrollPosition(page) {
  const savedTop = Number(history.state?.top ?? 0);
  window.scrollTo(0, savedTop);
  if (savedTop === 0) return;
  const observer = new ResizeObserver(() => {
    window.scrollTo(0, savedTop);
    if (Math.abs(window.scrollY - savedTop) < 2) observer.disconnect();
  });
  observer.observe(page.container);
  const stop = () => observer.disconnect();
  page.signal.addEventListener("abort", stop);
  for (const eventType of ["wheel", "touchstart", "keydown"])
    addEventListener(eventType, stop, { once: true, signal: page.signal });
  setTimeout(stop, SCROLL_RESTORE_TIMEOUT_MS);
}

/** @type {ReturnType<typeof setTimeout> | undefined} */
let saveScrollTimer;
addEventListener("scroll", () => {
  clearTimeout(saveScrollTimer);
  const hash = location.hash;
  saveScrollTimer = setTimeout(() => {
    if (hash === location.hash) history.replaceState({ top: Math.round(window.scrollY) }, "");
  }, 100);
});

let keySequenceDeadline = 0;

/** @param {KeyboardEvent} event */
function handleShortcut(event) {
  const { target, key } = event;
  if (key === "k" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    openCommandPalette();
    return;
  }
  const isTyping = target instanceof HTMLElement && target.matches("input, textarea, select, [contenteditable]");
  if (
    isTyping ||
    event.defaultPrevented ||
    event.ctrlKey ||
    event.metaKey ||
    event.altKey ||
    !areShortcutsEnabled() ||
    document.querySelector("dialog[open]")
  )
    return;
  const route = Date.now() < keySequenceDeadline ? Reflect.get(GO_TO_SHORTCUTS, key) : undefined;
  keySequenceDeadline = 0;
  if (route !== undefined) location.hash = pageUrl([route]);
  else if (key === "g") keySequenceDeadline = Date.now() + KEY_SEQUENCE_TIMEOUT_MS;
  else if (key === "/") openCommandPalette();
  else if (key === "?") openHelpDialog();
  else if (key === "c") openCreateTopicDialog();
  else if (key === "j" || key === "k") moveRowFocus(key === "j" ? 1 : -1);
  else if (key === "y")
    copyToClipboard(location.href).then(
      () => showToast("Link copied."),
      () => {},
    );
  else if (key === "w")
    openProduceDialog({
      topic: currentPath.startsWith("topics/") ? currentPage?.path[0] : (currentPage?.query.get("topic") ?? undefined),
    });
  else return;
  event.preventDefault();
}

/**
 * Moves the focus to the next or previous row of the tables and issue lists on the page.
 * @param {1 | -1} step
 */
function moveRowFocus(step) {
  const rows = [...main.querySelectorAll("tbody th a, .issues a")];
  const index = document.activeElement ? rows.indexOf(document.activeElement) : -1;
  const next = rows[index < 0 ? 0 : index + step];
  if (next instanceof HTMLElement) next.focus();
}

/**
 * @param {string} id
 * @param {(event: Event) => void} handler
 */
function onClick(id, handler) {
  document.getElementById(id)?.addEventListener("click", handler);
}

async function start() {
  onClick("find", openCommandPalette);
  onClick("help", openHelpDialog);
  onClick("skip-link", (event) => {
    event.preventDefault();
    main.focus();
  });
  history.scrollRestoration = "manual";
  const mayOpenPages = await initSession(/** @type {HTMLElement} */ (document.getElementById("user")));
  // The dialog must not open earlier, because the session determines whether it offers single sign-on.
  document.addEventListener("login", openLoginDialog);
  if (!mayOpenPages) {
    setChildren(
      main,
      h(
        "div",
        { class: "page" },
        h("h1", null, "Authentication required"),
        h("p", null, h("button", { type: "button", class: "primary", onclick: openLoginDialog }, "Log in")),
      ),
    );
    openLoginDialog();
    return;
  }
  const clusterLoaded = withClusterAccess(fetchCluster).then(
    (cluster) =>
      setChildren(/** @type {HTMLElement} */ (document.getElementById("cluster-name")), cluster?.cluster_name),
    () => {},
  );
  // The commands on the first page need a broker address, but an outage must not delay that page for long.
  await Promise.race([clusterLoaded, new Promise((resolve) => setTimeout(resolve, CLUSTER_TIMEOUT_MS))]);
  document.addEventListener("keydown", handleShortcut);
  window.addEventListener("hashchange", openPage);
  openPage();
  startOutageBanner(/** @type {HTMLElement} */ (document.getElementById("outage-banner")));
}

start();
