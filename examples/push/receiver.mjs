// An example webhook receiver for Altair. It verifies each signature, drops duplicates and prints every record.
//   WEBHOOK_SECRET=whsec_… node receiver.mjs 9000

import { createHmac, timingSafeEqual } from "node:crypto";
import http from "node:http";
import { buffer } from "node:stream/consumers";
import { inspect } from "node:util";

const TIMESTAMP_TOLERANCE_S = 300;
// Duplicates arrive soon after the original, so only recent IDs are kept. A real service should store IDs in the same
// transaction as their side effects.
const MAX_SEEN_IDS = 100_000;
const MAX_BODY_BYTES = 64 << 20;

const port = Number(process.argv[2]);
const key = Buffer.from(process.env.WEBHOOK_SECRET?.replace(/^whsec_/, "") ?? "", "base64");
if (key.length === 0) throw new Error("WEBHOOK_SECRET is empty, so anyone could forge signatures");
/** @type {Set<string>} */
const seenIds = new Set();

/**
 * Checks a request's timestamp and signature. Returns an error message, or undefined if the request is valid.
 * @param {http.IncomingHttpHeaders} headers
 * @param {Buffer} body
 */
function verifyRequest(headers, body) {
  const { "webhook-id": id, "webhook-timestamp": timestamp, "webhook-signature": signatures } = headers;
  const isFresh = Math.abs(Date.now() / 1000 - Number(timestamp)) <= TIMESTAMP_TOLERANCE_S;
  if (!isFresh) return "webhook-timestamp is not within five minutes of this machine's time";
  const digest = createHmac("sha256", key).update(`${id}.${timestamp}.`).update(body).digest("base64");
  const expected = Buffer.from(`v1,${digest}`);
  // There are two signatures during secret rotation. One valid signature is enough.
  const candidates = `${signatures}`.split(" ").map((signature) => Buffer.from(signature));
  const isValid = candidates.some((actual) => actual.length === expected.length && timingSafeEqual(actual, expected));
  return isValid ? undefined : "invalid webhook-signature: check that WEBHOOK_SECRET is this subscription's secret";
}

/** @param {Record<string, string>} record */
function processRecord({ id = "", topic, partition, offset, value, value_base64 }) {
  if (seenIds.has(id)) return;
  console.log(`${topic}/${partition}@${offset}`, inspect(value ?? value_base64, { breakLength: Infinity }));
  // Record the ID only after processing succeeds, so that the retry of a failed record is not dropped as a duplicate.
  seenIds.add(id);
  const [oldest = ""] = seenIds;
  if (seenIds.size > MAX_SEEN_IDS) seenIds.delete(oldest);
}

/** @param {http.IncomingMessage} request @param {http.ServerResponse} response */
async function handleRequest(request, response) {
  const { headers } = request;
  const isWithinLimit = Number(headers["content-length"]) <= MAX_BODY_BYTES;
  if (!isWithinLimit) return response.writeHead(413, { connection: "close" }).end();
  const body = await buffer(request);
  const error = verifyRequest(headers, body);
  if (error) return response.writeHead(401).end(error);
  const { "webhook-id": id, "altair-topic": topic, "altair-partition": partition, "altair-offset": offset } = headers;
  // A subscription with --batch sends a JSON array of records.
  const isBatch = headers["altair-records"] !== undefined;
  for (const record of isBatch ? JSON.parse(`${body}`) : [{ id, topic, partition, offset, value: `${body}` }])
    processRecord(record);
  return response.writeHead(204).end();
}

// If handling fails, for example because the broker disconnects mid-request, the records are redelivered.
const server = http.createServer(
  (request, response) => void handleRequest(request, response).catch(() => response.destroy()),
);
server.listen(port, "127.0.0.1", () => console.error(`listening for records on port ${port}`));
