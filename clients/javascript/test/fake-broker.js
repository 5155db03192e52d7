// A minimal fake broker for the SDK's tests, with one topic ("orders") that has one partition. Like an older
// broker, it has no shared requests; the conformance suite tests those on real brokers.

import { createHash } from "node:crypto";
import http from "node:http";

/** @typedef {import("node:http").IncomingMessage} Request */
/** @typedef {import("../src/message.js").MessageDocument} MessageDocument */
/** @typedef {{ send: (document: object) => void, stream: import("node:stream").Duplex, query: URLSearchParams }} Client */

export class FakeBroker {
  /** The stored messages. @type {MessageDocument[]} */
  log = [];
  /** The positions that clients have committed. @type {string[]} */
  acks = [];
  /** The idempotency key of each REST request. @type {string[]} */
  idempotencyKeys = [];
  /** The `Authorization` header of each request. @type {(string | undefined)[]} */
  authorizations = [];
  /** The body of each REST request. @type {string[]} */
  bodies = [];
  /**
   * Faults to inject into the next produce requests, one per request. `no-leader` fails the request, `lost-response`
   * stores the messages but drops the response, `partial-batch` stores only the first message, and `slow` adds a delay.
   * @type {("no-leader" | "lost-response" | "partial-batch" | "slow")[]}
   */
  faults = [];
  /** The URL of each WebSocket that was opened. @type {string[]} */
  socketUrls = [];
  /** Simulates a hung broker, which keeps its connections open but never responds. */
  isUnresponsive = false;
  /**
   * The range of deleted offsets to report to clients that reconnect.
   * @type {import("../src/subscription.js").Missed | undefined}
   */
  missed;
  /** Simulates a broker that has not joined its cluster yet. */
  isNotReady = false;
  /** @type {Set<Client>} */
  #clients = new Set();
  /** @type {Map<string, any>} */
  #receipts = new Map();
  #server = http.createServer((request, response) => this.#handleRequest(request, response));

  /** @returns {Promise<string>} The broker's URL. */
  async start() {
    this.#server.on("upgrade", (request, stream) => this.#handleUpgrade(request, stream));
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
  async #handleRequest(request, response) {
    let text = "";
    for await (const chunk of request) text += chunk;
    if (this.isUnresponsive) return;
    if (request.url?.startsWith("/health")) return response.end("{}");
    const respond = (/** @type {number} */ status, /** @type {object} */ body) => {
      response.writeHead(status, { "content-type": "application/json" });
      response.end(JSON.stringify(body));
    };
    if (request.url?.startsWith("/ws/")) {
      const topicExists = request.url.includes("topic=orders");
      return topicExists
        ? respond(426, { code: "ALT-1001" })
        : respond(404, {
            code: "ALT-2001",
            detail: 'there is no topic "nothing"',
            hint: "create it",
            retriable: false,
          });
    }
    if (request.url?.endsWith("/independent")) return respond(404, { code: "ALT-1001", definite: true });
    const key = String(request.headers["idempotency-key"] ?? "");
    this.idempotencyKeys.push(key);
    this.authorizations.push(request.headers.authorization);
    this.bodies.push(text);
    if (this.isNotReady)
      return respond(503, { code: "ALT-4002", detail: "not joined", retriable: true, definite: true });
    const fault = this.faults.shift();
    if (fault === "slow") await new Promise((resolve) => setTimeout(resolve, 20));
    if (fault === "no-leader")
      return respond(503, { code: "ALT-5002", detail: "no leader", retriable: true, definite: true });
    const { topic, messages, headers, ...message } = JSON.parse(text);
    if (topic !== "orders")
      return respond(404, {
        code: "ALT-2001",
        detail: `there is no topic "${topic}"`,
        hint: "create it",
        retriable: false,
        definite: true,
      });
    const previousReceipt = this.#receipts.get(key);
    const append = (/** @type {any} */ { value, ...fields }) => {
      if (value === "too large") return { error: { code: "ALT-3003", detail: "the record is too large" } };
      const headerList = Object.entries(fields.headers ?? {}).map(([name, text]) => ({
        key: name,
        value: String(text),
      }));
      this.write({
        ...fields,
        headers: headerList,
        ...(value === undefined
          ? {}
          : { value: value === null || typeof value === "string" ? value : JSON.stringify(value) }),
      });
      return { partition: 0, offset: this.log.length - 1 };
    };
    const noLeaderResult = { error: { code: "ALT-5002", detail: "no leader", retriable: true, definite: true } };
    const resultFor = (/** @type {object} */ entry, /** @type {number} */ index) => {
      const previousResult = previousReceipt?.results[index];
      if (previousResult && previousResult.error?.retriable !== true) return previousResult;
      return fault === "partial-batch" && index > 0 ? noLeaderResult : append(entry);
    };
    const receipt = messages
      ? { topic, results: messages.map(resultFor) }
      : (previousReceipt ?? { topic, ...append({ ...message, headers }) });
    this.#receipts.set(key, receipt);
    if (fault === "lost-response") response.destroy();
    else respond(200, { ...receipt, duplicate: previousReceipt !== undefined });
  }

  /** @param {Request} request @param {import("node:stream").Duplex} stream */
  #handleUpgrade(request, stream) {
    const { searchParams: query } = new URL(request.url ?? "", "http://localhost");
    if (query.get("topic") !== "orders") {
      stream.end("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n");
      return;
    }
    this.socketUrls.push(request.url ?? "");
    this.authorizations.push(request.headers.authorization);
    const accept = createHash("sha1")
      .update(`${request.headers["sec-websocket-key"]}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`)
      .digest("base64");
    stream.write(
      `HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\nsec-websocket-accept: ${accept}\r\n\r\n`,
    );
    const send = (/** @type {object} */ document) => {
      // Split the message into two frames, as a real broker is allowed to.
      const text = Buffer.from(JSON.stringify(document));
      if (!this.isUnresponsive)
        stream.write(Buffer.concat([encodeFrame(0x01, text.subarray(0, 7)), encodeFrame(0x80, text.subarray(7))]));
    };
    const client = { send, stream, query };
    this.#clients.add(client);
    stream.on("error", () => {});
    stream.on("close", () => this.#clients.delete(client));
    let buffered = Buffer.alloc(0);
    stream.on("data", (bytes) => {
      buffered = Buffer.concat([buffered, bytes]);
      // Client frames in these tests are short: a two-byte header, a four-byte mask and the payload.
      while (buffered.length >= 6 && buffered.length >= 6 + ((buffered[1] ?? 0) & 0x7f)) {
        const size = (buffered[1] ?? 0) & 0x7f;
        const mask = buffered.subarray(2, 6);
        const payload = Buffer.from(buffered.subarray(6, 6 + size).map((byte, index) => byte ^ (mask[index % 4] ?? 0)));
        const opcode = (buffered[0] ?? 0) & 0x0f;
        buffered = buffered.subarray(6 + size);
        if (this.isUnresponsive) continue;
        if (opcode === 9) stream.write(encodeFrame(0x8a, payload));
        if (opcode === 1) this.acks.push(JSON.parse(payload.toString()).ack);
        if (opcode === 8) stream.end();
      }
    });
    if (this.missed && query.has("last_event_id")) send({ missed: this.missed });
    const from = Number(query.get("last_event_id") ?? (query.get("from") === "earliest" ? 0 : this.log.length));
    for (const message of this.log.slice(from)) this.#deliver(client, message);
    send(query.has("group") ? { caught_up: true } : { caught_up: true, id: String(this.log.length) });
  }
}

/** @param {number} firstByte @param {Buffer} payload */
function encodeFrame(firstByte, payload) {
  const header = Buffer.alloc(payload.length < 126 ? 2 : 10);
  header[0] = firstByte;
  header[1] = payload.length < 126 ? payload.length : 127;
  if (payload.length >= 126) header.writeBigUInt64BE(BigInt(payload.length), 2);
  return Buffer.concat([header, payload]);
}
