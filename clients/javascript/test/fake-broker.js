// As much of a broker as the tests of the package need: one topic, one partition, one socket after the other.

import { createHash } from "node:crypto";
import http from "node:http";

/** @typedef {import("node:http").IncomingMessage} Request */
/** @typedef {import("../src/message.js").MessageDocument} MessageDocument */
/** @typedef {{ send: (document: object) => void, stream: import("node:stream").Duplex, query: URLSearchParams }} Client */

export class Broker {
  /** What was written. @type {MessageDocument[]} */
  log = [];
  /** What clients acknowledged. @type {string[]} */
  acks = [];
  /** Idempotency keys of the requests that came. @type {string[]} */
  keys = [];
  /** Who asked, and the bodies that came. @type {(string | undefined)[]} */
  logins = [];
  /** @type {string[]} */
  bodies = [];
  /**
   * What happens to the next requests to write, instead of an answer; `lost` writes and does not say so, `half` writes the first message
   * of a batch only, `slow` takes its time.
   * @type {("busy" | "lost" | "half" | "slow")[]}
   */
  faults = [];
  /** Addresses of the sockets that were opened. @type {string[]} */
  opened = [];
  /** True if it hears nothing more and says nothing more. */
  isDeaf = false;
  /** What was removed before clients that come back had read it. @type {import("../src/subscription.js").Missed | undefined} */
  missed;
  /** True if it has not joined its cluster. */
  isLost = false;
  /** @type {Set<Client>} */
  #clients = new Set();
  /** @type {Map<string, any>} */
  #receipts = new Map();
  #server = http.createServer((request, response) => this.#answer(request, response));

  /** @returns {Promise<string>} its address */
  async start() {
    this.#server.on("upgrade", (request, stream) => this.#accept(request, stream));
    await new Promise((resolve) => this.#server.listen(0, "127.0.0.1", () => resolve(undefined)));
    const address = this.#server.address();
    return `http://127.0.0.1:${typeof address === "object" ? address?.port : address}`;
  }

  stop() {
    this.disconnect();
    this.#server.closeAllConnections();
    this.#server.close();
  }

  disconnect() {
    for (const { stream } of this.#clients) stream.destroy();
  }

  /** @param {Partial<MessageDocument>} message */
  write(message) {
    const written = {
      topic: "orders",
      partition: 0,
      offset: this.log.length,
      timestamp_ms: 1_800_000_000_000,
      headers: [],
      ...message,
    };
    this.log.push(written);
    for (const client of this.#clients) this.#deliver(client, written);
  }

  /** @param {Client} client @param {MessageDocument} message */
  #deliver({ send, query }, message) {
    const ack = `orders/0@${message.offset}`;
    send(query.has("group") ? { message, ack } : { message, ack, id: String(message.offset + 1) });
  }

  /** @param {Request} request @param {import("node:http").ServerResponse} response */
  async #answer(request, response) {
    let text = "";
    for await (const part of request) text += part;
    if (this.isDeaf) return;
    if (request.url?.startsWith("/health")) return response.end("{}");
    const say = (/** @type {number} */ status, /** @type {object} */ body) => {
      response.writeHead(status, { "content-type": "application/json" });
      response.end(JSON.stringify(body));
    };
    if (request.url?.startsWith("/ws/")) {
      const isKnown = request.url.includes("topic=orders");
      return isKnown
        ? say(426, { code: "ALT-1001" })
        : say(404, { code: "ALT-2001", detail: 'there is no topic "nothing"', hint: "create it", retriable: false });
    }
    const key = String(request.headers["idempotency-key"] ?? "");
    this.keys.push(key);
    this.logins.push(request.headers.authorization);
    this.bodies.push(text);
    if (this.isLost) return say(503, { code: "ALT-4002", detail: "not joined", retriable: true, definite: true });
    const fault = this.faults.shift();
    if (fault === "slow") await new Promise((resolve) => setTimeout(resolve, 20));
    if (fault === "busy") return say(503, { code: "ALT-5002", detail: "no leader", retriable: true, definite: true });
    const { topic, messages, headers, ...message } = JSON.parse(text);
    if (topic !== "orders")
      return say(404, {
        code: "ALT-2001",
        detail: `there is no topic "${topic}"`,
        hint: "create it",
        retriable: false,
        definite: true,
      });
    const known = this.#receipts.get(key);
    const put = (/** @type {any} */ { value, ...one }) => {
      if (value === "too large") return { error: { code: "ALT-3003", detail: "the record is too large" } };
      const named = Object.entries(one.headers ?? {}).map(([name, content]) => ({ key: name, value: String(content) }));
      this.write({
        ...one,
        headers: named,
        ...(value === undefined
          ? {}
          : { value: value === null || typeof value === "string" ? value : JSON.stringify(value) }),
      });
      return { partition: 0, offset: this.log.length - 1 };
    };
    const busy = { error: { code: "ALT-5002", detail: "no leader", retriable: true, definite: true } };
    const result = (/** @type {object} */ one, /** @type {number} */ at) => {
      const before = known?.results[at];
      if (before && before.error?.retriable !== true) return before;
      return fault === "half" && at > 0 ? busy : put(one);
    };
    const receipt = messages
      ? { topic, results: messages.map(result) }
      : (known ?? { topic, ...put({ ...message, headers }) });
    this.#receipts.set(key, receipt);
    if (fault === "lost") response.destroy();
    else say(200, { ...receipt, duplicate: known !== undefined });
  }

  /** @param {Request} request @param {import("node:stream").Duplex} stream */
  #accept(request, stream) {
    const { searchParams: query } = new URL(request.url ?? "", "http://localhost");
    if (query.get("topic") !== "orders") {
      stream.end("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n");
      return;
    }
    this.opened.push(request.url ?? "");
    this.logins.push(request.headers.authorization);
    const accept = createHash("sha1")
      .update(`${request.headers["sec-websocket-key"]}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`)
      .digest("base64");
    stream.write(
      `HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-accept: ${accept}\r\n\r\n`,
    );
    const send = (/** @type {object} */ document) => {
      // In two frames, as a broker may.
      const text = Buffer.from(JSON.stringify(document));
      if (!this.isDeaf) stream.write(Buffer.concat([frame(0x01, text.subarray(0, 7)), frame(0x80, text.subarray(7))]));
    };
    const client = { send, stream, query };
    this.#clients.add(client);
    stream.on("error", () => {});
    stream.on("close", () => this.#clients.delete(client));
    let rest = Buffer.alloc(0);
    stream.on("data", (bytes) => {
      rest = Buffer.concat([rest, bytes]);
      // Frames of the tests' clients are short: two bytes, a mask of four, the content.
      while (rest.length >= 6 && rest.length >= 6 + ((rest[1] ?? 0) & 0x7f)) {
        const size = (rest[1] ?? 0) & 0x7f;
        const mask = rest.subarray(2, 6);
        const content = Buffer.from(rest.subarray(6, 6 + size).map((byte, at) => byte ^ (mask[at % 4] ?? 0)));
        const kind = (rest[0] ?? 0) & 0x0f;
        rest = rest.subarray(6 + size);
        if (this.isDeaf) continue;
        if (kind === 9) stream.write(frame(0x8a, content));
        if (kind === 1) this.acks.push(JSON.parse(content.toString()).ack);
        if (kind === 8) stream.end();
      }
    });
    if (this.missed && query.has("last_event_id")) send({ missed: this.missed });
    const from = Number(query.get("last_event_id") ?? (query.get("from") === "earliest" ? 0 : this.log.length));
    for (const message of this.log.slice(from)) this.#deliver(client, message);
    send(query.has("group") ? { caught_up: true } : { caught_up: true, id: String(this.log.length) });
  }
}

/** @param {number} first @param {Buffer} content */
function frame(first, content) {
  const head = Buffer.alloc(content.length < 126 ? 2 : 10);
  head[0] = first;
  head[1] = content.length < 126 ? content.length : 127;
  if (content.length >= 126) head.writeBigUInt64BE(BigInt(content.length), 2);
  return Buffer.concat([head, content]);
}
