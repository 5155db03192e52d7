// A service that consumes in a group and forwards the messages to its own clients. Run `node reader.js orders`.
// To get the last 100 messages:
//   curl localhost:3002
// To stream messages in a browser:
//   new WebSocket("ws://localhost:3002").onmessage = (event) => console.log(event.data)

import { createHash } from "node:crypto";
import http from "node:http";

import { Altair } from "altair-client";

const port = Number(process.env.PORT ?? 3002);
const topics = process.argv.length > 2 ? process.argv.slice(2) : ["orders"];
const altair = new Altair((process.env.ALTAIR_HTTP ?? "http://localhost:8080").split(","));
const MAX_RECENT_MESSAGES = 100;

/** @type {string[]} */
const recentMessages = [];
/** @type {Set<import("node:stream").Duplex>} */
const sockets = new Set();

const subscription = altair.subscribe({ topics, groupId: "reader-service", fromBeginning: true });
subscription.on("message", ({ topic, partition, offset, key, value }) => {
  const text = JSON.stringify({ topic, partition, offset, key, value });
  recentMessages.push(text);
  if (recentMessages.length > MAX_RECENT_MESSAGES) recentMessages.shift();
  for (const socket of sockets) socket.write(textFrame(text));
});
subscription.on("error", (error) => {
  console.error(error.message);
  process.exitCode = 1;
});
subscription.on("close", () => {
  server.close();
  for (const socket of sockets) socket.destroy();
});
// Closing commits the handled messages, so that they are not redelivered after a restart.
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => subscription.close());

const server = http.createServer((_, response) => {
  response.writeHead(200, { "content-type": "application/json" });
  response.end(`[${recentMessages.join(",\n")}]\n`);
});

// A minimal WebSocket server (RFC 6455): the handshake and text frames. A real service would use a package such as ws.
server.on("upgrade", (request, stream) => {
  const accept = createHash("sha1")
    .update(`${request.headers["sec-websocket-key"]}258EAFA5-E914-47DA-95CA-C5AB0DC85B11`)
    .digest("base64");
  stream.write(
    `HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: ${accept}\r\n\r\n`,
  );
  sockets.add(stream);
  stream.on("data", (bytes) => {
    const isCloseFrame = (bytes[0] & 0x0f) === 8;
    if (isCloseFrame) stream.end();
  });
  stream.on("error", () => stream.destroy());
  stream.on("close", () => sockets.delete(stream));
});

/** @param {string} text */
function textFrame(text) {
  const payload = Buffer.from(text);
  const header = Buffer.alloc(payload.length < 126 ? 2 : 10);
  header[0] = 0x81;
  header[1] = payload.length < 126 ? payload.length : 127;
  if (payload.length >= 126) header.writeBigUInt64BE(BigInt(payload.length), 2);
  return Buffer.concat([header, payload]);
}

server.listen(port, "localhost", () =>
  console.log(`consuming ${topics.join(", ")}; listening on http://localhost:${port}`),
);
