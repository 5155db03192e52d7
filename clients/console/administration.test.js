// End-to-end tests of the console's partial offset resets, schema diffs, security filters, encryption state and
// tiered topics.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { broker, ignorePageErrors, page, pollNow, post, startSecondBroker, testOptions } from "./browser-harness.js";

/**
 * Submits the open reset dialog, and returns the partitions whose committed offset is 0 afterward.
 * @param {string} group
 * @param {string} option the expected option of the equivalent command
 */
async function resetToEarliest(group, option) {
  await page.getByLabel("Reset to").selectOption("earliest");
  await page.getByText(`group seek ${group} --to earliest ${option}`).waitFor();
  await page.getByText("This replays").and(page.locator(".impact")).waitFor();
  await page.getByRole("button", { name: "Reset offsets", exact: true }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  /** @type {import("../../broker/http/assets/api.js").Group} */
  const { partitions = [] } = await (await fetch(`${broker.address}/api/v1/groups/${group}`)).json();
  const atStart = partitions.filter((entry) => entry.committed_offset === 0);
  // The broker does not sort the topics by name.
  return atStart.map((entry) => `${entry.topic}/${entry.partition}`).sort();
}

test("a queue reset that fails for one partition is reported as an error", testOptions, async () => {
  await post("/topics", { name: "pies", partitions: 2 });
  await post("/queues", { name: "ovens", topics: ["pies"] });
  // A single broker cannot lose the leader of just one partition.
  await page.route("**/queues/ovens/seek", async (route) => {
    const json = await (await route.fetch()).json();
    Object.assign(json.offsets[1], { from: null, to: null, error: { status: 503, detail: "no leader" } });
    await route.fulfill({ status: 207, json });
  });
  await page.goto(`${broker.address}/#/queues/ovens`);
  await page.getByRole("button", { name: "Reset offsets…" }).click();
  await page.getByLabel("Reset to").selectOption("earliest");
  await page.getByText("the reset would fail for pies/1: no leader").waitFor();
  await page.getByRole("button", { name: "Reset offsets", exact: true }).click();
  await page.getByRole("dialog").getByText("the reset failed for pies/1: no leader").waitFor();
  assert.equal(await page.getByText("The offsets of ovens were reset").count(), 0);
  await page.keyboard.press("Escape");
});

test("a reset of one partition or topic leaves the other offsets unchanged", testOptions, async () => {
  const offsets = ["cakes", "teas"].flatMap((topic) => [0, 1].map((partition) => ({ topic, partition, offset: 1 })));
  for (const name of ["cakes", "teas"]) await post("/topics", { name, partitions: 2 });
  for (const { topic, partition } of offsets) await post("/messages", { topic, partition, value: "1" });
  await post("/groups/both/offsets", { offsets });
  await post("/groups/single/offsets", { offsets: offsets.slice(0, 2) });

  await page.goto(`${broker.address}/#/groups/both`);
  await page.getByRole("button", { name: "Reset teas/0" }).click();
  assert.deepEqual(await resetToEarliest("both", "--partition teas/0"), ["teas/0"]);
  await page.getByRole("button", { name: "Reset teas/1" }).click();
  await page.getByLabel("Topic", { exact: true }).selectOption("cakes");
  assert.deepEqual(await resetToEarliest("both", "--topic cakes"), ["cakes/0", "cakes/1", "teas/0"]);

  await page.goto(`${broker.address}/#/groups/single`);
  await page.getByRole("heading", { name: "single" }).waitFor();
  await page.getByRole("button", { name: "Reset offsets…" }).click();
  await page.getByLabel("Partition", { exact: true }).selectOption("1");
  assert.deepEqual(await resetToEarliest("single", "--partition cakes/1"), ["cakes/1"]);
});

test("large one-line schemas can be compared, and a refresh does not change the view", testOptions, async () => {
  const fields = Array.from({ length: 300 }, (_, index) => ({ name: `f${index}`, type: "int", doc: "d".repeat(300) }));
  const register = (/** @type {string} */ doc) => {
    const schema = JSON.stringify({
      type: "record",
      name: "Order",
      doc,
      fields: [...fields, { name: "last", doc, type: "int" }],
    });
    return post("/subjects/orders/versions", { schema }, "");
  };
  const registerAndRefresh = async (/** @type {string} */ label) => {
    await register(label);
    await pollNow();
    await page.getByRole("link", { name: label }).waitFor();
  };
  await register("old");
  await page.goto(`${broker.address}/#/schemas/orders?version=1`);
  await page.getByRole("button", { name: "Show all" }).click();
  await registerAndRefresh("Version 2");
  assert.match(await page.locator("pre").innerText(), /"last"/);

  await page.getByLabel("Compare with").press("ArrowDown");
  const summary = page.getByText("From version 1 to version 2: 2 lines added, 2 removed.");
  await summary.waitFor();
  await registerAndRefresh("Version 3");
  assert.equal(await page.locator(":focus").inputValue(), "2");
  await page.reload();
  await summary.waitFor();
  const changes = await page.locator(".diff :not(.unchanged)").allTextContents();
  const changedDoc = ['- "doc": "old"', '+ "doc": "Version 2"'];
  assert.deepEqual(
    changes.map((line) => line.replace(/ +/, " ").replace(/,$| [\d,]+(?= unch)/, "")),
    [...changedDoc, "… unchanged lines", ...changedDoc],
  );
});

test("users and ACLs can be filtered while the page refreshes", testOptions, async () => {
  const addAcl = (/** @type {string} */ principal, /** @type {string} */ name) =>
    post("/acls", { principal, permission: "read", resource: "topic", name });
  await post("/users", { name: "ann", roles: ["ops"] });
  await post("/users", { name: "bob" });
  await Promise.all(Array.from({ length: 52 }, (_, index) => addAcl("ann", `shop.${index}`)));
  const rows = (/** @type {string} */ name) => page.getByRole("table", { name }).locator("tbody th").allTextContents();
  await page.goto(`${broker.address}/#/security`);
  await page.getByLabel("Filter users").fill("role:ops");
  assert.deepEqual(await rows("Users"), ["ann"]);
  assert.equal((await rows("ACLs")).length, 50);
  await page.getByRole("button", { name: "Show 2 more" }).click();
  assert.equal((await rows("ACLs")).length, 52);

  await page.getByLabel("Filter ACLs").fill("SHOP.51 ");
  await addAcl("bob", "shop.51");
  await pollNow();
  await page.getByText("2 matches in 53 ACLs").waitFor();
  await page.keyboard.type("bob");
  assert.deepEqual(await rows("ACLs"), ["bob: allow read on topic shop.51"]);
  await page.reload();
  await page.getByRole("button", { name: "Delete ACL" }).click();
  await page.getByRole("button", { name: "Delete", exact: true }).click();
  await page.getByText("0 matches in 52 ACLs").waitFor();
});

/**
 * Enables tiered storage in the settings dialog, and checks what the topic page then shows.
 * @param {string} address
 * @param {Record<string, string>} headers
 */
async function checkTieredTopic(address, headers) {
  const send = (/** @type {string} */ path, /** @type {object} */ data) =>
    page.request.post(`${address}/api/v1/${path}`, { headers, data, failOnStatusCode: true });
  const save = async (/** @type {Record<string, string>} */ settings) => {
    await page.getByRole("button", { name: "Edit settings…" }).click();
    for (const [key, value] of Object.entries(settings)) await page.locator(`input[name=${key}]`).fill(value);
    await page.getByRole("button", { name: "Save", exact: true }).click();
  };
  await send("topics", { name: "events", partitions: 1 });
  await send("messages", { topic: "events", value: "archived" });
  await page.goto(`${address}/#/topics/events`);
  await save({ remote_storage_enable: "true", local_retention_ms: "1s" });
  await page
    .getByRole("table", { name: "Partitions" })
    .getByRole("row", { name: / [1-9]\d* B 1 1$/ })
    .waitFor();
  await page.getByText(/ local, [1-9]\d* B remote/).waitFor();
  assert.doesNotMatch(await page.getByRole("table", { name: "Settings" }).innerText(), /NaN|-2/);
  await save({ remote_storage_enable: "false", remote_log_delete_on_disable: "true" });
  await page.getByText("Disabling tiered storage deletes about 1 of 1 record").waitFor();
  await page.keyboard.press("Escape");
  await page.keyboard.press("Escape");
}

test(
  "tiered topics, encryption and a lost root key are shown to users with permission",
  testOptions,
  async (context) => {
    await page.goto(`${broker.address}/#/brokers`);
    await page.getByText("Not encrypted").waitFor();

    const directory = await mkdtemp(join(tmpdir(), "altair-keys-"));
    context.after(() => rm(directory, { recursive: true }));
    const keyFile = join(directory, "keys");
    const replaceKey = () => writeFile(keyFile, randomBytes(32).toString("base64"), { mode: 0o600 });
    await replaceKey();
    const password = "only-for-tests";
    const address = await startSecondBroker([
      "storage.mode=disk",
      `remote_storage.url=file://${directory}`,
      `encryption.keys_file=${keyFile}`,
      "security.enabled=true",
      `security.admin.password=${password}`,
    ]);
    const credentials = (/** @type {string} */ user) => ({ authorization: `Basic ${btoa(`${user}:${password}`)}` });
    const headers = credentials("admin");
    // The broker creates the administrator shortly after it becomes ready.
    while (!(await fetch(`${address}/api/v1/users`, { headers })).ok) await page.waitForTimeout(500);
    await page.setExtraHTTPHeaders(headers);
    await checkTieredTopic(address, headers);
    await page.goto(`${address}/#/brokers`);
    await page.getByRole("row", { name: /Encrypted [0-9a-f]{8} / }).waitFor();
    await replaceKey();
    await pollNow();
    await page.getByText("Encrypted: do not restart").waitFor();

    await page.request.post(`${address}/api/v1/users`, {
      headers,
      data: { name: "ann", password },
      failOnStatusCode: true,
    });
    await page.setExtraHTTPHeaders(credentials("ann"));
    await page.reload();
    await page.getByText("You need the describe permission on the cluster").waitFor();
    await page.close();
    ignorePageErrors("403");
  },
);
