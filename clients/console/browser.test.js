// End-to-end tests of the console in Chromium against a real broker.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { test } from "node:test";

import { broker, browser, ignorePageErrors, page, pollNow, post, testOptions } from "./browser-harness.js";

test("a user creates a topic, produces a record and reads it with the mouse", testOptions, async () => {
  await page.goto(broker.address);
  await page.getByRole("heading", { name: "Cluster healthy." }).waitFor();
  await page.getByRole("button", { name: "Create topic" }).click();
  await page.getByLabel("Name", { exact: true }).fill("clicks");
  await page.getByLabel("Partitions", { exact: true }).fill("3");
  await page.getByText("altair-cli topic create clicks --partitions 3").waitFor();
  await page.getByRole("button", { name: "Create", exact: true }).click();

  await page.getByRole("heading", { name: "clicks" }).waitFor();
  await page.getByRole("button", { name: "Produce record" }).click();
  await page.getByLabel("Key", { exact: true }).fill("customer-7");
  await page.getByLabel("Value", { exact: true }).fill('{"cakes":12345678901234567890}');
  await page.getByRole("button", { name: "Produce", exact: true }).click();
  await page.getByText(/Produced to partition \d at offset 0/).waitFor();
  await page.getByRole("button", { name: "Close" }).click();

  await page.getByRole("button", { name: /customer-7/ }).click();
  // The number is shown verbatim. As a JavaScript number it would have lost digits.
  await page.getByText('"cakes": 12345678901234567890').waitFor();
  await page.getByRole("button", { name: "Hex" }).click();
  await page.getByText("7b 22 63 61 6b 65 73 22").waitFor();
});

test("a user finds a topic, produces a record and tails the topic with the keyboard", testOptions, async () => {
  await post("/topics", { name: "keys.of.many", partitions: 1 });
  await page.goto(broker.address);
  await page.getByRole("heading", { name: "Cluster healthy." }).waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("of.many");
  await page.getByRole("option", { name: "keys.of.many" }).waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "keys.of.many" }).waitFor();
  await page.keyboard.press("w");
  await page.getByRole("dialog", { name: "Produce record" }).waitFor();
  await page.keyboard.type("two coffees");
  await page.keyboard.press("Control+Enter");
  await page.getByText("Produced to partition 0 at offset 0.").waitFor();
  await page.keyboard.press("Escape");

  await page.getByRole("link", { name: "Live tail" }).focus();
  await page.keyboard.press("Enter");
  await page.getByText("Waiting for new records").waitFor();
  await page.getByText("Live", { exact: true }).first().waitFor();
  await post("/messages", { topic: "keys.of.many", value: "one cake" });
  await page.getByRole("button", { name: /one cake/ }).focus();
  await page.keyboard.press("Enter");
  await page.getByText("altair-cli consume keys.of.many --partition 0 --from 1 -n 1").waitFor();
});

test("a topic can be relabeled, unprotected, deleted and restored", testOptions, async () => {
  await post("/topics", { name: "cakes", partitions: 1, labels: { team: "shop", old: "x" }, protected: true });
  await page.goto(`${broker.address}/#/topics/cakes`);
  await page.getByText("This topic is protected").waitFor();
  assert.equal(await page.getByRole("button", { name: "Delete topic…" }).count(), 0);
  await page.getByRole("button", { name: "Edit settings…" }).click();
  await page.getByLabel("Labels", { exact: true }).fill("team=bakery");
  await page.getByText("altair-cli topic update cakes --label old- --label team=bakery").waitFor();
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByRole("link", { name: "team=bakery" }).waitFor();

  await page.getByRole("button", { name: "Remove protection…" }).click();
  await page.getByText("altair-cli topic update cakes --unprotect").waitFor();
  await page.getByRole("button", { name: "Remove protection", exact: true }).click();
  await page.getByRole("button", { name: "Delete topic…" }).click();
  await page.getByLabel("Type the topic name to confirm").fill("cakes");
  await page.getByRole("button", { name: "Delete topic", exact: true }).click();
  await page.getByRole("link", { name: "Deleted topics" }).click();
  await page.getByRole("row", { name: /cakes/ }).getByRole("button", { name: "Restore…" }).click();
  await page.getByLabel("Restore as").fill("cakes.old");
  await page.getByText(/altair-cli topic undelete cakes --id \S+ --as cakes.old/).waitFor();
  await page.getByRole("button", { name: "Restore topic" }).click();
  await page.getByRole("heading", { name: "cakes.old" }).waitFor();
  await page.getByRole("link", { name: "team=bakery" }).waitFor();

  await page.getByRole("button", { name: "Delete topic…" }).click();
  await page.getByLabel("Type the topic name to confirm").fill("cakes.old");
  await page.getByRole("button", { name: "Delete topic", exact: true }).click();
  await page.getByRole("link", { name: "Deleted topics" }).click();
  const deleted = page.getByRole("row", { name: /cakes.old/ });
  await deleted.getByRole("button", { name: "Purge…" }).click();
  await page.getByLabel("Type the topic name to confirm").fill("cakes.old");
  await page.getByRole("button", { name: "Purge topic" }).click();
  await deleted.waitFor({ state: "detached" });
});

test(
  "topic settings show their keys, durations need a unit, and data loss needs confirmation",
  testOptions,
  async () => {
    await post("/topics", { name: "shrunk", partitions: 1 });
    await post("/messages/batch", { topic: "shrunk", messages: [{ value: "a" }, { value: "b" }] });
    const retention = async () =>
      (await (await fetch(`${broker.address}/api/v1/topics/shrunk`)).json()).config.retention_ms;
    const originalRetention = await retention();
    const save = async (/** @type {string} */ text) => {
      await page.getByLabel("Retention time retention_ms").fill(text);
      await page.getByRole("button", { name: "Save", exact: true }).click();
    };
    await page.goto(`${broker.address}/#/topics/shrunk`);
    await page.getByText(/altair-cli partition list shrunk --addr 127\.0\.0\.1:\d+/).waitFor();
    await page.getByRole("rowheader", { name: "Cleanup policy cleanup_policy" }).waitFor();
    await page.getByRole("button", { name: "Edit settings…" }).click();
    await save("30");
    await page.getByText(/needs a unit/).waitFor();
    await save("30s");
    const confirmation = page.getByRole("dialog", { name: "Delete records from shrunk?" });
    await confirmation.getByText(/2 of 2 records/).waitFor();
    await confirmation.getByRole("button", { name: "Cancel" }).click();
    assert.equal(await retention(), originalRetention);
    await save("30s");
    await confirmation.getByRole("button", { name: "Save and delete records" }).click();
    await page.getByRole("dialog", { name: "Settings of shrunk" }).waitFor({ state: "detached" });
    assert.equal(await retention(), "30000");
  },
);

test("compacted topics and routes get their own labels, and a filter with > shows an error", testOptions, async () => {
  await post("/topics", { name: "prices", partitions: 1, config: { cleanup_policy: "compact" } });
  await post("/topics", { name: "routed", partitions: 1 });
  await post("/subscriptions", { name: "route", topics: ["prices"], url: "topic:routed" });
  await post("/messages", { topic: "prices", key: "tea", value: { total: 300 } });
  await page.goto(`${broker.address}/#/topics?name=prices`);
  await page.getByRole("cell", { name: "Compacted", exact: true }).waitFor();
  await page.goto(`${broker.address}/#/push/route`);
  await page.getByRole("table", { name: "Recent writes" }).getByText("written", { exact: true }).waitFor();
  assert.equal(await page.locator("button", { hasText: /Rotate secret|Send test request/ }).count(), 0);
  await page.goto(`${broker.address}/#/messages?topic=prices&find=${encodeURIComponent("value.total > 290")}`);
  await page.getByText(/supported operators are =, != and ~/).waitFor();
  ignorePageErrors("400");
});

test("only identical causes are merged, and identifiers are not capitalized", testOptions, async () => {
  await page.goto(broker.address);
  const rendered = await page.evaluate(async () => {
    const [explain, components] = await Promise.all(
      ["explain", "components"].map((name) => import(`/console/${name}.js`)),
    );
    const common = { kind: "dead-endpoint", share: null, certainty: "proven", since_ms: 1, next: null, effects: [] };
    const causes = ["x", "y", "x"].map((host, index) => ({
      ...common,
      about: `subscription s${index}`,
      text: `http://${host} fails`,
    }));
    return {
      causes: explain.mergeCauses(causes).map((/** @type {object} */ cause) => explain.causeItem(cause).textContent),
      sentences: ["billing-1 is slow", "retention_ms is wrong", "broker 2 is down"].map(components.capitalize),
    };
  });
  assert.equal(rendered.causes.length, 2);
  assert.match(rendered.causes[0], /^http:\/\/x fails.*subscription s0, subscription s2$/);
  assert.match(rendered.causes[1], /^subscription s1: http:\/\/y fails/);
  assert.deepEqual(rendered.sentences, ["billing-1 is slow", "retention_ms is wrong", "Broker 2 is down"]);
});

test("producing a binary record again preserves its bytes", testOptions, async () => {
  await post("/topics", { name: "bytes", partitions: 1 });
  const headers = [
    { key: "sign", value_base64: "/wA=" },
    { key: "via", value: "a\r\nb" },
  ];
  await post("/messages", { topic: "bytes", key_base64: "/wA=", value: "two\r\ncoffees", headers });
  await page.goto(`${broker.address}/#/messages?topic=bytes`);
  await page.getByRole("button", { name: /coffees/ }).click();
  await page.getByRole("button", { name: "Produce again…" }).click();
  await page.getByRole("button", { name: "Produce", exact: true }).click();
  await page.getByText("Produced to partition 0 at offset 1.").waitFor();
  const { messages } = await (await fetch(`${broker.address}/api/v1/topics/bytes/messages`)).json();
  const [original, copy] = messages.map((/** @type {object} */ record) => ({
    ...record,
    offset: 0,
    timestamp: 0,
    timestamp_ms: 0,
  }));
  assert.deepEqual(copy, original);
});

test(
  "a search scans the whole topic, matches fields and whole numbers, and has a working URL and curl command",
  testOptions,
  async () => {
    await post("/topics", { name: "search", partitions: 2 });
    for (let first = 0; first < 20_000; first += 10_000) {
      const messages = Array.from({ length: 10_000 }, (_, index) => ({
        key: `k${index % 10}`,
        value: { order: first + index },
      }));
      await post("/messages/batch", { topic: "search", messages });
    }
    await page.goto(broker.address);
    await page.getByRole("heading", { level: 1 }).waitFor();
    await page.keyboard.press("Control+k");
    await page.keyboard.type("Order 4711 in search");
    await page.getByRole("option", { name: "Order 4711 in search" }).waitFor();
    await page.keyboard.press("Enter");
    const searchComplete = /Searched 20,000 of 20,000 records; 1 found/;
    await page.locator("p", { hasText: searchComplete }).waitFor();
    await page.getByRole("button", { name: /"order":4711/ }).click();
    const secondPage = await browser.newPage();
    await secondPage.goto(page.url());
    await secondPage.getByText('"order": 4711').waitFor();
    await secondPage.close();

    await page.getByLabel("Find", { exact: true }).fill("value.order = 12345 and key = k5");
    await page.keyboard.press("Enter");
    // The previous search has the same summary, so only the record shows that this one has started.
    await page.getByRole("button", { name: /"order":12345/ }).waitFor();
    await page.locator("p", { hasText: searchComplete }).waitFor();
    const command = await page.locator("code", { hasText: "curl" }).innerText();
    const outputLines = execFileSync("bash", ["-c", `${command} -sS`])
      .toString()
      .trim()
      .split("\n");
    assert.deepEqual(
      outputLines.map((line) => JSON.parse(line).value),
      ['{"order":12345}'],
    );
  },
);

test("a record has its own URL, and shows its full key and its delivery history", testOptions, async () => {
  await post("/topics", { name: "traced", partitions: 1 });
  const key = `a key that is much longer than the column of a list ${"x".repeat(200)} end`;
  await post("/messages", { topic: "traced", key, value: "tea" });
  await post("/groups/drinkers/offsets", { offsets: [{ topic: "traced", partition: 0, offset: 1 }] });
  await page.goto(`${broker.address}/#/messages?topic=traced`);
  await page.getByRole("button", { name: /tea/ }).click();
  await page.getByText(key).waitFor();
  await page.reload();
  await page.getByText(key).waitFor();
  await page.getByRole("link", { name: "traced/0@0" }).click();
  await page.getByRole("heading", { name: "traced/0 @ 0" }).waitFor();
  await page.getByRole("listitem").filter({ hasText: "drinkers" }).getByText("consumed and committed").waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("traced/0@7");
  await page.keyboard.press("Enter");
  await page.getByText("No record at traced/0@7").waitFor();
});

let hasLaggingGroup = false;

/** Two tests share the group, so that its metric history accumulates while the tests between them run. */
async function ensureLaggingGroup() {
  if (hasLaggingGroup) return;
  hasLaggingGroup = true;
  await post("/topics", { name: "lagging", partitions: 1 });
  await post("/messages/batch", {
    topic: "lagging",
    messages: Array.from({ length: 25 }, (_, index) => ({ value: String(index) })),
  });
  await post("/groups/billing/offsets", { offsets: [{ topic: "lagging", partition: 0, offset: 5 }] });
}

test("a group's lag is shown, and its offsets can be reset after a preview", testOptions, async () => {
  await ensureLaggingGroup();
  await page.goto(broker.address);
  await page.getByRole("link", { name: "Groups" }).click();
  await page
    .getByRole("row", { name: /billing/ })
    .getByRole("cell", { name: "20", exact: true })
    .waitFor();
  await page.getByRole("link", { name: "billing" }).click();
  await page.getByText(/Lag: 20 records/).waitFor();
  await page.getByRole("button", { name: "Reset offsets…" }).click();
  assert.equal(
    await page.getByRole("button", { name: "Reset offsets", exact: true }).getAttribute("aria-disabled"),
    "true",
  );
  await page.getByLabel("Reset to").selectOption("Earliest: replay all records");
  await page.getByText("This replays 5 records.").waitFor();
  await page.getByLabel("Reset to").selectOption("Latest: skip unprocessed records");
  await page.getByText("This skips 20 records.").waitFor();
  await page.getByText("altair-cli group seek billing --to latest").waitFor();
  await page.getByRole("button", { name: "Reset offsets", exact: true }).click();
  await page.getByText(/No lag\./).waitFor();
  await page.goto(`${broker.address}/#/topics/lagging`);
  await page
    .getByRole("row", { name: /billing/ })
    .getByText("No members")
    .waitFor();
});

test(
  "a down broker is the overview's headline, and a topic without a leader is shown as offline",
  testOptions,
  async () => {
    await post("/topics", { name: "stopped", partitions: 1 });
    // Modify the real response to simulate a broker that has lost its peers. The explain API returns 404, as it does on
    // older brokers.
    await page.route("**/api/v1/cluster", async (route) => {
      const cluster = await (await route.fetch()).json();
      const [realBroker] = cluster.brokers;
      const brokers = [
        { ...realBroker, id: 9 },
        { ...realBroker, state: "fenced" },
      ];
      const outage = {
        health: "unhealthy",
        reasons: ["broker 1 is down"],
        leaderless: ["stopped/0"],
        stale_ms: 65_000,
      };
      await route.fulfill({ json: { ...cluster, ...outage, brokers } });
    });
    await page.route("**/api/v1/explain**", (route) => route.fulfill({ status: 404, json: { code: "ALT-1001" } }));
    await page.goto(broker.address);
    await page.getByRole("heading", { name: /^Broker 1 is down/ }).waitFor();
    await page.getByText("1 partition cannot accept writes: stopped.").waitFor();
    await page.goto(`${broker.address}/#/topics?name=stopped`);
    await page
      .getByRole("row", { name: /stopped/ })
      .getByText("Offline")
      .waitFor();
    await page.getByText("Cluster metadata is 1 minute old.").waitFor();
    ignorePageErrors("404");
  },
);

test("a rejected record can be inspected and redriven", testOptions, async () => {
  for (const name of ["tasks", "tasks.dlq"]) await post("/topics", { name, partitions: 1 });
  await post("/messages", { topic: "tasks", key: "customer-7", value: { cakes: 1 } });
  await page.goto(`${broker.address}/#/queues`);
  await page.getByRole("button", { name: "Create queue" }).first().click();
  await page.getByLabel("Name", { exact: true }).fill("baking");
  await page.getByLabel("Topics", { exact: true }).fill("tasks");
  await page.getByText("Advanced settings").click();
  await page.getByLabel("Dead-letter topic").fill("tasks.dlq");
  await page.getByText("altair-cli queue create baking --topic tasks --mode queue --dlq tasks.dlq").waitFor();
  await page.getByRole("button", { name: "Create", exact: true }).click();
  await page.getByText(/Backlog: 1 record/).waitFor();

  const { messages } = await post("/queues/baking/receive", { wait: "10s" });
  await post("/queues/baking/settle", { rejected: [messages[0].lease], reason: "<b>no</b> flour" });
  await pollNow();
  await page.getByText(/No backlog/).waitFor();
  await page.keyboard.press("g");
  await page.keyboard.press("d");
  await page.getByRole("link", { name: "tasks.dlq" }).click();
  await page.getByText("<b>no</b> flour").waitFor();
  await page.getByRole("button", { name: "Inspect tasks.dlq/0@0" }).click();
  await page.getByRole("dialog").getByText('"cakes": 1').waitFor();
  await page.getByRole("button", { name: "Redrive…" }).click();
  await page.getByText("This redelivers 1 record to baking.").waitFor();
  await page.getByText("altair-cli dlq redrive tasks.dlq --queue baking --id tasks.dlq/0@0").waitFor();
  await page.getByRole("button", { name: "Redrive", exact: true }).click();
  await page.getByText("1 dead letter redriven.").waitFor();
  await page.goto(`${broker.address}/#/topics/tasks/0/0`);
  await page.getByText(/^dead-lettered/).waitFor();
  await page.getByRole("link", { name: "tasks/0@1" }).click();
  await page.getByText('"cakes": 1').waitFor();
});

test(
  "a webhook subscription can be created, tested and paused, and its secret is shown only once",
  testOptions,
  async () => {
    /** @type {string[]} */
    const signatures = [];
    const endpoint = createServer((request, response) => {
      signatures.push(String(request.headers["webhook-signature"]));
      response.writeHead(418, { "content-type": "text/plain" }).end("<b>a teapot</b>");
    }).listen(0, "127.0.0.1");
    await once(endpoint, "listening");
    const address = endpoint.address();
    const url = `http://127.0.0.1:${typeof address === "object" ? address?.port : address}/`;
    await post("/topics", { name: "pushed", partitions: 1 });
    await page.goto(`${broker.address}/#/push`);
    await page.getByRole("button", { name: "Create subscription" }).first().click();
    await page.getByLabel("Name", { exact: true }).fill("teapot");
    await page.getByLabel("Topics", { exact: true }).fill("pushed");
    await page.getByLabel("Endpoint URL", { exact: true }).fill(url);
    await page.getByText(`altair-cli sub create teapot --topic pushed --url ${url}`).waitFor();
    await page.getByRole("dialog").locator("summary").first().click();
    await page.getByLabel("Decode records").selectOption("Yes");
    await page.getByText(`--url ${url} --decode`).waitFor();
    await page.getByRole("button", { name: "Create", exact: true }).click();
    const secret = await page.getByText(/^whsec_/).innerText();
    await page.getByRole("button", { name: "I have saved it" }).click();
    await page.getByText("No requests have been sent yet.").waitFor();
    assert.ok(!(await page.content()).includes(secret));

    await page.getByRole("button", { name: "Edit settings…" }).click();
    await page.getByLabel("Decode records").selectOption("No");
    await page.getByText("altair-cli sub update teapot --no-decode").waitFor();
    await page.getByRole("button", { name: "Save" }).click();
    await page.getByRole("dialog").waitFor({ state: "detached" });
    const saved = await (await fetch(`${broker.address}/api/v1/subscriptions/teapot`)).json();
    assert.equal(saved.endpoint.decode, false);

    await page.getByRole("button", { name: "Send test request…" }).click();
    await page.getByRole("button", { name: "Send", exact: true }).click();
    await page.getByText(/418 after/).waitFor();
    await page.getByText("<b>a teapot</b>").first().waitFor();
    await page.getByRole("button", { name: "Close" }).click();
    assert.match(signatures[0] ?? "", /^v1,/);
    await page.getByRole("button", { name: "Pause…" }).click();
    await page.getByText("altair-cli sub pause teapot").waitFor();
    await page.getByRole("button", { name: "Pause", exact: true }).click();
    await page.getByText(/^Paused: /).waitFor();
    endpoint.close();
  },
);

test("Esc warns before it discards a dialog's input", testOptions, async () => {
  await post("/topics", { name: "draft", partitions: 1 });
  await page.goto(`${broker.address}/#/topics/draft`);
  await page.getByRole("button", { name: "Produce record" }).click();
  await page.getByLabel("Value", { exact: true }).fill("unsaved input");
  await page.keyboard.press("Escape");
  await page.getByText("Press Esc again to discard your input.").waitFor();
  assert.equal(await page.getByLabel("Value", { exact: true }).inputValue(), "unsaved input");
  await page.keyboard.press("Escape");
  await page.getByRole("dialog").waitFor({ state: "detached" });
});

test("going back restores the scroll position, and the palette ranks an exact name first", testOptions, async () => {
  for (let number = 0; number < 45; number += 1) await post("/topics", { name: `billing.${number}`, partitions: 1 });
  await post("/groups/billing/offsets", { offsets: [{ topic: "billing.0", partition: 0, offset: 0 }] });
  await page.goto(`${broker.address}/#/topics`);
  const lastLink = page.getByRole("link", { name: "billing.9", exact: true });
  await lastLink.scrollIntoViewIfNeeded();
  await page.waitForFunction(() => history.state?.top > 0);
  const scrollTop = await page.evaluate(() => window.scrollY);
  await lastLink.click();
  await page.getByRole("heading", { name: "billing.9" }).waitFor();
  await page.goBack();
  await page.waitForFunction((top) => Math.abs(window.scrollY - top) < 3, scrollTop);

  await page.keyboard.press("/");
  await page.keyboard.type("billing");
  await page.keyboard.press("Enter");
  await page.waitForURL(/#\/groups\/billing$/);
});

test("the Security page manages users, ACLs and quotas, and checks permissions", testOptions, async () => {
  await page.goto(`${broker.address}/#/security`);
  await page.getByText(/Authentication is disabled/).waitFor();
  await page.getByRole("button", { name: "Create user…" }).click();
  await page.getByLabel("Name", { exact: true }).fill("ann");
  await page.getByLabel("Password", { exact: true }).fill("only for tests");
  await page.getByRole("button", { name: "Create", exact: true }).click();
  await page.getByText("User ann created.").waitFor();
  const checkPermission = async () => {
    await page.getByLabel("User", { exact: true }).fill("ann");
    await page.getByLabel("Resource name", { exact: true }).fill("shop.cakes");
    await page.getByRole("button", { name: "Check", exact: true }).click();
  };
  await checkPermission();
  await page.getByText("no ACL grants this permission").waitFor();
  await page.getByRole("button", { name: "Add ACL…" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Principal", { exact: true }).fill("ann");
  await dialog.getByLabel("Resource name").fill("shop.*");
  await dialog.getByText("altair-cli acl add --principal ann --allow read --topic shop. --prefix").waitFor();
  await dialog.getByRole("button", { name: "Add", exact: true }).click();
  await page.getByText("Added the ACL “ann: allow read on topic shop.*”.").waitFor();
  await checkPermission();
  await page.getByText("Allowed by the ACL “ann: allow read on topic shop.*”.").waitFor();

  await page.getByRole("button", { name: "Set quota…" }).click();
  await dialog.getByLabel("Name", { exact: true }).fill("ann");
  await dialog.getByLabel("Produced per second").fill("10MiB");
  await dialog.getByText("altair-cli quota set --principal ann --produce 10MiB").waitFor();
  await dialog.getByRole("button", { name: "Save" }).click();
  await page
    .getByRole("row", { name: /user ann/ })
    .getByText("10 MiB produced per second")
    .waitFor();
  await page.getByRole("button", { name: "Delete ann" }).click();
  await page.getByRole("button", { name: "Delete", exact: true }).click();
  await page.getByText("User ann deleted.").waitFor();
});

test("a delayed record is listed and can be canceled", testOptions, async () => {
  await post("/topics", { name: "delayed", partitions: 1 });
  await post("/messages", { topic: "delayed", value: "time for tea", delay: "1h" });
  await page.goto(`${broker.address}/#/scheduled`);
  await page.getByText("time for tea").waitFor();
  await page.getByRole("button", { name: /^Cancel / }).click();
  await page.getByRole("button", { name: "Cancel record" }).click();
  await page.getByText("No delayed records").waitFor();
});

test("HTML in records, descriptions and labels is shown as text", testOptions, async () => {
  const markup = `<img src="//elsewhere.invalid/x" onerror="document.title='taken'"><script>document.title='taken'</script>`;
  const labels = { markup: markup.slice(0, 60) };
  await post("/topics", { name: "markup", partitions: 1, config: { description: markup }, labels });
  await post("/messages", {
    topic: "markup",
    key: markup,
    value: `${markup}\u001b[31m`,
    headers: { [markup]: markup },
  });
  await page.goto(`${broker.address}/#/messages?topic=markup`);
  await page.getByRole("button", { name: /img src/ }).click();
  await page.locator("pre").getByText(`${markup}⟨1B⟩[31m`).waitFor();
  await page.goto(`${broker.address}/#/topics?name=markup`);
  await page.getByText(markup).waitFor();
  await page.getByRole("link", { name: `markup=${labels.markup}` }).click();
  await page.getByText("Filtered by label").waitFor();
  await page.getByRole("link", { name: "markup", exact: true }).waitFor();
  assert.match(await page.title(), /Topics/);
});

test("large records are listed newest first, and are shown in full on request", testOptions, async () => {
  await post("/topics", { name: "large", partitions: 1 });
  const text = "x".repeat(600_000);
  for (let number = 0; number < 16; number += 1)
    await post("/messages", { topic: "large", key: `number ${number}`, value: { text, last: number } });
  await page.goto(`${broker.address}/#/messages?topic=large`);
  await page.getByRole("button", { name: /number 15/ }).click();
  await page.getByRole("button", { name: /^Show all/ }).click();
  await page.getByText('"last": 15').waitFor();
});

test("a hidden page sends no requests", testOptions, async () => {
  await page.clock.install();
  await page.goto(broker.address);
  await page.getByRole("heading", { level: 1 }).waitFor();
  let requestCount = 0;
  page.on("request", () => (requestCount += 1));
  const setHidden = (/** @type {boolean} */ isHidden) =>
    page.evaluate((hidden) => {
      Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, isHidden);
  await setHidden(true);
  await page.clock.runFor(600_000);
  assert.equal(requestCount, 0);
  const nextPoll = page.waitForRequest(/stats/);
  await setHidden(false);
  await nextPoll;
});

test(
  "a page shows a stale-data notice while the broker is unreachable, and recovers afterwards",
  testOptions,
  async () => {
    await page.goto(`${broker.address}/#/brokers`);
    await page.getByRole("link", { name: "broker 1" }).waitFor();
    await page.route("**/api/**", (route) => route.abort());
    await pollNow();
    await page.getByText(/Not updated since/).waitFor();
    await page.locator("main").getByRole("link", { name: "broker 1" }).waitFor();
    await page.unroute("**/api/**");
    await page.getByRole("button", { name: "Retry now" }).click();
    await page.getByText(/Not updated since/).waitFor({ state: "detached" });
    // The browser logs an error for each aborted request.
    ignorePageErrors("ERR_FAILED");
  },
);

test("the topic page is shown even if the records cannot be read", testOptions, async () => {
  await post("/topics", { name: "unreadable", partitions: 2 });
  await page.route("**/search?*", (route) =>
    route.fulfill({ status: 503, json: { detail: "broker 2 did not respond", hint: "try again in a moment" } }),
  );
  await page.goto(`${broker.address}/#/topics/unreadable`);
  await page.getByText("Broker 2 did not respond.").waitFor();
  await page.getByRole("heading", { name: "2 partitions" }).waitFor();
  ignorePageErrors("503");
});

test("the API page sends requests, and shows responses and event streams as text", testOptions, async () => {
  await page.goto(`${broker.address}/#/api`);
  await page.getByRole("link", { name: "List ACL rules" }).waitFor();
  assert.equal(await page.getByText("Deprecated").count(), 0);
  await page.getByRole("link", { name: "Create a topic" }).click();
  await page.getByLabel("name *").fill("explored");
  await page.getByLabel("partitions").fill("2");
  await page.getByText(`-d '{"name":"explored","partitions":2}'`).waitFor();
  await page.keyboard.press("Enter");
  const main = page.locator("main");
  await main.getByText("201 Created").waitFor();

  await page.getByRole("link", { name: "All operations" }).click();
  await page.getByRole("link", { name: "Produce a record", exact: true }).click();
  await page.getByLabel("topic *").fill("explored");
  await page.getByLabel("value", { exact: true }).fill("<img src=x>");
  await page.getByRole("button", { name: "Send" }).click();
  await main.getByText("200 OK").waitFor();

  await page.goto(`${broker.address}/#/api/get_topics_topic_messages`);
  await page.getByLabel("topic *").fill("explored");
  await page.getByLabel("Response type").selectOption("text/event-stream");
  await page.getByRole("button", { name: "Send" }).click();
  await main.getByText("caught up").waitFor();
  await post("/messages", { topic: "explored", value: "<b>live</b>" });
  await main.getByText("<b>live</b>").waitFor();
  await page.getByRole("button", { name: "Stop" }).click();
});

const auditedPaths = [
  "",
  "topics",
  "topics/phone",
  "topics/phone/0/0",
  "deleted-topics",
  "mirrors",
  "messages",
  "messages?topic=phone&open=0@0",
  "messages?topic=phone&find=nothing",
  "groups",
  "groups/phones",
  "queues",
  "queues/phone",
  "push",
  "dead-letters",
  "dead-letters/phone.dlq",
  "scheduled",
  "schemas",
  "schemas/phone-value",
  "schemas/phone-value?compare=1",
  "schemas?id=1",
  "brokers",
  "brokers/1",
  "security",
  "api",
  "api/post_messages",
  "nowhere",
];
// Each page gets four audits, which are slow on a busy machine.
const auditOptions = { ...testOptions, timeout: auditedPaths.length * 20_000 };

test("every page fits a phone screen and passes the accessibility checks", auditOptions, async () => {
  await post("/topics", { name: "a-name-that-is-much-too-long-for-any-phone.".repeat(5), partitions: 1 });
  await post("/topics", { name: "phone", partitions: 30, labels: { team: "shop" } });
  await post("/topics", { name: "phone.dlq", partitions: 1 });
  await post("/messages", { topic: "phone", key: "k".repeat(300), value: { cakes: 1 }, partition: 0 });
  await post("/queues", { name: "phone", topics: ["phone"], dead_letters: "phone.dlq", filter: "key = customer-7" });
  await post("/groups/phones/offsets", { offsets: [{ topic: "phone", partition: 0, offset: 0 }] });
  await post("/acls", { principal: "ann", permission: "read", resource: "topic", name: "phone" });
  const schema = JSON.stringify({ type: "enum", name: "Size", symbols: ["S".repeat(200)] });
  await post("/subjects/phone-value/versions", { schema }, "");
  await post("/subjects/phone-value/versions", { schema: schema.replace("]", ',"M"]') }, "");
  const axe = await readFile(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
  await page.goto(broker.address);
  await page.evaluate(axe);
  for (const path of auditedPaths) {
    await page.evaluate((route) => {
      document.querySelector("main .page")?.remove();
      location.hash = `#/${route}`;
    }, path);
    await page.locator("main h1").waitFor();
    await page.waitForFunction(() => document.querySelector("main .loading") === null);
    for (const width of [1280, 360])
      for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
        await page.setViewportSize({ width, height: 740 });
        await page.emulateMedia({ colorScheme });
        const problems = await page.evaluate(async (runAllRules) => {
          const { scrollWidth, clientWidth } = document.documentElement;
          // Only the contrast check depends on the color scheme.
          const rules = runAllRules ? {} : { runOnly: ["color-contrast"] };
          const { violations } = await Reflect.get(window, "axe").run(document, {
            resultTypes: ["violations"],
            ...rules,
          });
          const descriptions = violations.map((/** @type {any} */ { help, nodes }) => `${help}: ${nodes[0].html}`);
          return scrollWidth > clientWidth ? [...descriptions, `${scrollWidth} px wide`] : descriptions;
        }, colorScheme === "light");
        assert.deepEqual(problems, [], `/${path}, ${width} px wide, ${colorScheme}`);
      }
  }
});

test("the JavaScript package produces and consumes in a browser", testOptions, async () => {
  await post("/topics", { name: "package", partitions: 2 });
  await page.route(`${broker.address}/package/**`, async (route) => {
    const name = new URL(route.request().url()).pathname.replace("/package/", "");
    const body = await readFile(new URL(`../javascript/src/${name}`, import.meta.url));
    await route.fulfill({ body, contentType: "text/javascript" });
  });
  await page.goto(broker.address);
  const consumed = await page.evaluate(async () => {
    const moduleUrl = "/package/index.js";
    const { Altair } = await import(moduleUrl);
    const altair = new Altair(location.origin);
    await altair.produce({ topic: "package", key: "7", value: { cakes: 1 } });
    for await (const message of altair.subscribe({ topics: "package", group: "page" })) return message.json();
  });
  assert.deepEqual(consumed, { cakes: 1 });
});

test("every chart has a value for each of its series", testOptions, async () => {
  await ensureLaggingGroup();
  for (const [path, seriesCount] of Object.entries({ "groups/billing": 3, "topics/lagging": 2, "": 4 })) {
    await page.goto(`${broker.address}/#/${path}`);
    const values = page.locator(".chart .legend b").filter({ hasText: /\d/ });
    while ((await values.count()) !== seriesCount) {
      // An idle topic has no chart, and records from before the first sample of the broker are not counted.
      await post("/messages", { topic: "lagging", value: "1" });
      await pollNow();
      await page.waitForTimeout(500);
    }
  }
});
