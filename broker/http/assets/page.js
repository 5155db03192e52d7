// A page while it is open: it asks the broker again every few seconds, tells of trouble, and rests when nobody looks.

import { Problem } from "./api.js";
import { otherConsoles } from "./cluster.js";
import { failure, tell } from "./components.js";
import { h, show } from "./dom.js";
import { clock } from "./format.js";

const RETRY_MAX_MS = 15_000;
const RETRIES = "This page tries again by itself.";

export class Page {
  /**
   * @param {HTMLElement} host where the page stands
   * @param {string[]} path parts of the address behind the name of the page
   * @param {URLSearchParams} query
   */
  constructor(host, path, query) {
    this.host = host;
    this.path = path;
    this.query = query;
    this.left = new AbortController();
    /** Ends with the page. */
    this.signal = this.left.signal;
    /** What fails at the moment, and when it last went well. @type {Map<object, () => void>} */
    this.failing = new Map();
    this.wellAt = Date.now();
  }

  leave() {
    this.left.abort();
    show(notice());
    tell("");
  }

  /** The heading, which also names the window. @param {string} text @param {import("./dom.js").Child[]} more */
  title(text, ...more) {
    document.title = `${text} · Altair`;
    return h("div", { class: "title" }, h("h1", { tabindex: -1 }, text), more);
  }

  /**
   * Asks now and every `every` ms, and shows what came in `host`. Returns a function that asks at once.
   * @template Answer
   * @param {object} options
   * @param {number} options.every
   * @param {(signal: AbortSignal) => Promise<Answer>} options.ask
   * @param {(answer: Answer) => import("./dom.js").Child} options.render
   * @param {HTMLElement} options.host
   * @param {boolean} [options.isExtra] nobody waits for it
   * @param {(problem: Problem) => import("./dom.js").Child} [options.missing] what to show if what was asked for is not there
   */
  watch({ every, ask, render, host, isExtra = false, missing }) {
    const me = {};
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    let busy = false;
    let failures = 0;
    let known = false;
    // True if somebody asked again meanwhile: the answer on its way may be to an older question.
    let isOld = false;
    const next = async () => {
      clearTimeout(timer);
      isOld = busy;
      if (busy || document.hidden || this.signal.aborted) return;
      busy = true;
      /** @type {{ content: import("./dom.js").Child } | { error: unknown }} */
      const got = await ask(this.signal)
        .then((answer) => ({ content: render(answer) }))
        .catch((error) => ({ error }));
      busy = false;
      if (this.signal.aborted) return;
      if (isOld) {
        next();
        return;
      }
      const problem = "error" in got ? problemOf(got.error) : undefined;
      const isMissing = missing !== undefined && problem?.status === 404;
      failures = problem && !isMissing ? failures + 1 : 0;
      if (failures === 0) this.#well(me);
      if ("content" in got) show(host, got.content);
      else if (problem && isMissing) show(host, missing(problem));
      else if (problem && known) this.#trouble(me, problem, next);
      else
        show(
          host,
          failure(
            problem,
            h("p", { class: "quiet" }, RETRIES),
            others(problem),
            h("button", { type: "button", onclick: next }, "Try now"),
          ),
        );
      known = failures > 0 ? known : "content" in got;
      timer = setTimeout(next, failures > 0 ? Math.min(1000 * 2 ** failures, RETRY_MAX_MS) : every);
    };
    document.addEventListener("visibilitychange", next, { signal: this.signal });
    this.signal.addEventListener("abort", () => clearTimeout(timer));
    if (!host.hasChildNodes() && !isExtra) show(host, h("p", { class: "waiting" }, "Asking the broker…"));
    next();
    return next;
  }

  /** @param {object} who */
  #well(who) {
    this.failing.delete(who);
    if (this.failing.size > 0) return;
    this.wellAt = Date.now();
    show(notice());
  }

  /** @param {object} who @param {Problem} problem @param {() => void} retry */
  #trouble(who, problem, retry) {
    this.failing.set(who, retry);
    const all = () => {
      for (const again of this.failing.values()) again();
    };
    show(
      notice(),
      h(
        "div",
        { class: "notice" },
        h(
          "p",
          null,
          h("strong", null, `What you see is from ${clock(this.wellAt)}: `),
          problem.message,
          problem.hint && `; ${problem.hint}`,
          `. ${RETRIES} `,
          others(problem),
        ),
        h("button", { type: "button", onclick: all }, "Try now"),
      ),
    );
  }
}

/** The same page at other brokers, if this one is silent. @param {Problem | undefined} problem */
function others(problem) {
  const all = problem?.status === 0 ? otherConsoles() : [];
  return (
    all.length > 0 &&
    h(
      "span",
      { class: "others" },
      "This page at ",
      all.map(([name, href], at) => [at > 0 && ", ", h("a", { href }, name)]),
      ".",
    )
  );
}

function notice() {
  return /** @type {HTMLElement} */ (document.getElementById("notice"));
}

/** @param {unknown} error */
function problemOf(error) {
  if (error instanceof Problem) return error;
  // A fault of this page, perhaps because the broker has another version.
  console.error(error);
  return new Problem({ detail: "this page cannot show the answer", hint: "load it again", reason: String(error) });
}
