// Opens every page of the console as a user who may only read one topic.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { ignorePageErrors, page, startSecondBroker, testOptions } from "./browser-harness.js";

const USER = "8608eb7f-09a1-4c7e-9d55-0b6f3a1c2e44";
const PASSWORD = "only-for-tests";
const DENIED = "Permission required";
const PARTIAL = "only what your permissions cover";

/** The pages that need no further permission, with the texts that they must show. */
const OPEN_PAGES = {
  "": ["Your topics", "orders"],
  topics: ["orders", "Ready", PARTIAL],
  "topics/orders": ["Ready", "two coffees", "1 partition", PARTIAL],
  "topics/orders/0/0": ["two coffees", "message trace"],
  messages: ["Records"],
  "messages?topic=orders": ["two coffees"],
  "messages?topic=orders&from=earliest": ["two coffees"],
  "deleted-topics": ["No topics to restore"],
  groups: ["No consumer groups", PARTIAL],
  queues: ["No queues", PARTIAL],
  push: ["No webhook subscriptions", PARTIAL],
  "dead-letters": ["No dead letters"],
  scheduled: ["No delayed records"],
  crons: ["No cron schedules"],
  schemas: ["orders-value"],
  "schemas/orders-value": ["string"],
  api: ["/topics"],
};
const DENIED_PAGES = [
  "topics/salaries",
  "topics/salaries/0/0",
  "messages?topic=salaries",
  "mirrors",
  "groups/salaries",
  "queues/salaries",
  "push/salaries",
  "dead-letters/salaries",
  "schemas/salaries-value",
  "brokers",
  "brokers/1",
  "security",
];

/** Starts a secured broker, and logs in as a user who may read `orders` but not `salaries`. */
async function logInAsReader() {
  const address = await startSecondBroker(["security.enabled=true", `security.admin.password=${PASSWORD}`]);
  const headers = { authorization: `Basic ${btoa(`admin:${PASSWORD}`)}`, "content-type": "application/json" };
  while (!(await fetch(`${address}/api/v1/users`, { headers })).ok) await setTimeout(100);
  const post = async (/** @type {string} */ path, /** @type {object} */ body) => {
    const response = await fetch(address + path, { method: "POST", headers, body: JSON.stringify(body) });
    assert.ok(response.ok, await response.text());
  };
  for (const name of ["orders", "salaries"]) {
    await post("/api/v1/topics", { name, partitions: 1 });
    await post("/api/v1/messages", { topic: name, value: "two coffees" });
    await post(`/subjects/${name}-value/versions`, { schema: '"string"' });
  }
  await post("/api/v1/queues", { name: "salaries", topics: ["orders"] });
  await post("/api/v1/users", { name: USER, password: PASSWORD, roles: ["support"] });
  await post("/api/v1/acls", { principal: "role:support", permission: "read", resource: "topic", name: "orders" });
  await page.goto(address);
  await page.getByLabel("Username").fill(USER);
  await page.getByLabel("Password").fill(PASSWORD);
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Log out" }).waitFor();
  return { address, post };
}

/**
 * Opens a page, and waits until it has loaded without an error and shows the texts.
 * @param {string} url
 * @param {string[]} texts
 */
async function expectPage(url, texts) {
  // Without this, the previous page could satisfy the checks.
  if (url !== page.url()) await page.locator("main").evaluate((main) => main.replaceChildren());
  await page.goto(url);
  for (const text of texts) await page.locator("main").getByText(text).filter({ visible: true }).first().waitFor();
  await page.locator(".loading:visible").first().waitFor({ state: "detached" });
  assert.deepEqual(await page.locator(".error-box, .stale-notice").allInnerTexts(), [], url);
}

test("the tests in this file cover every route", testOptions, async () => {
  const source = await readFile(new URL("../../broker/http/assets/main.js", import.meta.url), "utf8");
  const routes = [...source.matchAll(/^ {2}"?([\w-]*)"?: (?:async )?\(\) =>/gm)].map(([, route]) => route);
  const covered = [...Object.keys(OPEN_PAGES), ...DENIED_PAGES].map((path) => path.split(/[/?]/)[0]);
  assert.deepEqual(new Set(covered), new Set(routes));
});

// The harness fails this test if the broker denies any request.
test("a reader of one topic can use its pages, and sees no other resource", testOptions, async () => {
  const { address, post } = await logInAsReader();
  for (const [path, texts] of Object.entries(OPEN_PAGES)) {
    await expectPage(`${address}/#/${path}`, texts);
    assert.doesNotMatch(await page.locator("main").innerText(), /salaries|Permission required/, path);
    assert.deepEqual(
      await page.getByRole("button", { name: /^(Create|Delete|Edit|Produce)/ }).allInnerTexts(),
      [],
      path,
    );
  }
  await page.getByRole("link", { name: "List topics by name" }).click();
  await page.getByRole("button", { name: "Send" }).click();
  await page.getByText('"orders"').first().waitFor();
  await Promise.all([page.waitForResponse(/from=latest/), page.goto(`${address}/#/messages?topic=orders&live=1`)]);
  await post("/api/v1/messages", { topic: "orders", value: "one tea" });
  await page.getByText("one tea").waitFor();
});

test("every other page names the missing permission", testOptions, async () => {
  const { address, post } = await logInAsReader();
  for (const path of DENIED_PAGES) await expectPage(`${address}/#/${path}`, [DENIED, "may not"]);
  await post("/api/v1/acls", { principal: USER, permission: "describe", resource: "cluster" });
  await page.getByRole("button", { name: "Check again" }).click();
  await page.getByText("Check a permission").waitFor();
  ignorePageErrors("403");
});

test("a long user name leaves room for the navigation", testOptions, async () => {
  await logInAsReader();
  for (const width of [1280, 1024, 375]) {
    await page.setViewportSize({ width, height: 800 });
    for (const selector of width > 375 ? ["#main-nav", ".top-bar"] : [".top-bar"]) {
      const overflow = await page.locator(selector).evaluate((bar) => bar.scrollWidth - bar.clientWidth);
      assert.equal(overflow, 0, `${selector} at ${width} pixels`);
    }
  }
});
