import { createHash, randomBytes } from "node:crypto";
import http from "node:http";
import https from "node:https";

// Frame opcodes (RFC 6455, section 5.2).
const CONTINUATION = 0;
const TEXT = 1;
const CLOSE = 8;
const PING = 9;
const PONG = 10;
/** Hashed with the client's key to compute `Sec-WebSocket-Accept` (RFC 6455, section 1.3). */
const WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
const CLOSE_TIMEOUT_MS = 2000;
/** Larger than any message that a broker sends. */
const MAX_FRAME_BYTES = 128 << 20;

/** A WebSocket client built on `node:http`. The built-in one cannot pause. */
export class NodeSocket {
  /** @type {import("./socket.js").SocketListener} */
  #listener;
  /** @type {import("node:stream").Duplex | undefined} */
  #stream;
  /** Received bytes that do not form a complete frame yet. @type {Buffer[]} */
  #chunks = [];
  #bufferedBytes = 0;
  /** Number of buffered bytes that are required before parsing can continue. */
  #neededBytes = 2;
  /** Payloads of a fragmented message whose final frame has not arrived. @type {Buffer[]} */
  #fragments = [];
  #lastReceivedAt = Date.now();
  /** @type {ReturnType<typeof setInterval> | undefined} */
  #heartbeatTimer;
  #closed = false;

  /**
   * @param {string} url
   * @param {import("./socket.js").SocketListener} listener
   * @param {import("./socket.js").SocketOptions} options
   */
  constructor(url, listener, { heartbeatInterval, sessionTimeout, authorization }) {
    this.#listener = listener;
    const key = randomBytes(16).toString("base64");
    const target = new URL(url.replace(/^ws/, "http"));
    const headers = {
      // Shown as the member's client ID when the consumer group is described.
      "user-agent": "altair-client-js",
      connection: "Upgrade",
      upgrade: "websocket",
      "sec-websocket-version": "13",
      "sec-websocket-key": key,
      ...(authorization === undefined ? {} : { authorization }),
    };
    const request = (target.protocol === "https:" ? https : http).request(target, { agent: false, headers });
    request.setTimeout(sessionTimeout, () => request.destroy());
    request.on("error", () => this.#markClosed());
    request.on("response", (response) => {
      response.resume();
      this.#markClosed();
    });
    request.on("upgrade", (response, stream, head) => {
      const expectedAccept = createHash("sha1")
        .update(key + WEBSOCKET_GUID)
        .digest("base64");
      if (this.#closed || response.headers["sec-websocket-accept"] !== expectedAccept) {
        stream.destroy();
        this.#markClosed();
        return;
      }
      this.#stream = stream;
      stream.on("data", (/** @type {Buffer} */ bytes) => this.#onData(bytes));
      stream.on("error", () => this.#markClosed());
      stream.on("close", () => this.#markClosed());
      this.#heartbeatTimer = setInterval(() => this.#sendHeartbeat(sessionTimeout), heartbeatInterval);
      this.#lastReceivedAt = Date.now();
      listener.onOpen();
      if (head.length > 0) this.#onData(head);
    });
    request.end();
  }

  /** @param {string} text */
  send(text) {
    this.#writeFrame(TEXT, Buffer.from(text));
  }

  close() {
    this.#writeFrame(CLOSE, Buffer.from([0x03, 0xe8]));
    const stream = this.#stream;
    stream?.end();
    // The server may never close its side of the connection.
    setTimeout(() => stream?.destroy(), CLOSE_TIMEOUT_MS).unref();
    this.#markClosed();
  }

  pause() {
    this.#stream?.pause();
  }

  resume() {
    this.#lastReceivedAt = Date.now();
    this.#stream?.resume();
  }

  /** Pings the broker, even while reading is paused, and closes the connection if the broker is unresponsive. */
  #sendHeartbeat(/** @type {number} */ sessionTimeout) {
    if (!this.#stream?.isPaused() && Date.now() - this.#lastReceivedAt > sessionTimeout) {
      this.#stream?.destroy();
      this.#markClosed();
    } else {
      this.#writeFrame(PING, Buffer.alloc(0));
    }
  }

  #markClosed() {
    if (this.#closed) return;
    this.#closed = true;
    clearInterval(this.#heartbeatTimer);
    this.#listener.onClose();
  }

  /** @param {Buffer} bytes */
  #onData(bytes) {
    this.#lastReceivedAt = Date.now();
    this.#chunks.push(bytes);
    this.#bufferedBytes += bytes.length;
    while (this.#bufferedBytes >= this.#neededBytes && !this.#closed) {
      const buffer = this.#chunks.length === 1 ? /** @type {Buffer} */ (this.#chunks[0]) : Buffer.concat(this.#chunks);
      const { end, payload, opcode, isFinal } = parseFrame(buffer);
      if (end > MAX_FRAME_BYTES) {
        this.#stream?.destroy();
        return;
      }
      this.#neededBytes = payload ? 2 : end;
      this.#chunks = [payload ? buffer.subarray(end) : buffer];
      this.#bufferedBytes = buffer.length - (payload ? end : 0);
      if (payload) this.#onFrame(opcode, isFinal, payload);
    }
  }

  /**
   * @param {number} opcode
   * @param {boolean} isFinal
   * @param {Buffer} payload
   */
  #onFrame(opcode, isFinal, payload) {
    if (opcode === PING) this.#writeFrame(PONG, payload);
    else if (opcode === CLOSE) this.close();
    else if (opcode === TEXT || opcode === CONTINUATION) {
      this.#fragments.push(payload);
      if (!isFinal) return;
      const text = Buffer.concat(this.#fragments).toString();
      this.#fragments = [];
      this.#listener.onMessage(text);
    }
  }

  /**
   * Writes one frame. Client frames must be masked (RFC 6455, section 5.3).
   * @param {number} opcode
   * @param {Buffer} payload
   */
  #writeFrame(opcode, payload) {
    if (this.#closed || !this.#stream) return;
    const size = payload.length;
    const extendedLengthBytes = size < 126 ? 0 : size < 65_536 ? 2 : 8;
    const header = Buffer.alloc(2 + extendedLengthBytes);
    header[0] = 0x80 | opcode;
    header[1] = 0x80 | (extendedLengthBytes === 0 ? size : extendedLengthBytes === 2 ? 126 : 127);
    if (extendedLengthBytes === 2) header.writeUInt16BE(size, 2);
    if (extendedLengthBytes === 8) header.writeBigUInt64BE(BigInt(size), 2);
    const mask = randomBytes(4);
    const masked = Buffer.from(payload.map((byte, index) => byte ^ /** @type {number} */ (mask[index % 4])));
    this.#stream.write(Buffer.concat([header, mask, masked]));
  }
}

/**
 * Parses the first frame in `bytes`. If the frame is complete, `payload` is set and `end` is the frame's length.
 * Otherwise `end` is the number of bytes that are needed to continue parsing.
 * @param {Buffer} bytes At least two bytes.
 * @returns {{ end: number, payload?: Buffer, opcode: number, isFinal: boolean }}
 */
function parseFrame(bytes) {
  const [first = 0, second = 0] = bytes;
  const [opcode, isFinal, size] = [first & 0x0f, first >= 0x80, second & 0x7f];
  const headerLength = size === 126 ? 4 : size === 127 ? 10 : 2;
  if (bytes.length < headerLength) return { end: headerLength, opcode, isFinal };
  const length = size === 126 ? bytes.readUInt16BE(2) : size === 127 ? Number(bytes.readBigUInt64BE(2)) : size;
  const end = headerLength + length;
  return bytes.length < end
    ? { end, opcode, isFinal }
    : { end, payload: bytes.subarray(headerLength, end), opcode, isFinal };
}
