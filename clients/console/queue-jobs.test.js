// End-to-end tests of the status and the list of jobs on a queue's page.

import assert from "node:assert/strict";
import { test } from "node:test";

import { broker, page, pollNow, post, testOptions } from "./browser-harness.js";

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
