// End-to-end tests of the queue pages: jobs, dead letters and delivery logs.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";

import { broker, ignorePageErrors, page, pollNow, post, testOptions } from "./browser-harness.js";

const button = (/** @type {string} */ name) => page.getByRole("button", { name, exact: true });
const link = (/** @type {string} */ name) => page.getByRole("link", { name, exact: true });
const get = async (/** @type {string} */ path) => (await fetch(`${broker.address}/api/v1${path}`)).json();

/** @param {string} queue */
async function receiveOne(queue) {
  const { messages } = await post(`/queues/${queue}/receive`, { max: 1, wait: "20s" });
  assert.equal(messages.length, 1, `${queue} delivers a record`);
  return messages[0];
}

/** @param {import("playwright-core").Locator} locator */
async function pollUntilVisible(locator) {
  // A poll discards the response in flight, so the interval grows until it exceeds the response time.
  for (let intervalMs = 100; !(await locator.isVisible()); intervalMs *= 1.5) {
    await pollNow();
    await page.waitForTimeout(intervalMs);
  }
}

/**
 * Lets each queue reject the same record, and opens their dead-letter topic.
 * @param {string} topic
 * @param {string[]} queues
 */
async function openDeadLetters(topic, queues) {
  for (const name of [topic, `${topic}.dlq`]) await post("/topics", { name, partitions: 1 });
  await post("/messages", { topic, value: "<b>order 7</b>" });
  for (const name of queues) {
    await post("/queues", { name, topics: [topic], dead_letters: `${topic}.dlq` });
    await post(`/queues/${name}/settle`, { rejected: [(await receiveOne(name)).lease] });
  }
  await page.goto(`${broker.address}/#/dead-letters/${topic}.dlq`);
  for (const name of queues) await pollUntilVisible(link(name));
}

test("a queue's page lists its running and retrying jobs", testOptions, async () => {
  await post("/topics", { name: "mail", partitions: 1 });
  await post("/queues", { name: "sender", topics: ["mail"], lease: "1h", backoff: "1h..1h" });
  await post("/messages/batch", { topic: "mail", messages: Array(26).fill({ value: "<b>hello</b>" }) });
  const { messages } = await post("/queues/sender/receive", { max: 26, wait: "20s" });
  const reason = "<img src=x>";
  await post("/queues/sender/settle", { failed: [messages[0].lease], reason });

  await page.goto(`${broker.address}/#/queues/sender`);
  const row = page.getByRole("row", { name: /^mail\/0@0 retrying/ });
  await row.getByText(reason).waitFor();
  assert.equal(await row.locator("img, b").count(), 0);
  await page.getByRole("link", { name: "Next page" }).click();
  await page.getByRole("row", { name: /^mail\/0@25 running/ }).waitFor();
});

test("a diagnosed queue has the same color in the list and on its page", testOptions, async () => {
  await post("/topics", { name: "parcels", partitions: 1 });
  await post("/queues", { name: "packing", topics: ["parcels"] });
  const diagnosis = { name: "packing", state: "stopped", lines: [], causes: [], ruled_out: [], unknown: [] };
  await page.route(/explain\?kind=queue/, (route) => route.fulfill({ json: { resources: [diagnosis] } }));
  await page.route(/explain\/queue\/packing/, (route) => route.fulfill({ json: diagnosis }));

  await page.goto(`${broker.address}/#/queues`);
  const row = page.getByRole("row", { name: /^packing/ });
  await row.locator(".status.bad").waitFor();
  await row.getByRole("link").click();
  await page.locator(".status-summary .bad").waitFor();

  diagnosis.state = "ok";
  await pollNow();
  await page.locator(".status-summary .good").waitFor();
});

test("jobs come first, and can be filtered, retried and canceled", testOptions, async () => {
  await post("/topics", { name: "bills", partitions: 1 });
  await post("/queues", { name: "biller", topics: ["bills"], lease: "1h", backoff: "1h..1h" });
  await post("/messages", { topic: "bills", key: "<b>7</b>", value: "a", headers: { job: "<b>invoice</b>" } });
  await post("/messages", { topic: "bills", value: "b" });
  const reason = "KeyError: 'vat_rate'\n  shop.py:12 in <module>";
  await post("/queues/biller/settle", { failed: [(await receiveOne("biller")).lease], reason });

  await page.goto(`${broker.address}/#/queues/biller?state=retrying`);
  await link("Retrying 1").waitFor();
  await page.getByRole("heading", { name: "Partitions" }).waitFor();
  assert.equal(await page.locator("main h2").first().innerText(), "Jobs");
  const row = page.getByRole("row", { name: "bills/0@0 <b>invoice</b> retrying" });
  await row.getByText("KeyError: 'vat_rate'").click();
  for (const text of ["<b>7</b>", "shop.py:12 in <module>"]) await row.getByText(text).waitFor();

  await link("Waiting 1").click();
  await button("Cancel bills/0@1").click();
  await button("Cancel job").click();
  await page.getByText("bills/0@1 was cancelled before it started.").waitFor();
  await pollUntilVisible(link("Waiting 0"));

  await link("Retrying 1").click();
  await button("Retry bills/0@0").click();
  await button("Retry now").click();
  await page.getByText("bills/0@0 will be retried now.").waitFor();

  // The job finishes while the dialog is open, and must not run again.
  await button("Retry bills/0@0").click();
  await post("/queues/biller/settle", { done: [(await receiveOne("biller")).lease] });
  await button("Retry now").click();
  await page.getByText("bills/0@0 has already finished.").waitFor();
});

test("a queue with long jobs or a rate limit is not lagging", testOptions, async () => {
  await post("/topics", { name: "videos", partitions: 1 });
  await post("/queues", { name: "encoder", topics: ["videos"] });
  const queue = { ...(await get("/queues/encoder")), lag_ms: 600_000, lag_records: 3, leased_records: 3 };
  await page.route(/v1\/queues\?/, (route) => route.fulfill({ json: { queues: [queue], next: null } }));
  await page.goto(`${broker.address}/#/queues`);
  await page.getByRole("row", { name: /^encoder.*Active/ }).waitFor();
  queue.lag_records = 40;
  await pollUntilVisible(page.getByRole("row", { name: /^encoder.*Lagging/ }));
  queue.settings.rate = "1/m";
  await pollUntilVisible(page.getByRole("row", { name: /^encoder.*Active/ }));
});

test(
  "the Queues tab skips a full page of subscriptions, and links to a queue's dead letters",
  testOptions,
  async () => {
    await openDeadLetters("tab", ["tab-y", "tab-z"]);
    const subscribe = (/** @type {number} */ index) =>
      post("/subscriptions", { name: `tab-${index}`, topics: ["absent"], url: "topic:tab" });
    await Promise.all(Array.from({ length: 50 }, (_, index) => subscribe(index)));
    await page.goto(`${broker.address}/#/queues?name=tab-`);
    await link("1 dead letter").last().waitFor();
    assert.deepEqual(await page.getByRole("rowheader").allInnerTexts(), ["tab-y", "tab-z"]);
    await link("1 dead letter").last().click();
    await page.getByRole("row", { name: /^tab-z.*<b>order 7<\/b>/ }).waitFor();
    assert.equal(await link("tab-y").count(), 0);

    await button("Drop all…").click();
    await button("Drop").click();
    await page.getByText("1 dead letter dropped.").waitFor();
    await page.getByLabel("Queue", { exact: true }).fill("tab-y");
    await button("Filter").click();
    await link("tab-y").waitFor();
  },
);

test("a redrive gives each queue only its own dead letters, and names the consumer groups", testOptions, async () => {
  const queues = ["ship", "charge"];
  await openDeadLetters("sales", queues);
  await post("/groups/analytics/offsets", { offsets: [{ topic: "sales", partition: 0, offset: 0 }] });
  await button("Redrive all…").click();
  for (const name of queues) await page.getByText(`This redelivers 1 record to ${name}.`).waitFor();
  await page.getByRole("dialog").getByText("analytics").first().waitFor();
  await button("Redrive").click();
  await page.getByText("2 dead letters redriven.").waitFor();
  await post("/messages", { topic: "sales", value: "end" });
  for (const name of queues)
    assert.deepEqual([(await receiveOne(name)).value, (await receiveOne(name)).value], ["<b>order 7</b>", "end"]);
});

test("the dead letters of a deleted queue go to all readers only on request", testOptions, async () => {
  await openDeadLetters("refunds", ["kept", "gone"]);
  assert.ok((await fetch(`${broker.address}/api/v1/queues/gone`, { method: "DELETE" })).ok);
  await button("Redrive all…").click();
  await button("Redrive").click();
  await page.getByText("1 dead letter redriven.").waitFor();

  await button("Redrive all…").click();
  const checkbox = page.getByLabel("Redrive 1 record to all readers instead");
  await checkbox.waitFor();
  assert.ok(await button("Redrive").isDisabled());
  await checkbox.check();
  await button("Redrive").click();
  await page.getByText("No matching dead letters", { exact: true }).waitFor();
  assert.deepEqual([(await receiveOne("kept")).offset, (await receiveOne("kept")).offset], [1, 2]);
  ignorePageErrors("status of 4");
});

test("a queue's rate can be set and removed", testOptions, async () => {
  await post("/queues", { name: "carrier", topics: ["labels"] });
  await page.goto(`${broker.address}/#/queues/carrier`);
  for (const rate of ["100/m", null]) {
    await button("Edit settings…").click();
    await page.getByLabel("Rate limit").fill(rate ?? "");
    await page.getByText(`altair-cli queue update carrier --rate ${rate ?? "none"}`).waitFor();
    await button("Save").click();
    await page.locator("dd", { hasText: "100/m" }).waitFor({ state: rate ? "visible" : "detached" });
    assert.equal((await get("/queues/carrier")).settings.rate, rate);
  }
});

test("a webhook's delivery log links each attempt to its record, and resends it", testOptions, async (context) => {
  /** @type {unknown[]} */
  const ids = [];
  const endpoint = createServer((request, response) => {
    ids.push(request.headers["webhook-id"]);
    response.writeHead(ids.length === 1 ? 500 : 204, { connection: "close" }).end();
  }).listen(0, "127.0.0.1");
  context.after(() => endpoint.close());
  await once(endpoint, "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (endpoint.address());
  for (const name of ["events", "deliveries"]) await post("/topics", { name, partitions: 1 });
  for (const value of ["<b>text</b>", "null", { subscription: "acme", position: 7 }])
    await post("/messages", { topic: "deliveries", key: "acme", value });
  const url = `http://127.0.0.1:${port}/`;
  await post("/subscriptions", { name: "acme", topics: ["events"], url, from: "earliest", backoff: "100ms..100ms" });
  await page.goto(`${broker.address}/#/push/acme`);
  await button("Edit settings…").click();
  await page.getByLabel("Log topic").fill("deliveries");
  await button("Save").click();
  await page.getByText("Skipped 3 unrelated records.").waitFor();

  await post("/messages", { topic: "events", value: "order 7 paid" });
  const log = page.getByRole("table", { name: "Delivery log" });
  await pollUntilVisible(log.locator(".status").nth(1));
  assert.deepEqual(await log.locator(".status").allInnerTexts(), ["204", "500"]);
  await pollUntilVisible(page.getByText("No backlog."));
  await button("Resend events/0@0").first().click();
  await button("Resend").click();
  await page.getByText("events/0@0 will be delivered again.").waitFor();
  await pollUntilVisible(log.locator(".status").nth(2));
  assert.deepEqual(ids, Array(3).fill(ids[0]));
  await log.getByRole("link", { name: "events/0@0" }).first().click();
  await page.getByText("order 7 paid").waitFor();
});
