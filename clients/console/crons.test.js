// End-to-end test of the console's page of cron schedules.

import assert from "node:assert/strict";
import { test } from "node:test";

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
