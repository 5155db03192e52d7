// Tests signature verification with the requests of a real broker.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { buffer } from "node:stream/consumers";
import { after, before, test } from "node:test";

import { startBroker } from "../../real-broker.js";
import { Altair, verifyWebhook, WebhookVerificationError } from "../src/index.js";

const options = { timeout: 120_000 };
/** @type {import("../../real-broker.js").RealBroker} */
let broker;
/** @typedef {{ secret: string, headers: Record<string, string>, body: Buffer }} Delivery */
/** A binary message, from before the secret was rotated. @type {Delivery} */
let original;
/** A text message, from after the rotation. @type {Delivery} */
let rotated;

const endpoint = http.createServer(async (request, response) => {
  const body = await buffer(request);
  endpoint.emit(`offset ${request.headers["altair-offset"]}`, { headers: request.headers, body });
  response.end();
});

before(async () => {
  broker = await startBroker();
  const altair = new Altair(broker.address);
  await once(endpoint.listen(0, "127.0.0.1"), "listening");
  const url = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (endpoint.address()).port}`;
  let offset = 0;
  const deliver = async (/** @type {{ secrets: string[] }} */ { secrets }, /** @type {unknown} */ value) => {
    const delivery = once(endpoint, `offset ${offset++}`);
    await altair.produce({ topic: "orders", value });
    return { ...(await delivery)[0], secret: secrets[0] };
  };
  await altair.ensureTopic({ name: "orders", partitions: 1 });
  const created = await altair.request("POST", "/subscriptions", { name: "shop", topics: ["orders"], url });
  original = await deliver(created, Uint8Array.of(0, 255, 254));
  const rotation = await altair.request("POST", "/subscriptions/shop/rotate-secret");
  // Delivery picks up the new secret asynchronously.
  do rotated = await deliver(rotation, "crème brûlée");
  while (!rotated.headers["webhook-signature"]?.includes(" "));
}, options);

after(async () => {
  await broker?.stop();
  endpoint.close().closeAllConnections();
}, options);

test("a delivery is accepted with any type of headers and body", async () => {
  await verifyWebhook(original);
  await verifyWebhook({
    ...original,
    headers: new Headers(original.headers),
    body: Uint8Array.from(original.body).buffer,
  });
  const headers = Object.fromEntries(
    Object.entries(rotated.headers).map(([name, value]) => [name.toUpperCase(), [value]]),
  );
  await verifyWebhook({ secret: `${rotated.secret}\n`, headers, body: rotated.body.toString() });
});

test("both secrets work during a rotation", async () => {
  await verifyWebhook({ ...rotated, secret: original.secret });
  await verifyWebhook({ ...original, secret: [rotated.secret, original.secret] });
  await assert.rejects(verifyWebhook({ ...original, secret: rotated.secret }), WebhookVerificationError);
});

test("any change to the body or to a signed header is rejected", async () => {
  await assert.rejects(verifyWebhook({ ...original, body: Uint8Array.of(0, 254, 255) }), WebhookVerificationError);
  for (const name of ["webhook-id", "webhook-timestamp", "webhook-signature"]) {
    const value = String(original.headers[name]);
    const edits = [...value].map((char, i) => value.slice(0, i) + (char === "1" ? "2" : "1") + value.slice(i + 1));
    for (const changed of [undefined, "", value.slice(0, -1), `${value}0`, ...edits]) {
      const headers = { ...original.headers, [name]: changed };
      await assert.rejects(verifyWebhook({ ...original, headers }), WebhookVerificationError);
    }
  }
});

test("the timestamp must be within the tolerance, in both directions", async (context) => {
  let skewSeconds = 0;
  context.mock.method(Date, "now", () => (Number(original.headers["webhook-timestamp"]) + skewSeconds) * 1000);
  for (skewSeconds of [-300, 300]) await verifyWebhook(original);
  for (skewSeconds of [-301, 301]) {
    await assert.rejects(verifyWebhook(original), WebhookVerificationError);
    await verifyWebhook({ ...original, tolerance: "6m" });
  }
});

test("a missing secret, a parsed body and an invalid tolerance are type errors", async () => {
  const secrets = [undefined, "", "whsec_", "whsec_!", []].map((secret) => ({ secret }));
  for (const invalid of /** @type {object[]} */ ([...secrets, { body: { cakes: 1 } }, { tolerance: Number.NaN }]))
    await assert.rejects(verifyWebhook({ ...original, ...invalid }), TypeError);
});
