import { toBase64 } from "./message.js";

const PROTOCOL = "altair.v1";

/**
 * The WebSocket interface that a subscription uses. A socket without `pause` is closed when too many messages are
 * buffered.
 *
 * @typedef {object} Socket
 * @property {(text: string) => void} send
 * @property {() => void} close
 * @property {() => void} [pause] Stops reading, which applies backpressure to the broker.
 * @property {() => void} [resume]
 */
/**
 * @typedef {object} SocketListener
 * @property {() => void} onOpen
 * @property {(text: string) => void} onMessage
 * @property {() => void} onClose Called exactly once, even if the socket never opened.
 */
/**
 * @typedef {object} SocketOptions
 * @property {number} heartbeatInterval In milliseconds.
 * @property {number} sessionTimeout In milliseconds.
 * @property {string | undefined} [authorization] The value of the `Authorization` header.
 */

/**
 * Opens a WebSocket. In Node, this is a `NodeSocket`, which supports backpressure and detects an unresponsive broker.
 * Elsewhere, it is the browser's `WebSocket`.
 * @param {string} url
 * @param {SocketListener} listener
 * @param {SocketOptions} options
 * @returns {Promise<Socket>}
 */
export async function openSocket(url, listener, options) {
  if (globalThis.process?.versions?.node) {
    const { NodeSocket } = await import("./node-socket.js");
    return new NodeSocket(url, listener, options);
  }
  // Browsers cannot set headers on a WebSocket, so the credentials are sent as a subprotocol. The server must select
  // one of the offered subprotocols, so the plain `PROTOCOL` is offered too.
  const base64 = options.authorization && toBase64(new TextEncoder().encode(options.authorization));
  const base64Url = base64?.replace(/[+/=]/g, (char) => ({ "+": "-", "/": "_" })[char] ?? "");
  const socket = new WebSocket(url, base64Url ? [PROTOCOL, `${PROTOCOL}.authorization.${base64Url}`] : []);
  socket.onopen = () => listener.onOpen();
  socket.onmessage = (event) => listener.onMessage(event.data);
  socket.onclose = () => listener.onClose();
  return { send: (text) => socket.send(text), close: () => socket.close() };
}
