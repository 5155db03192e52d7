// End-to-end test of the console's mirror page, with a second broker as the source.

import assert from "node:assert/strict";
import { test } from "node:test";

import { startBroker } from "../real-broker.js";
import { broker, page, post, testOptions } from "./browser-harness.js";

/** @param {string} label the label of the button on the page and in its dialog */
async function confirmAction(label) {
  await page.getByRole("button", { name: `${label}…` }).click();
  await page.getByRole("dialog").getByRole("button", { name: label, exact: true }).click();
}

test("a mirror can be paused, resumed and failed over after its source is lost", testOptions, async (context) => {
  const source = await startBroker();
  context.after(source.stop);
  const headers = { "content-type": "application/json" };
  await fetch(`${source.address}/api/v1/topics`, { method: "POST", headers, body: '{"name":"orders"}' });
  await fetch(`${source.address}/api/v1/messages`, {
    method: "POST",
    headers,
    body: '{"topic":"orders","value":"tea"}',
  });

  await page.goto(`${broker.address}/#/topics`);
  await page.getByRole("link", { name: "Mirrors" }).click();
  await page.getByText("No mirrors").waitFor();
  await post("/mirrors", { name: "eu", from: [source.grpcAddress], topics: ["orders"], users: true });
  await page.getByRole("row", { name: /^orders .*Mirroring/ }).waitFor();

  await page.getByRole("link", { name: "orders" }).click();
  await page.getByRole("button", { name: /tea/ }).waitFor();
  const produceButton = page.getByRole("button", { name: "Produce record" });
  await produceButton.waitFor({ state: "hidden" });
  await page.getByRole("link", { name: "Live tail" }).click();
  await page.getByRole("heading", { name: "Records in orders" }).waitFor();
  await produceButton.waitFor({ state: "hidden" });
  await page.goBack();
  await page.getByRole("link", { name: "Mirrored by eu" }).click();

  const mirror = page.getByRole("region", { name: "Mirror eu" });
  await mirror.getByText(/^Users, ACLs and quotasCopied$/).waitFor();
  await confirmAction("Pause");
  await mirror.getByText("Paused", { exact: true }).waitFor();
  await confirmAction("Resume");
  await mirror.getByText("Active", { exact: true }).waitFor();

  await source.stop();
  await page.getByRole("row", { name: /^orders .*Unreachable.*Unknown/ }).waitFor();
  await page.setViewportSize({ width: 360, height: 800 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  await page.getByRole("button", { name: "Fail over…" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByText("The lag is unknown.").waitFor();
  await dialog.getByText("Topic orders is unreachable").waitFor();
  await dialog.getByRole("button", { name: "Fail over", exact: true }).click();
  await page.getByRole("row", { name: /^orders .*Promoted/ }).waitFor();
  await post("/messages", { topic: "orders", value: "coffee" });
});
