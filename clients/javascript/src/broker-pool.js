import { AltairError, errorFromResponse, parseJson } from "./error.js";
import { toBase64 } from "./message.js";
import { Metrics } from "./metrics.js";
import { startExchange } from "./transport.js";

/** While a request is pending, its broker's liveness is checked at this interval. Also the timeout of each check. */
const LIVENESS_CHECK_MS = 1000;
/** The minimum time between searches for an alternative to one impaired broker. */
const HEALTHY_SEARCH_INTERVAL_MS = 30_000;
const MAX_REMEMBERED_WARNINGS = 100;

/**
 * Either `token`, or `tokenSource`, or `user` and `password`.
 *
 * @typedef {object} Credentials
 * @property {string} [token] An API token from `altair-cli token create`, or another bearer token that the brokers
 *   accept.
 * @property {() => string} [tokenSource] Returns the current token. It is called for each request, connection and
 *   `produce` call.
 * @property {string} [user]
 * @property {string} [password]
 */
/**
 * @typedef {object} BrokerRequest
 * @property {string} method
 * @property {Record<string, string>} headers
 * @property {string | Uint8Array<ArrayBuffer> | undefined} [body]
 * @property {import("./response-shapes.js").ResponseShape | undefined} [shape] Default: any JSON, or an empty body.
 * @property {((document: any) => void) | undefined} [onLine] Receives each line of a successful NDJSON response.
 */
/** @typedef {{ url: string, authorization: string | undefined }} BrokerAddress */
/**
 * Calls `abort` when a pending request has timed out. Returns a function that stops watching the request.
 *
 * @typedef {(timeoutMs: number, abort: (elapsedMs: number) => void, url: string) => () => void} RequestWatchdog
 */

/** The broker addresses and their credentials. Requests go to the current broker, and fail over round-robin. */
export class Brokers {
  /** @type {BrokerAddress[]} */
  #addresses;
  #tokenSource;
  /** Incremented on each failover. Modulo the number of addresses, it is the index of the current broker. */
  #cursor = 0;
  /** By URL, the earliest time at which `#leaveImpaired` searches again. @type {Map<string, number>} */
  #nextSearch = new Map();
  /** @type {Set<unknown>} */
  #loggedWarnings = new Set();
  /** Shared by the client and its subscriptions. */
  metrics = new Metrics();
  /** True once a broker has accepted a shared request. */
  hasSharedRequests = false;

  /**
   * @param {string | string[]} addresses
   * @param {Credentials} credentials
   */
  constructor(addresses, credentials) {
    const explicitAuthorization = authorizationHeader(credentials);
    this.#tokenSource = credentials.tokenSource;
    if (this.#tokenSource !== undefined && (typeof this.#tokenSource !== "function" || explicitAuthorization))
      throw new TypeError("tokenSource must be a function, and cannot be combined with other credentials");
    const parsed = [addresses].flat().map((address) => {
      // "localhost:8080" would parse as a valid URL with the scheme "localhost".
      if (!/^https?:/i.test(address))
        throw new TypeError(`the address "${address}" must start with http:// or https://`);
      const url = new URL(address);
      const [user, password] = [url.username, url.password].map(decodeURIComponent);
      // Strip the credentials, because error messages include the URL and `fetch` rejects URLs with credentials.
      url.username = "";
      url.password = "";
      return {
        url: url.href.replace(/\/$/, ""),
        authorization: user ? authorizationHeader({ user, password }) : undefined,
      };
    });
    if (parsed.length === 0)
      throw new TypeError("at least one broker address is required, such as http://localhost:8080");
    const fallbackAuthorization = parsed.find((broker) => broker.authorization)?.authorization;
    this.#addresses = parsed.map((broker) => ({
      url: broker.url,
      authorization: explicitAuthorization ?? broker.authorization ?? fallbackAuthorization,
    }));
  }

  get count() {
    return this.#addresses.length;
  }

  /** Identifies the current broker for `addressAt` and `failOver`. */
  get cursor() {
    return this.#cursor;
  }

  /** Identifies the caller's credentials, because a token source can choose a user for each call. */
  currentToken() {
    return (this.#tokenSource && this.addressAt(0).authorization) ?? "";
  }

  /** Throws if the token source fails. @param {number} cursor @returns {BrokerAddress} */
  addressAt(cursor) {
    const address = /** @type {BrokerAddress} */ (this.#addresses[cursor % this.#addresses.length]);
    if (!this.#tokenSource) return address;
    const token = this.#tokenSource();
    if (typeof token !== "string") throw new TypeError("tokenSource must return a string, and cannot be async");
    return { url: address.url, authorization: authorizationHeader({ token }) };
  }

  /**
   * Adds an advertised address, with the scheme and credentials of the first address. A loopback address of a remote
   * cluster is ignored, because it would send the credentials to an unrelated process on this machine.
   * @param {string} hostPort
   */
  add(hostPort) {
    const first = /** @type {BrokerAddress} */ (this.#addresses[0]);
    const url = new URL(`${new URL(first.url).protocol}//${hostPort}`).origin;
    if (this.#addresses.some((address) => address.url === url) || (isLocal(url) && !isLocal(first.url))) return;
    this.#cursor %= this.count;
    this.#addresses.push({ ...first, url });
  }

  /**
   * Switches to the next broker. If several requests fail on the same broker, only the first causes a switch.
   * @param {number} cursor The cursor that the failed request used.
   */
  failOver(cursor) {
    if (this.#cursor !== cursor) return;
    this.#cursor += 1;
    if (this.count > 1) this.metrics.failovers += 1;
  }

  /** Switches to another broker in the background, if one is healthy. */
  tryAnotherBroker() {
    void this.#leaveImpaired(this.#addresses[this.#cursor % this.count]?.url ?? "");
  }

  /** Fails over until a broker responds. A request that cannot be retried must not be sent to a hung broker. */
  async selectLiveBroker() {
    for (let candidates = this.count; candidates > 1; candidates -= 1) {
      const cursor = this.#cursor;
      if (await isLive(this.addressAt(cursor).url)) return;
      this.failOver(cursor);
    }
  }

  /**
   * Sends a request to the current broker, without retries.
   * @param {string} path
   * @param {BrokerRequest} init
   * @param {number} timeoutMs
   * @param {RequestWatchdog} [watch]
   * @returns {Promise<{ body?: any, error?: AltairError, retryAfterMs?: number, failedOver?: boolean }>}
   */
  async send(path, { method, headers, body: requestBody, shape, onLine }, timeoutMs, watch = watchLiveness) {
    const cursor = this.#cursor;
    const { url, authorization } = this.addressAt(cursor);
    const request = { method, headers: authorization ? { ...headers, authorization } : headers, body: requestBody };
    let [text, lineStart] = ["", 0];
    // Started outside the `try` block: an invalid request must throw, and must not count as a broker failure.
    const exchange = startExchange(`${url}${path}`, request, (head, part) => {
      text += part;
      if (!onLine || !head.ok) return;
      for (let end = text.indexOf("\n", lineStart); end >= 0; end = text.indexOf("\n", lineStart)) {
        onLine(parseJson(text.slice(lineStart, end)));
        lineStart = end + 1;
      }
    });
    const abort = (/** @type {number} */ ms) => exchange.abort(new Error(`timed out after ${Math.ceil(ms)} ms`));
    const stopWatching = watch(timeoutMs, abort, url);
    try {
      const response = await exchange.finished;
      if (isImpaired(response)) void this.#leaveImpaired(url);
      const body = response.ok && !onLine ? parseJson(text) : undefined;
      this.#logWarnings(
        [response.headers.get("altair-warning"), method.toUpperCase() !== "GET" && body?.warnings].flat(),
      );
      if (response.ok && (shape ? shape(body) : body !== undefined || text === "")) return { body };
      const error = errorFromResponse(response, text);
      const retryAfterMs = Number(response.headers.get("retry-after") || Number.NaN) * 1000;
      const failedOver = !error.code || (error.retriable && response.status >= 500);
      if (failedOver) this.failOver(cursor);
      return { error, failedOver, ...(retryAfterMs > 0 ? { retryAfterMs } : {}) };
    } catch (cause) {
      this.failOver(cursor);
      const reason = String(/** @type {any} */ (cause)?.cause?.message || /** @type {any} */ (cause)?.message || cause);
      const problem = {
        detail: `no response from ${url}`,
        reason,
        retriable: true,
        hint: "check that a broker is running, and that this is its HTTP port (8080 by default)",
      };
      return { error: new AltairError(problem, { cause }), failedOver: true };
    } finally {
      stopWatching();
    }
  }

  /**
   * Skips repetitions, because every write can cause the same warning.
   * @param {unknown[]} warnings
   */
  #logWarnings(warnings) {
    if (this.#loggedWarnings.size > MAX_REMEMBERED_WARNINGS) this.#loggedWarnings.clear();
    for (const warning of warnings) {
      if (!warning || this.#loggedWarnings.has(warning)) continue;
      this.#loggedWarnings.add(warning);
      console.warn("altair: broker warning: %s", warning);
    }
  }

  /**
   * Switches to the next healthy broker, if there is one. It probes first, because switching to an unreachable address
   * would stall requests and let leases expire. Never rejects.
   * @param {string} url
   */
  async #leaveImpaired(url) {
    const [start, now] = [this.#cursor % this.count, performance.now()];
    if (this.#addresses[start]?.url !== url || this.count === 1 || now < (this.#nextSearch.get(url) ?? 0)) return;
    this.#nextSearch.set(url, now + HEALTHY_SEARCH_INTERVAL_MS);
    for (const address of [...this.#addresses.slice(start + 1), ...this.#addresses.slice(0, start)]) {
      if (!(await isLive(address.url, (response) => response.ok && !isImpaired(response)))) continue;
      if (this.#cursor % this.count !== start) return;
      this.#cursor += (this.#addresses.indexOf(address) - start + this.count) % this.count;
      this.metrics.failovers += 1;
      return;
    }
  }
}

/** Aborts at the timeout. @param {number} timeoutMs @param {(elapsedMs: number) => void} abort */
export function watchTimeout(timeoutMs, abort) {
  const timer = setTimeout(() => abort(timeoutMs), Math.max(1, timeoutMs));
  return () => clearTimeout(timer);
}

/** Aborts at the timeout, or earlier if the broker is hung. @type {RequestWatchdog} */
function watchLiveness(timeoutMs, abort, url) {
  const cancelTimeout = watchTimeout(timeoutMs, abort);
  const livenessTimer = setInterval(async () => (await isLive(url)) || abort(2 * LIVENESS_CHECK_MS), LIVENESS_CHECK_MS);
  return () => {
    cancelTimeout();
    clearInterval(livenessTimer);
  };
}

/** @param {import("./transport.js").ResponseHead} response */
function isImpaired(response) {
  return response.headers.get("altair-impaired") === "true";
}

/** @param {string} url */
function isLocal(url) {
  return /^(localhost|127(\.\d+){3}|0\.0\.0\.0|\[::1?\]|\[::ffff:7f\w\w:\w+\])$/.test(new URL(url).hostname);
}

/**
 * Checks whether the broker responds at all. This distinguishes a slow request from a hung broker.
 * @param {string} url
 * @param {(response: Response) => boolean} accepts An additional condition for the response.
 */
async function isLive(url, accepts = () => true) {
  try {
    const signal = AbortSignal.timeout(LIVENESS_CHECK_MS);
    const response = await fetch(`${url}/health/live`, { redirect: "manual", signal });
    await response.text();
    return accepts(response);
  } catch {
    return false;
  }
}

/**
 * Returns the value of the `Authorization` header, or undefined if there are no credentials.
 * @param {Credentials} credentials
 */
function authorizationHeader({ token, user, password }) {
  if (token !== undefined) {
    if (user !== undefined || password !== undefined)
      throw new TypeError("specify either a token or a user and password, not both");
    // A token that was read from a file usually ends with a newline.
    const trimmed = token.trim();
    if (!/^[\x21-\x7e]+$/.test(trimmed)) throw new TypeError("the token is empty or contains invalid characters");
    return `Bearer ${trimmed}`;
  }
  if (user === undefined && password === undefined) return undefined;
  if (!user || password === undefined) throw new TypeError("user and password must be specified together");
  return `Basic ${toBase64(new TextEncoder().encode(`${user}:${password}`))}`;
}
