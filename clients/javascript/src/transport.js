// Sends one HTTP request.
//
// Node's `fetch` spends most of its time on web streams, so requests go directly to the dispatcher beneath it. That is
// also cheaper than `node:http`, and keeps the proxy and the certificates that an application has set for `fetch`.

/** @typedef {{ method: string, headers: Record<string, string>, body?: string | Uint8Array<ArrayBuffer> | undefined }} HttpRequest */
/** @typedef {Pick<Response, "url" | "status" | "statusText" | "ok" | "type"> & { headers: Pick<Headers, "get"> }} ResponseHead */
/** @typedef {(head: ResponseHead, text: string) => void} BodyListener Receives the parts of the body as they arrive. */
/**
 * @typedef {object} HttpExchange
 * @property {Promise<ResponseHead>} finished Resolves at the end of the body.
 * @property {(reason: Error) => void} abort
 */

/** The name under which all versions of undici, including Node's own, share their dispatcher. */
const GLOBAL_DISPATCHER = Symbol.for("undici.globalDispatcher.1");
/** A library that has replaced `fetch` expects to see the requests. */
const NODE_FETCH = /internal\/deps\/undici|lazyUndici/.test(String(globalThis.fetch)) ? globalThis.fetch : undefined;

/**
 * Starts a request that follows no redirects: one can turn a POST into a GET, whose success says nothing about the
 * write. Throws if the request is invalid.
 * @param {string} url
 * @param {HttpRequest} request
 * @param {BodyListener} onBody
 * @returns {HttpExchange}
 */
export function startExchange(url, request, onBody) {
  // The first `fetch` creates the dispatcher.
  const dispatcher = globalThis.fetch === NODE_FETCH && Reflect.get(globalThis, GLOBAL_DISPATCHER);
  return dispatcher && isPlain(request) ? dispatch(dispatcher, url, request, onBody) : startFetch(url, request, onBody);
}

/** True if `fetch` would neither reject nor normalize the request. @param {HttpRequest} request */
function isPlain({ method, headers, body }) {
  const isKnownMethod = method === "GET" ? body === undefined : ["POST", "PUT", "DELETE"].includes(method);
  return (
    isKnownMethod && Object.keys(headers).every((name) => /^[\w-]+$/.test(name) && /^[ -~]*$/.test(`${headers[name]}`))
  );
}

/** @type {typeof startExchange} */
function startFetch(url, init, onBody) {
  const controller = new AbortController();
  const request = new Request(url, { ...init, redirect: "manual", signal: controller.signal });
  const read = async () => {
    const response = await fetch(request);
    const [reader, decoder] = [response.body?.getReader?.(), new TextDecoder()];
    // Some replacements of `fetch` have no streams.
    if (!reader) onBody(response, await response.text());
    for (let part = await reader?.read(); part?.value; part = await reader?.read())
      onBody(response, decoder.decode(part.value, { stream: true }));
    return response;
  };
  return { finished: read(), abort: (reason) => controller.abort(reason) };
}

/**
 * @param {{ dispatch: (request: object, handler: object) => unknown }} dispatcher
 * @param {string} url
 * @param {HttpRequest} request
 * @param {BodyListener} onBody
 * @returns {HttpExchange}
 */
function dispatch(dispatcher, url, { method, headers, body }, onBody) {
  const { origin, pathname, search } = new URL(url);
  const listener = new DispatchListener(url, onBody);
  // The broker takes the user agent as the client ID of quotas, so it must be that of `fetch`.
  const request = { origin, path: pathname + search, method, headers: { "user-agent": "node", ...headers }, body };
  dispatcher.dispatch({ ...request, maxRedirections: 0 }, listener);
  return listener;
}

/** Receives the callbacks of undici's dispatcher. */
class DispatchListener {
  #onBody;
  /** @type {ResponseHead} */
  #head;
  /** Alternating names and values. @type {Buffer[]} */
  #rawHeaders = [];
  /** The parts of the body that may end within a character. @type {Buffer[]} */
  #undecoded = [];
  /** @type {Error | undefined} */
  #abortReason;
  /** @type {((reason: Error) => void) | undefined} */
  #abortRequest;
  /** @type {{ resolve: (head: ResponseHead) => void, reject: (error: Error) => void } | undefined} */
  #resolvers;
  /** @type {Promise<ResponseHead>} */
  finished = new Promise((resolve, reject) => {
    this.#resolvers = { resolve, reject };
  });

  /** @param {string} url @param {BodyListener} onBody */
  constructor(url, onBody) {
    this.#onBody = onBody;
    this.#head = {
      url,
      status: 0,
      statusText: "",
      ok: false,
      type: "basic",
      headers: { get: (name) => this.#header(name) },
    };
  }

  /** @param {Error} reason */
  abort(reason) {
    this.#abortReason = reason;
    this.#resolvers?.reject(reason);
    this.#abortRequest?.(reason);
  }

  /** @param {(reason: Error) => void} abortRequest */
  onConnect(abortRequest) {
    this.#abortRequest = abortRequest;
    if (this.#abortReason) abortRequest(this.#abortReason);
  }

  /** @param {number} status @param {Buffer[]} rawHeaders @param {unknown} _resume @param {string} statusText */
  onHeaders(status, rawHeaders, _resume, statusText) {
    this.#rawHeaders = rawHeaders;
    Object.assign(this.#head, { status, statusText, ok: status >= 200 && status < 300 });
    return true;
  }

  /** @param {Buffer} bytes */
  onData(bytes) {
    this.#undecoded.push(bytes);
    if (Number(bytes.at(-1)) < 0x80) this.#decode();
    return true;
  }

  onComplete() {
    if (this.#undecoded.length > 0) this.#decode();
    this.#resolvers?.resolve(this.#head);
  }

  /** Fails as `fetch` does, because applications can inspect the cause of an error. @param {Error} cause */
  onError(cause) {
    this.#resolvers?.reject(new TypeError("fetch failed", { cause }));
  }

  #decode() {
    const parts = this.#undecoded.splice(0);
    if (!this.#abortReason) this.#onBody(this.#head, String(parts.length === 1 ? parts[0] : Buffer.concat(parts)));
  }

  /** @param {string} name In lower case. */
  #header(name) {
    const isValue = (/** @type {Buffer} */ _, /** @type {number} */ index) => {
      const previous = index % 2 === 1 ? this.#rawHeaders[index - 1] : undefined;
      return previous?.length === name.length && String(previous).toLowerCase() === name;
    };
    return this.#rawHeaders.filter(isValue).join(", ") || null;
  }
}
