import { AltairError, refused } from "./error.js";
import { toBase64 } from "./message.js";

/** A request without an answer for this long is a reason to ask whether its broker still lives. */
const SILENT_MS = 1000;

/**
 * Who logs in: `token`, or `user` and `password`.
 *
 * @typedef {object} Login
 * @property {string} [token] a key of `altair-cli token create`, or another token that the brokers take
 * @property {string} [user]
 * @property {string} [password]
 */
/** @typedef {{ url: string, authorization: string | undefined }} Address */

/** The brokers of a cluster: which one is asked, and who asks. */
export class Brokers {
  /** @type {Address[]} */
  #addresses;
  /** Which address is asked. */
  #turn = 0;

  /**
   * @param {string | string[]} addresses
   * @param {Login} login
   */
  constructor(addresses, login) {
    const said = authorization(login);
    const own = [addresses].flat().map((address) => {
      // "localhost:8080" alone is a URL too, of a kind that nobody answers.
      if (!/^https?:/i.test(address)) throw new TypeError(`"${address}" does not begin with http:// or https://`);
      const url = new URL(address);
      const [user, password] = [url.username, url.password].map(decodeURIComponent);
      // Errors show the address, and `fetch` takes none with a password.
      url.username = "";
      url.password = "";
      return { url: url.href.replace(/\/$/, ""), authorization: user ? authorization({ user, password }) : undefined };
    });
    if (own.length === 0) throw new TypeError("no address is given, such as http://localhost:8080");
    const first = own.find((one) => one.authorization)?.authorization;
    this.#addresses = own.map((one) => ({ url: one.url, authorization: said ?? one.authorization ?? first }));
  }

  get count() {
    return this.#addresses.length;
  }

  /** The turn that it is now. */
  get turn() {
    return this.#turn;
  }

  /** @param {number} turn @returns {Address} */
  at(turn) {
    return /** @type {Address} */ (this.#addresses[turn % this.#addresses.length]);
  }

  /** The next one is asked from now on. Of all requests that failed at one broker, the first moves on. @param {number} turn */
  leave(turn) {
    if (this.#turn === turn) this.#turn += 1;
  }

  /** Moves on to a broker that answers: what cannot be sent again must not go to one that stands still. */
  async find() {
    for (let left = this.count; left > 1; left -= 1) {
      const turn = this.#turn;
      if (await lives(this.at(turn).url)) return;
      this.leave(turn);
    }
  }

  /**
   * Asks the broker whose turn it is, once.
   * @param {string} path
   * @param {{ method: string, headers: Record<string, string>, body?: string | undefined }} what
   * @param {number} within ms
   * @returns {Promise<{ answer?: any, error?: AltairError, after?: number, isLeft?: boolean }>}
   */
  async ask(path, { headers, ...what }, within) {
    const turn = this.#turn;
    const { url, authorization } = this.at(turn);
    const ending = new AbortController();
    const login = authorization === undefined ? undefined : { authorization };
    // What is wrong with the request itself is thrown here, and no broker's fault.
    const request = new Request(`${url}${path}`, { ...what, headers: { ...headers, ...login }, signal: ending.signal });
    const end = (/** @type {number} */ ms) => ending.abort(new Error(`it said nothing for ${Math.ceil(ms)} ms`));
    const late = setTimeout(() => end(within), Math.max(1, within));
    const look = setInterval(async () => (await lives(url)) || end(2 * SILENT_MS), SILENT_MS);
    try {
      const answer = await fetch(request);
      const said = await answer.text();
      if (answer.ok) return { answer: read(answer, said) };
      const error = refused(answer, said);
      const after = Number(answer.headers.get("retry-after") || Number.NaN) * 1000;
      const isLeft = error.retriable && answer.status >= 500;
      if (isLeft) this.leave(turn);
      return { error, isLeft, ...(after > 0 ? { after } : {}) };
    } catch (cause) {
      if (cause instanceof AltairError) return { error: cause };
      this.leave(turn);
      const reason = String(/** @type {any} */ (cause)?.cause?.message || /** @type {any} */ (cause)?.message || cause);
      const problem = {
        detail: `no answer from ${url}`,
        reason,
        retriable: true,
        hint: "see that a broker runs there",
      };
      return { error: new AltairError(problem, { cause }), isLeft: true };
    } finally {
      clearTimeout(late);
      clearInterval(look);
    }
  }
}

/** @param {Response} answer @param {string} said */
function read(answer, said) {
  try {
    return said === "" ? undefined : JSON.parse(said);
  } catch {
    throw refused(answer, said);
  }
}

/** Whether anybody answers there at all: a request may take long, a broker that stands still answers nothing. @param {string} url */
async function lives(url) {
  try {
    await (await fetch(`${url}/health/live`, { signal: AbortSignal.timeout(SILENT_MS) })).text();
    return true;
  } catch {
    return false;
  }
}

/** The header that says who asks. @param {Login} login */
function authorization({ token, user, password }) {
  if (token !== undefined) {
    if (user !== undefined || password !== undefined)
      throw new TypeError("log in with a token, or with user and password");
    // What was read from a file ends with its line.
    const plain = token.trim();
    if (!/^[\x21-\x7e]+$/.test(plain)) throw new TypeError("the token is empty, or has signs that no token has");
    return `Bearer ${plain}`;
  }
  if (user === undefined && password === undefined) return undefined;
  if (!user || password === undefined) throw new TypeError("a login has a user and a password");
  return `Basic ${toBase64(new TextEncoder().encode(`${user}:${password}`))}`;
}
