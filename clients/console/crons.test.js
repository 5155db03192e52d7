// End-to-end test of the console's page of cron schedules.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

import { binary } from "../real-broker.js";
import { broker, page, post, testOptions } from "./browser-harness.js";

/** @param {string} label the label of the action's button */
async function confirmAction(label) {
  await page.getByRole("button", { name: `${label} nightly` }).click();
  await page.getByRole("dialog").getByRole("button", { name: label, exact: true }).click();
}

test("a cron schedule shows its next ticks, and can be paused, resumed and deleted", testOptions, async () => {
  await page.goto(`${broker.address}/#/queues`);
  await page.getByRole("link", { name: "Cron schedules" }).click();
  await page.getByText("No cron schedules").waitFor();
  await post("/topics", { name: "reports" });
  const value = "<img src=x>";
  await post("/crons", { name: "nightly", topic: "reports", schedule: "@yearly", value });
  const row = page.getByRole("row", { name: /^nightly/ });
  await row.getByText(value).waitFor();
  assert.equal(await row.locator("img").count(), 0);
  assert.equal(await row.getByText(/20\d\d/).count(), 5);

  await confirmAction("Pause");
  await row.getByText("paused").waitFor();
  await confirmAction("Resume");
  await row.getByText("active").waitFor();
  await confirmAction("Delete");
  await page.getByText("No cron schedules").waitFor();
});

test("a change of a declared schedule or webhook names its owner", testOptions, async () => {
  const input = JSON.stringify({
    owner: "shop",
    topics: [{ name: "orders", partitions: 1 }],
    crons: [{ name: "nightly", topic: "orders", schedule: "@yearly" }],
    subscriptions: [{ name: "crm", topics: ["orders"], url: "http://127.0.0.1:1/" }],
  });
  execFileSync(binary, ["cli", "--addr", broker.grpcAddress, "apply", "-f", "-"], { input, stdio: "pipe" });
  const closeWarning = async () => {
    const dialog = page.getByRole("dialog").filter({ hasText: /next apply .* shop/ });
    await dialog
      .getByRole("button", { name: /^(Close|I have saved it)$/ })
      .last()
      .click();
  };
  await page.goto(`${broker.address}/#/queues`);
  await page.getByRole("link", { name: "Cron schedules" }).click();
  await confirmAction("Delete");
  await closeWarning();
  await page.getByText("No cron schedules").waitFor();

  await page.goto(`${broker.address}/#/push/crm`);
  for (const [action, submit] of /** @type {const} */ ([
    ["Rotate secret…", "Rotate secret"],
    ["Edit settings…", "Save"],
    ["Delete…", "Delete subscription"],
  ])) {
    await page.getByRole("button", { name: action }).click();
    if (submit === "Save") await page.getByLabel("Endpoint URL").fill("http://127.0.0.1:1/new");
    await page.getByRole("dialog").getByRole("button", { name: submit, exact: true }).click();
    await closeWarning();
  }
});
