// The lifecycle of an open page: it polls the broker, reports failed requests, and stops polling while the browser tab
// is hidden.

import { ApiError } from "./api.js";
import { otherConsoleUrls } from "./cluster.js";
import { accessDenied, errorBox, showToast } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatTime } from "./format.js";
import { pageUrl, parsePageUrl } from "./hash-routes.js";

const MAX_RETRY_BACKOFF_MS = 15_000;
const RETRY_NOTE = "Retrying automatically.";

export class Page {
  /**
   * @param {HTMLElement} container the element that the page renders into
   * @param {string[]} path the URL's path segments after the route
   * @param {URLSearchParams} query
   */
  constructor(container, path, query) {
    this.container = container;
    this.path = path;
    this.query = query;
    this.abortController = new AbortController();
    /** Aborted when the user leaves the page. */
    this.signal = this.abortController.signal;
    /**
     * The retry function of each poller that is currently failing.
     * @type {Map<object, () => void>}
     */
    this.failingPollers = new Map();
    /** The last time a poll succeeded while no other poller was failing. */
    this.lastSuccessAt = Date.now();
  }

  close() {
    this.abortController.abort();
    setChildren(staleNoticeContainer());
    showToast("");
  }

  /**
   * Returns the page heading, and sets the title of the browser tab.
   * @param {string} text
   * @param {import("./dom.js").Child[]} controls shown next to the heading
   */
  title(text, ...controls) {
    document.title = `${text} · Altair`;
    return h("div", { class: "title" }, h("h1", { tabindex: -1 }, text), controls);
  }

  /**
   * Changes a parameter of the page's URL without reopening the page.
   * @param {string} name
   * @param {string} value
   */
  setQueryParameter(name, value) {
    this.query.set(name, value);
    const { route } = parsePageUrl(location.hash);
    history.replaceState(history.state, "", pageUrl([route, ...this.path], Object.fromEntries(this.query)));
  }

  /**
   * Calls `load` now and then every `intervalMs`, and renders each result into `container`. Failures are retried with
   * exponential backoff, but a denial stops the polling. Returns a function that refreshes immediately.
   * @template Data
   * @param {object} options
   * @param {number} options.intervalMs
   * @param {(signal: AbortSignal) => Promise<Data>} options.load
   * @param {(data: Data) => import("./dom.js").Child} options.render
   * @param {HTMLElement} options.container
   * @param {boolean} [options.hideLoading] omits the loading indicator, for optional content
   * @param {(error: ApiError) => import("./dom.js").Child} [options.renderNotFound] renders a 404 response
   */
  poll({ intervalMs, load, render, container, hideLoading = false, renderNotFound }) {
    const pollerId = {};
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    let timer;
    let isLoading = false;
    let failureCount = 0;
    let hasContent = false;
    // Set if a refresh is requested while a request is in flight. That response may be outdated, so it is discarded.
    let isSuperseded = false;
    const refresh = async () => {
      clearTimeout(timer);
      isSuperseded = isLoading;
      if (isLoading || document.hidden || this.signal.aborted) return;
      isLoading = true;
      /** @type {{ content: import("./dom.js").Child } | { error: unknown }} */
      const result = await load(this.signal)
        .then((data) => ({ content: render(data) }))
        .catch((error) => ({ error }));
      isLoading = false;
      if (this.signal.aborted) return;
      if (isSuperseded) {
        refresh();
        return;
      }
      const error = "error" in result ? toApiError(result.error) : undefined;
      if (error?.status === 403) {
        hasContent = false;
        this.#recordSuccess(pollerId);
        setChildren(container, !hideLoading && accessDenied(error, refresh));
        return;
      }
      const isNotFound = renderNotFound !== undefined && error?.status === 404;
      failureCount = error && !isNotFound ? failureCount + 1 : 0;
      if (failureCount === 0) this.#recordSuccess(pollerId);
      if ("content" in result) setChildren(container, result.content);
      else if (error && isNotFound) setChildren(container, renderNotFound(error));
      else if (error && hasContent) this.#showStaleNotice(pollerId, error, refresh);
      else
        setChildren(
          container,
          errorBox(
            error,
            h("p", { class: "muted" }, RETRY_NOTE),
            otherBrokerLinks(error),
            h("button", { type: "button", onclick: refresh }, "Retry now"),
          ),
        );
      hasContent = failureCount > 0 ? hasContent : "content" in result;
      timer = setTimeout(
        refresh,
        failureCount > 0 ? Math.min(1000 * 2 ** failureCount, MAX_RETRY_BACKOFF_MS) : intervalMs,
      );
    };
    document.addEventListener("visibilitychange", refresh, { signal: this.signal });
    this.signal.addEventListener("abort", () => clearTimeout(timer));
    if (!container.hasChildNodes() && !hideLoading) setChildren(container, h("p", { class: "loading" }, "Loading…"));
    refresh();
    return refresh;
  }

  /**
   * Removes the stale-data notice once no poller is failing.
   * @param {object} pollerId
   */
  #recordSuccess(pollerId) {
    this.failingPollers.delete(pollerId);
    if (this.failingPollers.size > 0) return;
    this.lastSuccessAt = Date.now();
    setChildren(staleNoticeContainer());
  }

  /**
   * Reports a failed refresh above the page, which keeps showing the data that was loaded last.
   * @param {object} pollerId
   * @param {ApiError} error
   * @param {() => void} refresh
   */
  #showStaleNotice(pollerId, error, refresh) {
    this.failingPollers.set(pollerId, refresh);
    const retryAll = () => {
      for (const retry of this.failingPollers.values()) retry();
    };
    setChildren(
      staleNoticeContainer(),
      h(
        "div",
        { class: "stale-notice" },
        h(
          "p",
          null,
          h("strong", null, `Not updated since ${formatTime(this.lastSuccessAt)}: `),
          error.message,
          error.hint && `; ${error.hint}`,
          `. ${RETRY_NOTE} `,
          otherBrokerLinks(error),
        ),
        h("button", { type: "button", onclick: retryAll }, "Retry now"),
      ),
    );
  }
}

/**
 * Links to the same page on the other brokers, if the error means that this broker is unreachable.
 * @param {ApiError | undefined} error
 */
function otherBrokerLinks(error) {
  const consoles = error?.status === 0 ? otherConsoleUrls() : [];
  return (
    consoles.length > 0 &&
    h(
      "span",
      { class: "other-brokers" },
      "Open this page on ",
      consoles.map(([label, href], index) => [index > 0 && ", ", h("a", { href }, label)]),
      ".",
    )
  );
}

function staleNoticeContainer() {
  return /** @type {HTMLElement} */ (document.getElementById("stale-notice"));
}

/** @param {unknown} error */
function toApiError(error) {
  if (error instanceof ApiError) return error;
  // Any other error comes from the console's own code, possibly because the broker runs a different version.
  console.error(error);
  return new ApiError({
    detail: "the console cannot display the response",
    hint: "reload the page",
    reason: String(error),
  });
}
