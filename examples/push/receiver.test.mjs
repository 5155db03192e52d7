// Sends requests that are signed like a broker's, and checks the receiver's responses and output.

import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";

import { freePorts } from "../../clients/real-broker.js";

const receiverScript = fileURLToPath(new URL("receiver.mjs", import.meta.url));
const [OLD_SECRET, NEW_SECRET] = ["o", "n"].map((char) => `whsec_${btoa(char.repeat(32))}`);
const BODY = "two coffees";
const options = { timeout: 60_000 };

/** @type {import("node:child_process").ChildProcessByStdio<null, import("node:stream").Readable, import("node:stream").Readable>} */
let receiver;
let address = "";
let stdout = "";

before(async () => {
  const [port] = await freePorts(1);
  address = `http://127.0.0.1:${port}`;
  const env = { ...process.env, WEBHOOK_SECRET: NEW_SECRET };
  receiver = spawn(process.execPath, [receiverScript, `${port}`], { env, stdio: ["ignore", "pipe", "pipe"] });
  receiver.stdout.on("data", (text) => {
    stdout += text;
  });
  await once(receiver.stderr, "data");
}, options);

after(() => receiver.kill());

/**
 * Computes a signature according to the Standard Webhooks specification.
 * @param {string | undefined} secret
 * @param {string} id
 * @param {number} timestamp
 */
function sign(secret, id, timestamp, body = BODY) {
  const key = Buffer.from(`${secret}`.slice("whsec_".length), "base64");
  return `v1,${createHmac("sha256", key).update(`${id}.${timestamp}.${body}`).digest("base64")}`;
}

/** Sends a request with one signature per secret. @param {string} id @param {(string | undefined)[]} secrets */
async function send(id, secrets, ageSeconds = 0, body = BODY, extraHeaders = {}) {
  const timestamp = Math.floor(Date.now() / 1000) - ageSeconds;
  const headers = {
    "webhook-id": id,
    "webhook-timestamp": `${timestamp}`,
    "webhook-signature": secrets.map((secret) => sign(secret, id, timestamp, body)).join(" "),
    "altair-topic": "orders",
    "altair-partition": "3",
    "altair-offset": "4711",
    ...extraHeaders,
  };
  const response = await fetch(address, { method: "POST", headers, body });
  return { status: response.status, text: await response.text() };
}

test("sign() matches the Standard Webhooks test vector", () => {
  const signature = sign(
    "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw",
    "msg_p5jXN8AQM9LWM0D4loKWxJek",
    1614265330,
    '{"test": 2432232314}',
  );
  assert.equal(signature, "v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=");
});

test("invalid signatures and timestamps are rejected, and valid records are printed once", options, async () => {
  for (const [response, expectedError] of /** @type {const} */ ([
    [await send("a", [OLD_SECRET]), /WEBHOOK_SECRET/],
    [await send("a", []), /WEBHOOK_SECRET/],
    [await send("a", [NEW_SECRET], 310), /five minutes/],
    [await send("a", [NEW_SECRET], -310), /five minutes/],
  ])) {
    assert.equal(response.status, 401);
    assert.match(response.text, expectedError);
  }
  // The last two requests have two signatures, as during secret rotation.
  for (const [id, secrets] of /** @type {const} */ ([
    ["a", [NEW_SECRET]],
    ["a", [NEW_SECRET]],
    ["b", [OLD_SECRET, NEW_SECRET]],
    ["b", [NEW_SECRET, OLD_SECRET]],
  ]))
    assert.deepEqual(await send(id, [...secrets]), { status: 204, text: "" });
  const topicPartition = { topic: "orders", partition: 3 };
  const batch = [
    { ...topicPartition, id: "b", offset: 4711, value: BODY },
    { ...topicPartition, id: "c", offset: 4712, value_base64: "/w==" },
  ];
  const response = await send("a-batch", [NEW_SECRET], 0, JSON.stringify(batch), { "altair-records": "2" });
  assert.equal(response.status, 204);
  receiver.kill();
  await once(receiver, "close");
  assert.equal(stdout, `${"orders/3@4711 'two coffees'\n".repeat(2)}orders/3@4712 '/w=='\n`);
});

test("the receiver does not start without a secret", options, () => {
  const env = { ...process.env, WEBHOOK_SECRET: "" };
  const { status, stderr } = spawnSync(process.execPath, [receiverScript, "0"], {
    env,
    encoding: "utf8",
    timeout: 30_000,
  });
  assert.equal(status, 1);
  assert.match(stderr, /WEBHOOK_SECRET/);
});
