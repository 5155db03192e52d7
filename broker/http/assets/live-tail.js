// Messages as they come.

import { address, get } from "./api.js";
import { state } from "./components.js";
import { h, show } from "./dom.js";
import { count, counted } from "./format.js";
import { messageList } from "./record-view.js";

/** @typedef {import("./api.js").Message} Message */

/** Lines that stay while new ones come. */
const KEPT = 300;
/** Time between two changes of the list while messages stream in. */
const DRAW_MS = 400;
const REOPEN_MS = 3000;

/**
 * Shows messages as they come. While somebody reads one or is about to, new ones wait: nothing moves under the pointer.
 * @param {import("./page.js").Page} page
 * @param {string} topic
 * @param {Record<string, string | null>} filters
 * @param {HTMLElement} host
 */
export function follow(page, topic, filters, host) {
  const head = h("div", { class: "live" });
  const list = messageList(page.query);
  show(host, head, list.element);
  /** The newest that came, as text: most of a fast stream is never looked at. @type {string[]} */
  let waiting = [];
  /** @type {Message[]} */
  let shown = [];
  let passed = 0;
  let last = "";
  /** @type {EventSource | undefined} */
  let stream;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let timer;
  /** What is wrong at the moment. @type {import("./dom.js").Child} */
  let wrong = null;

  const take = () => {
    const came = waiting.slice(-KEPT).map((text) => /** @type {Message} */ (JSON.parse(text)));
    waiting = [];
    shown = [...came.reverse(), ...shown].slice(0, KEPT);
    list.draw(shown);
    tell();
  };
  const tell = () => {
    const held =
      waiting.length > 0 &&
      h(
        "button",
        { type: "button", class: "main", onclick: take },
        `Show ${waiting.length >= KEPT ? "the newest" : counted(waiting.length, "new message")}`,
      );
    const seen =
      passed === 0
        ? "Waiting for new messages"
        : `${counted(passed, "message")} so far${passed > KEPT ? `; the newest ${count(KEPT)} are kept` : ""}`;
    show(head, wrong ? state("warn", wrong) : state("good", "Live"), h("span", { class: "quiet" }, seen), held);
  };
  const drawing = setInterval(() => {
    if (waiting.length === 0) return;
    if (list.open.size > 0 || list.element.matches(":hover, :focus-within") || window.scrollY > 300) tell();
    else take();
  }, DRAW_MS);

  const stop = () => {
    clearTimeout(timer);
    stream?.close();
    stream = undefined;
  };
  const start = () => {
    stop();
    if (document.hidden || page.signal.aborted) return;
    const source = new EventSource(
      address(["topics", topic, "messages"], { ...(last ? { last_event_id: last } : { from: "latest" }), ...filters }),
    );
    stream = source;
    source.onopen = () => {
      wrong = null;
      tell();
    };
    source.addEventListener("message", (event) => {
      wrong = null;
      last = event.lastEventId;
      passed += 1;
      waiting.push(event.data);
      if (waiting.length > 2 * KEPT) waiting = waiting.slice(-KEPT);
    });
    source.addEventListener("error", async (event) => {
      // An error that the broker sends has data; for others a plain call finds out what is wrong.
      const told = event instanceof MessageEvent ? JSON.parse(event.data) : null;
      if (told?.retriable) {
        // One partition cannot be read for the moment; the stream goes on with the others.
        wrong = told.detail;
        tell();
        return;
      }
      stop();
      timer = setTimeout(start, REOPEN_MS);
      const said =
        told ??
        (await get(["topics", topic], {}, page.signal).then(
          () => null,
          (problem) => ({ detail: problem.message }),
        ));
      // By now the next stream may be open.
      if (stream) return;
      wrong = `${said?.detail ?? "The stream was interrupted"}; opening it again`;
      tell();
    });
  };
  document.addEventListener("visibilitychange", start, { signal: page.signal });
  page.signal.addEventListener("abort", () => {
    clearInterval(drawing);
    stop();
  });
  tell();
  start();
}
