// Whoever has only a browser creates a topic, writes, reads and sees a group lag: by clicks and by keys, in Chromium, against a real
// broker. ALTAIR names the server program, CHROMIUM the browser.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { after, afterEach, before, beforeEach, test } from "node:test";

import { chromium } from "playwright-core";

import { startBroker } from "../real-broker.js";

const browserProgram =
  process.env.CHROMIUM ??
  ["/usr/bin/chromium", "/usr/bin/chromium-browser", "/usr/bin/google-chrome"].find((path) => existsSync(path));
/** A machine that builds beside this is slow. */
const PATIENCE_MS = 30_000;
const options = {
  timeout: 4 * PATIENCE_MS,
  skip: !browserProgram && "no Chromium is installed: apt-get install chromium, or name it in CHROMIUM",
};

/** @type {import("../real-broker.js").RealBroker} */
let broker;
/** @type {import("playwright-core").Browser} */
let browser;
/** @type {import("playwright-core").Page} */
let page;
/** What no page may do: fail, break its own rules, or ask somebody else. @type {string[]} */
let complaints = [];

before(async () => {
  if (!browserProgram) return;
  broker = await startBroker();
  // Chromium's own sandbox does not work for root, as whom CI runs.
  const args = process.getuid?.() === 0 ? ["--no-sandbox"] : [];
  browser = await chromium.launch({ executablePath: browserProgram, args });
}, options);

after(async () => {
  await browser?.close();
  await broker?.stop();
}, options);

beforeEach(async () => {
  complaints = [];
  page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  page.setDefaultTimeout(PATIENCE_MS);
  page.on("pageerror", (error) => complaints.push(String(error.stack)));
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("request", (request) => new URL(request.url()).origin === broker.address || complaints.push(request.url()));
});

afterEach(async () => {
  await page.close();
  assert.deepEqual(complaints, []);
});

/** @param {string} path @param {object} body */
async function post(path, body) {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  const answer = await fetch(`${broker.address}/api/v1${path}`, request);
  const text = await answer.text();
  assert.ok(answer.ok, `${path}: ${answer.status} ${text}`);
  return JSON.parse(text);
}

/** Has the page ask the broker at once, as it does when somebody comes back to it. */
function askNow() {
  return page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
}

test("by clicks: a topic is created, written and read", options, async () => {
  await page.goto(broker.address);
  await page.getByRole("heading", { name: "All is well." }).waitFor();
  await page.getByRole("button", { name: "Create a topic" }).click();
  await page.getByLabel("Name", { exact: true }).fill("clicks");
  await page.getByLabel("Partitions", { exact: true }).fill("3");
  await page.getByText("altair-cli topic create clicks --partitions 3").waitFor();
  await page.getByRole("button", { name: "Create", exact: true }).click();

  await page.getByRole("heading", { name: "clicks" }).waitFor();
  await page.getByRole("button", { name: "Write a message" }).click();
  await page.getByLabel("Key", { exact: true }).fill("customer-7");
  await page.getByLabel("Value", { exact: true }).fill('{"cakes":12345678901234567890}');
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await page.getByText(/Written to partition \d at offset 0/).waitFor();
  await page.getByRole("button", { name: "Close" }).click();

  await page.getByRole("button", { name: /customer-7/ }).click();
  // As it was written: JavaScript's numbers would have lost digits.
  await page.getByText('"cakes": 12345678901234567890').waitFor();
  await page.getByRole("button", { name: "Hex" }).click();
  await page.getByText("7b 22 63 61 6b 65 73 22").waitFor();
});

test("by keys alone: a topic is found, written and followed live", options, async () => {
  await post("/topics", { name: "keys.of.many", partitions: 1 });
  await page.goto(broker.address);
  await page.getByRole("heading", { name: "All is well." }).waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("of.many");
  await page.getByRole("option", { name: "keys.of.many" }).waitFor();
  await page.keyboard.press("Enter");
  await page.getByRole("heading", { name: "keys.of.many" }).waitFor();
  await page.keyboard.press("w");
  await page.getByRole("dialog", { name: "Write a message" }).waitFor();
  await page.keyboard.type("two coffees");
  await page.keyboard.press("Control+Enter");
  await page.getByText("Written to partition 0 at offset 0.").waitFor();
  await page.keyboard.press("Escape");

  await page.getByRole("link", { name: "Follow live" }).focus();
  await page.keyboard.press("Enter");
  await page.getByText("Waiting for new messages").waitFor();
  await page.getByText("Live", { exact: true }).first().waitFor();
  await post("/messages", { topic: "keys.of.many", value: "one cake" });
  await page.getByRole("button", { name: /one cake/ }).focus();
  await page.keyboard.press("Enter");
  await page.getByText("altair-cli consume keys.of.many --partition 0 --from 1 -n 1").waitFor();
});

test("a topic is labelled, protected, deleted and brought back", options, async () => {
  await post("/topics", { name: "cakes", partitions: 1, labels: { team: "shop", old: "x" }, protected: true });
  await page.goto(`${broker.address}/#/topics/cakes`);
  await page.getByText("This topic is protected").waitFor();
  assert.equal(await page.getByRole("button", { name: "Delete the topic…" }).count(), 0);
  await page.getByRole("button", { name: "Change settings…" }).click();
  await page.getByLabel("Labels", { exact: true }).fill("team=bakery");
  await page.getByText("altair-cli topic update cakes --label old- --label team=bakery").waitFor();
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByRole("link", { name: "team=bakery" }).waitFor();

  await page.getByRole("button", { name: "Lift the protection…" }).click();
  await page.getByText("altair-cli topic update cakes --unprotect").waitFor();
  await page.getByRole("button", { name: "Lift it" }).click();
  await page.getByRole("button", { name: "Delete the topic…" }).click();
  await page.getByLabel("Type the name of the topic").fill("cakes");
  await page.getByRole("button", { name: "Delete the topic", exact: true }).click();
  await page.getByRole("link", { name: "Deleted topics" }).click();
  await page.getByRole("row", { name: /cakes/ }).getByRole("button", { name: "Bring back…" }).click();
  await page.getByLabel("Its name").fill("cakes.old");
  await page.getByText(/altair-cli topic undelete cakes --id \S+ --as cakes.old/).waitFor();
  await page.getByRole("button", { name: "Bring it back" }).click();
  await page.getByRole("heading", { name: "cakes.old" }).waitFor();
  await page.getByRole("link", { name: "team=bakery" }).waitFor();
});

test("settings that delete messages need a unit and a confirmation", options, async () => {
  await post("/topics", { name: "shrunk", partitions: 1 });
  await post("/messages/batch", { topic: "shrunk", messages: [{ value: "a" }, { value: "b" }] });
  const retention = async () =>
    (await (await fetch(`${broker.address}/api/v1/topics/shrunk`)).json()).config.retention_ms;
  const before = await retention();
  const save = async (/** @type {string} */ text) => {
    await page.getByLabel("Keep messages for").fill(text);
    await page.getByRole("button", { name: "Save", exact: true }).click();
  };
  await page.goto(`${broker.address}/#/topics/shrunk`);
  await page.getByText(/altair-cli partition list shrunk --addr 127\.0\.0\.1:\d+/).waitFor();
  await page.getByRole("button", { name: "Change settings…" }).click();
  await save("30");
  await page.getByText(/needs a unit/).waitFor();
  await save("30s");
  const question = page.getByRole("dialog", { name: "Delete messages of shrunk?" });
  await question.getByText(/2 of 2 records/).waitFor();
  await question.getByRole("button", { name: "Cancel" }).click();
  assert.equal(await retention(), before);
  await save("30s");
  await question.getByRole("button", { name: "Save and delete them" }).click();
  await page.getByRole("dialog", { name: "Settings of shrunk" }).waitFor({ state: "detached" });
  assert.equal(await retention(), "30000");
});

test("compacted topics and routes are described as such, and a comparison is an error", options, async () => {
  await post("/topics", { name: "prices", partitions: 1, config: { cleanup_policy: "compact" } });
  await post("/topics", { name: "routed", partitions: 1 });
  await post("/subscriptions", { name: "route", topics: ["prices"], url: "topic:routed" });
  await post("/messages", { topic: "prices", key: "tea", value: { total: 300 } });
  await page.goto(`${broker.address}/#/topics?name=prices`);
  await page.getByRole("cell", { name: "Compacted", exact: true }).waitFor();
  await page.goto(`${broker.address}/#/push/route`);
  await page.getByRole("table", { name: "Last writes" }).getByText("written", { exact: true }).waitFor();
  assert.equal(await page.locator("button", { hasText: /New secret|Send a test/ }).count(), 0);
  await page.goto(`${broker.address}/#/messages?topic=prices&find=${encodeURIComponent("value.total > 290")}`);
  await page.getByText(/supported operators are =, != and ~/).waitFor();
  complaints = complaints.filter((text) => !text.includes("400"));
});

test("causes are merged only if they say the same, and identifiers keep their case", options, async () => {
  await page.goto(broker.address);
  const shown = await page.evaluate(async () => {
    const [explain, parts] = await Promise.all(["explain", "components"].map((name) => import(`/console/${name}.js`)));
    const common = { code: "dead-endpoint", share: null, certainty: "proven", since_ms: 1, next: null, effects: [] };
    const causes = ["x", "y", "x"].map((host, at) => ({
      ...common,
      about: `subscription s${at}`,
      text: `http://${host} fails`,
    }));
    return {
      causes: explain.merged(causes).map((/** @type {object} */ cause) => explain.drawn(cause).textContent),
      sentences: ["billing-1 is slow", "retention_ms is wrong", "broker 2 is down"].map(parts.capital),
    };
  });
  assert.equal(shown.causes.length, 2);
  assert.match(shown.causes[0], /^http:\/\/x fails.*subscription s0, subscription s2$/);
  assert.match(shown.causes[1], /^subscription s1: http:\/\/y fails/);
  assert.deepEqual(shown.sentences, ["billing-1 is slow", "retention_ms is wrong", "Broker 2 is down"]);
});

test("a message that is no text is written again as it was", options, async () => {
  await post("/topics", { name: "bytes", partitions: 1 });
  const headers = [
    { key: "sign", value_base64: "/wA=" },
    { key: "via", value: "a\r\nb" },
  ];
  await post("/messages", { topic: "bytes", key_base64: "/wA=", value: "two\r\ncoffees", headers });
  await page.goto(`${broker.address}/#/messages?topic=bytes`);
  await page.getByRole("button", { name: /coffees/ }).click();
  await page.getByRole("button", { name: "Write again…" }).click();
  await page.getByRole("button", { name: "Write", exact: true }).click();
  await page.getByText("Written to partition 0 at offset 1.").waitFor();
  const { messages } = await (await fetch(`${broker.address}/api/v1/topics/bytes/messages`)).json();
  const [first, again] = messages.map((/** @type {object} */ one) => ({
    ...one,
    offset: 0,
    timestamp: 0,
    timestamp_ms: 0,
  }));
  assert.deepEqual(again, first);
});

test(
  "a search looks at the whole topic, finds fields and whole numbers, and can be shared and copied",
  options,
  async () => {
    await post("/topics", { name: "search", partitions: 2 });
    for (let first = 0; first < 20_000; first += 10_000) {
      const messages = Array.from({ length: 10_000 }, (_, at) => ({
        key: `k${at % 10}`,
        value: { order: first + at },
      }));
      await post("/messages/batch", { topic: "search", messages });
    }
    await page.goto(broker.address);
    await page.getByRole("heading", { level: 1 }).waitFor();
    await page.keyboard.press("Control+k");
    await page.keyboard.type("Order 4711 in search");
    await page.getByRole("option", { name: "Order 4711 in search" }).waitFor();
    await page.keyboard.press("Enter");
    const whole = /Searched 20,000 of 20,000; 1 found/;
    await page.locator("p", { hasText: whole }).waitFor();
    await page.getByRole("button", { name: /"order":4711/ }).click();
    const other = await browser.newPage();
    await other.goto(page.url());
    await other.getByText('"order": 4711').waitFor();
    await other.close();

    await page.getByLabel("Find", { exact: true }).fill("value.order = 12345 and key = k5");
    await page.keyboard.press("Enter");
    await page.locator("p", { hasText: whole }).waitFor();
    const line = await page.locator("code", { hasText: "curl" }).innerText();
    const copied = execFileSync("bash", ["-c", `${line} -sS`])
      .toString()
      .trim()
      .split("\n");
    assert.deepEqual(
      copied.map((one) => JSON.parse(one).value),
      ['{"order":12345}'],
    );
  },
);

test("a message has an address, all of its key, and its life", options, async () => {
  await post("/topics", { name: "life", partitions: 1 });
  const key = `a key that is much longer than the column of a list ${"x".repeat(200)} end`;
  await post("/messages", { topic: "life", key, value: "tea" });
  await post("/groups/drinkers/offsets", { offsets: [{ topic: "life", partition: 0, offset: 1 }] });
  await page.goto(`${broker.address}/#/messages?topic=life`);
  await page.getByRole("button", { name: /tea/ }).click();
  await page.getByText(key).waitFor();
  await page.reload();
  await page.getByText(key).waitFor();
  await page.getByRole("link", { name: "life/0@0" }).click();
  await page.getByRole("heading", { name: "life/0 @ 0" }).waitFor();
  await page.getByRole("listitem").filter({ hasText: "drinkers" }).getByText("read, and committed").waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("life/0@7");
  await page.keyboard.press("Enter");
  await page.getByText("There is no message at life/0@7").waitFor();
});

test("a group that lags is seen, and moved after a look at what that does", options, async () => {
  await post("/topics", { name: "late", partitions: 1 });
  await post("/messages/batch", {
    topic: "late",
    messages: Array.from({ length: 25 }, (_, at) => ({ value: String(at) })),
  });
  await post("/groups/billing/offsets", { offsets: [{ topic: "late", partition: 0, offset: 5 }] });
  await page.goto(broker.address);
  await page.getByRole("link", { name: "Groups" }).click();
  await page
    .getByRole("row", { name: /billing/ })
    .getByRole("cell", { name: "20", exact: true })
    .waitFor();
  await page.getByRole("link", { name: "billing" }).click();
  await page.getByText(/20 messages wait/).waitFor();
  await page.getByRole("button", { name: "Move to another place…" }).click();
  assert.equal(await page.getByRole("button", { name: "Move", exact: true }).getAttribute("aria-disabled"), "true");
  await page.getByLabel("Go on from").selectOption("the beginning: read everything again");
  await page.getByText("The group reads 5 messages again.").waitFor();
  await page.getByLabel("Go on from").selectOption("the end: skip what waits");
  await page.getByText("The group skips 20 messages.").waitFor();
  await page.getByText("altair-cli group seek billing --to latest").waitFor();
  await page.getByRole("button", { name: "Move", exact: true }).click();
  await page.getByText(/nothing waits to be read/).waitFor();
  await page.goto(`${broker.address}/#/topics/late`);
  await page
    .getByRole("row", { name: /billing/ })
    .getByText("No members")
    .waitFor();
});

test("a broker that is down is the headline, and a topic that takes no writes is not ready", options, async () => {
  await post("/topics", { name: "stopped", partitions: 1 });
  // What a broker says that has lost the others, made of what this one says; one from before explanations answers 404.
  await page.route("**/api/v1/cluster", async (route) => {
    const cluster = await (await route.fetch()).json();
    const [own] = cluster.brokers;
    const brokers = [
      { ...own, id: 9 },
      { ...own, state: "fenced" },
    ];
    const said = { verdict: "unhealthy", reasons: ["broker 1 is down"], leaderless: ["stopped/0"], stale_ms: 65_000 };
    await route.fulfill({ json: { ...cluster, ...said, brokers } });
  });
  await page.route("**/api/v1/explain**", (route) => route.fulfill({ status: 404, json: { code: "ALT-1001" } }));
  await page.goto(broker.address);
  await page.getByRole("heading", { name: /^Broker 1 is down/ }).waitFor();
  await page.getByText("1 partition cannot be written until that is over: stopped.").waitFor();
  await page.goto(`${broker.address}/#/topics?name=stopped`);
  await page
    .getByRole("row", { name: /stopped/ })
    .getByText("No writes")
    .waitFor();
  await page.getByText("What is known is 1 minute old.").waitFor();
  complaints = complaints.filter((text) => !text.includes("404"));
});

test("what a worker rejects is looked at, and sent again", options, async () => {
  for (const name of ["tasks", "tasks.dlq"]) await post("/topics", { name, partitions: 1 });
  await post("/messages", { topic: "tasks", key: "customer-7", value: { cakes: 1 } });
  await page.goto(`${broker.address}/#/queues`);
  await page.getByRole("button", { name: "Create a queue" }).first().click();
  await page.getByLabel("Name", { exact: true }).fill("baking");
  await page.getByLabel("Topics", { exact: true }).fill("tasks");
  await page.getByText("Failures and more").click();
  await page.getByLabel("Topic for dead letters").fill("tasks.dlq");
  await page.getByText("altair-cli group create baking --topic tasks --mode queue --dlq tasks.dlq").waitFor();
  await page.getByRole("button", { name: "Create", exact: true }).click();
  await page.getByText(/1 message is not done/).waitFor();

  const { messages } = await post("/queues/baking/receive", { wait: "10s" });
  await post("/queues/baking/settle", { rejected: [messages[0].lease], reason: "<b>no</b> flour" });
  await askNow();
  await page.getByText(/Everything is done/).waitFor();
  await page.keyboard.press("g");
  await page.keyboard.press("d");
  await page.getByRole("link", { name: "tasks.dlq" }).click();
  await page.getByText("<b>no</b> flour").waitFor();
  await page.getByRole("button", { name: "Look at tasks.dlq/0@0" }).click();
  await page.getByText('"cakes": 1').waitFor();
  await page.getByRole("button", { name: "Send again…" }).click();
  await page.getByText("This writes 1 message again to where it is from.").waitFor();
  await page.getByText("altair-cli dlq redrive tasks.dlq --id tasks.dlq/0@0").waitFor();
  await page.getByRole("button", { name: "Send again", exact: true }).click();
  await page.getByText("1 sent again to tasks.").waitFor();
  await page.goto(`${broker.address}/#/topics/tasks/0/0`);
  await page.getByText(/^given up/).waitFor();
  await page.getByRole("link", { name: "tasks/0@1" }).click();
  await page.getByText('"cakes": 1').waitFor();
});

test("an endpoint is subscribed, tried and looked at; its secret is shown once", options, async () => {
  /** @type {string[]} */
  const signatures = [];
  const endpoint = createServer((request, answer) => {
    signatures.push(String(request.headers["webhook-signature"]));
    answer.writeHead(418, { "content-type": "text/plain" }).end("<b>a teapot</b>");
  }).listen(0, "127.0.0.1");
  await once(endpoint, "listening");
  const at = endpoint.address();
  const url = `http://127.0.0.1:${typeof at === "object" ? at?.port : at}/`;
  await post("/topics", { name: "pushed", partitions: 1 });
  await page.goto(`${broker.address}/#/push`);
  await page.getByRole("button", { name: "Subscribe an endpoint" }).first().click();
  await page.getByLabel("Name", { exact: true }).fill("teapot");
  await page.getByLabel("Topics", { exact: true }).fill("pushed");
  await page.getByLabel("Endpoint", { exact: true }).fill(url);
  await page.getByText(`altair-cli sub create teapot --topic pushed --url ${url}`).waitFor();
  await page.getByRole("button", { name: "Subscribe", exact: true }).click();
  const secret = await page.getByText(/^whsec_/).innerText();
  await page.getByRole("button", { name: "I have kept it" }).click();
  await page.getByText("Nothing was sent yet.").waitFor();
  assert.ok(!(await page.content()).includes(secret));

  await page.getByRole("button", { name: "Send a test…" }).click();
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
});

test("what was typed is not lost by a key", options, async () => {
  await post("/topics", { name: "draft", partitions: 1 });
  await page.goto(`${broker.address}/#/topics/draft`);
  await page.getByRole("button", { name: "Write a message" }).click();
  await page.getByLabel("Value", { exact: true }).fill("a long letter");
  await page.keyboard.press("Escape");
  await page.getByText("Esc again throws away what you typed.").waitFor();
  assert.equal(await page.getByLabel("Value", { exact: true }).inputValue(), "a long letter");
  await page.keyboard.press("Escape");
  await page.getByRole("dialog").waitFor({ state: "detached" });
});

test("an exact name wins, and whoever comes back finds the place in a list", options, async () => {
  for (let number = 0; number < 45; number += 1) await post("/topics", { name: `billing.${number}`, partitions: 1 });
  await post("/groups/billing/offsets", { offsets: [{ topic: "billing.0", partition: 0, offset: 0 }] });
  await page.goto(`${broker.address}/#/topics`);
  const last = page.getByRole("link", { name: "billing.9", exact: true });
  await last.scrollIntoViewIfNeeded();
  await page.waitForFunction(() => history.state?.top > 0);
  const before = await page.evaluate(() => window.scrollY);
  await last.click();
  await page.getByRole("heading", { name: "billing.9" }).waitFor();
  await page.goBack();
  await page.waitForFunction((top) => Math.abs(window.scrollY - top) < 3, before);

  await page.keyboard.press("/");
  await page.keyboard.type("billing");
  await page.keyboard.press("Enter");
  await page.waitForURL(/#\/groups\/billing$/);
});

test("people: who may do what is asked, allowed and limited", options, async () => {
  await page.goto(`${broker.address}/#/people`);
  await page.getByText(/Logins are off/).waitFor();
  await page.getByRole("button", { name: "Make a user…" }).click();
  await page.getByLabel("Name", { exact: true }).fill("ann");
  await page.getByLabel("Password", { exact: true }).fill("only for tries");
  await page.getByRole("button", { name: "Make the user" }).click();
  await page.getByText("ann can log in.").waitFor();
  const ask = async () => {
    await page.getByLabel("May", { exact: true }).fill("ann");
    await page.getByLabel("called", { exact: true }).fill("shop.cakes");
    await page.getByRole("button", { name: "Ask" }).click();
  };
  await ask();
  await page.getByText("no rule allows it").waitFor();
  await page.getByRole("button", { name: "Add a rule…" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByLabel("Who").fill("ann");
  await dialog.getByLabel("called").fill("shop.*");
  await dialog.getByText("altair-cli acl add --principal ann --allow read --topic shop. --prefix").waitFor();
  await dialog.getByRole("button", { name: "Add the rule" }).click();
  await page.getByText("From now on ann may read topic shop.…").waitFor();
  await ask();
  await page.getByText("Yes: ann may read topic shop.…").waitFor();

  await page.getByRole("button", { name: "Set a quota…" }).click();
  await dialog.getByLabel("called").fill("ann");
  await dialog.getByLabel("Written a second").fill("10MiB");
  await dialog.getByText("altair-cli quota set --principal ann --produce 10MiB").waitFor();
  await dialog.getByRole("button", { name: "Set the quota" }).click();
  await page
    .getByRole("row", { name: /user ann/ })
    .getByText("10 MiB written a second")
    .waitFor();
  await page.getByRole("button", { name: "Delete ann" }).click();
  await page.getByRole("button", { name: "Remove", exact: true }).click();
  await page.getByText("ann is deleted.").waitFor();
});

test("a message for later is seen, and cancelled", options, async () => {
  await post("/topics", { name: "later", partitions: 1 });
  await post("/messages", { topic: "later", value: "time for tea", delay: "1h" });
  await page.goto(`${broker.address}/#/scheduled`);
  await page.getByText("time for tea").waitFor();
  await page.getByRole("button", { name: /^Cancel / }).click();
  await page.getByRole("button", { name: "Cancel it" }).click();
  await page.getByText("Nothing waits for its time").waitFor();
});

test("whatever a message holds is shown as text", options, async () => {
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
  await page.getByText("Only those with the label").waitFor();
  await page.getByRole("link", { name: "markup", exact: true }).waitFor();
  assert.match(await page.title(), /Topics/);
});

test("the newest of large messages come first, and are shown whole when asked", options, async () => {
  await post("/topics", { name: "large", partitions: 1 });
  const text = "x".repeat(600_000);
  for (let number = 0; number < 16; number += 1)
    await post("/messages", { topic: "large", key: `number ${number}`, value: { text, last: number } });
  await page.goto(`${broker.address}/#/messages?topic=large`);
  await page.getByRole("button", { name: /number 15/ }).click();
  await page.getByRole("button", { name: /^Show all/ }).click();
  await page.getByText('"last": 15').waitFor();
});

test("a page that nobody sees asks nothing", options, async () => {
  await page.clock.install();
  await page.goto(broker.address);
  await page.getByRole("heading", { level: 1 }).waitFor();
  let asked = 0;
  page.on("request", () => (asked += 1));
  const setHidden = (/** @type {boolean} */ isHidden) =>
    page.evaluate((now) => {
      Object.defineProperty(document, "hidden", { value: now, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, isHidden);
  await setHidden(true);
  await page.clock.runFor(600_000);
  assert.equal(asked, 0);
  const again = page.waitForRequest(/stats/);
  await setHidden(false);
  await again;
});

test("a page whose broker is gone says how old it is, and goes on when the broker is back", options, async () => {
  await page.goto(`${broker.address}/#/brokers`);
  await page.getByRole("link", { name: "broker 1" }).waitFor();
  await page.route("**/api/**", (route) => route.abort());
  await askNow();
  await page.getByText(/What you see is from/).waitFor();
  await page.locator("main").getByRole("link", { name: "broker 1" }).waitFor();
  await page.unroute("**/api/**");
  await page.getByRole("button", { name: "Try now" }).click();
  await page.getByText(/What you see is from/).waitFor({ state: "detached" });
  // The browser itself complains of each request that got no answer.
  complaints = complaints.filter((text) => !text.includes("ERR_FAILED"));
});

test("a topic is shown although its messages cannot be read", options, async () => {
  await post("/topics", { name: "unread", partitions: 2 });
  await page.route("**/search?*", (route) =>
    route.fulfill({ status: 503, json: { detail: "broker 2 did not answer", hint: "try again in a moment" } }),
  );
  await page.goto(`${broker.address}/#/topics/unread`);
  await page.getByText("Broker 2 did not answer.").waitFor();
  await page.getByRole("heading", { name: "2 partitions" }).waitFor();
  complaints = complaints.filter((text) => !text.includes("503"));
});

test("each call can be tried, and the answer is shown as text", options, async () => {
  await page.goto(`${broker.address}/#/api`);
  await page.getByRole("link", { name: "Create a topic" }).click();
  await page.getByLabel("name *").fill("tried");
  await page.getByLabel("partitions").fill("2");
  await page.getByText(`-d '{"name":"tried","partitions":2}'`).waitFor();
  await page.keyboard.press("Enter");
  const main = page.locator("main");
  await main.getByText("201 Created").waitFor();

  await page.getByRole("link", { name: "All calls" }).click();
  await page.getByRole("link", { name: "Write a message", exact: true }).click();
  await page.getByLabel("topic *").fill("tried");
  await page.getByLabel("value", { exact: true }).fill("<img src=x>");
  await page.getByRole("button", { name: "Send" }).click();
  await main.getByText("200 OK").waitFor();

  await page.goto(`${broker.address}/#/api/get_topics_topic_messages`);
  await page.getByLabel("topic *").fill("tried");
  await page.getByLabel("Answer").selectOption("text/event-stream");
  await page.getByRole("button", { name: "Send" }).click();
  await main.getByText("caught up").waitFor();
  await post("/messages", { topic: "tried", value: "<b>live</b>" });
  await main.getByText("<b>live</b>").waitFor();
  await page.getByRole("button", { name: "Stop" }).click();
});

test("every page fits a phone, and everybody can use it", options, async () => {
  await post("/topics", { name: "a-name-that-is-much-too-long-for-any-phone.".repeat(5), partitions: 1 });
  await post("/topics", { name: "phone", partitions: 30, labels: { team: "shop" } });
  await post("/topics", { name: "phone.dlq", partitions: 1 });
  await post("/messages", { topic: "phone", key: "k".repeat(300), value: { cakes: 1 }, partition: 0 });
  await post("/queues", { name: "phone", topics: ["phone"], dead_letters: "phone.dlq", filter: "key = customer-7" });
  await post("/groups/phones/offsets", { offsets: [{ topic: "phone", partition: 0, offset: 0 }] });
  await post("/rules", { principal: "ann", right: "read", resource: "topic", name: "phone" });
  const axe = await readFile(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
  await page.goto(broker.address);
  await page.evaluate(axe);
  for (const path of [
    "",
    "topics",
    "topics/phone",
    "topics/phone/0/0",
    "deleted-topics",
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
    "brokers",
    "brokers/1",
    "people",
    "api",
    "api/post_messages",
    "nowhere",
  ]) {
    await page.evaluate((to) => {
      document.querySelector("main .page")?.remove();
      location.hash = `#/${to}`;
    }, path);
    await page.locator("main h1").waitFor();
    await page.waitForFunction(() => document.querySelector("main .waiting") === null);
    for (const width of [1280, 360])
      for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
        await page.setViewportSize({ width, height: 740 });
        await page.emulateMedia({ colorScheme });
        const found = await page.evaluate(async (isWhole) => {
          const { scrollWidth, clientWidth } = document.documentElement;
          // The rest is the same in both colours.
          const rules = isWhole ? {} : { runOnly: ["color-contrast"] };
          const { violations } = await Reflect.get(window, "axe").run(document, {
            resultTypes: ["violations"],
            ...rules,
          });
          const told = violations.map((/** @type {any} */ { help, nodes }) => `${help}: ${nodes[0].html}`);
          return scrollWidth > clientWidth ? [...told, `${scrollWidth} px wide`] : told;
        }, colorScheme === "light");
        assert.deepEqual(found, [], `/${path}, ${width} px wide, ${colorScheme}`);
      }
  }
});

test("the JavaScript package writes and reads in a page", options, async () => {
  await post("/topics", { name: "package", partitions: 2 });
  await page.route(`${broker.address}/package/*`, async (route) => {
    const name = new URL(route.request().url()).pathname.replace("/package/", "");
    const body = await readFile(new URL(`../javascript/src/${name}`, import.meta.url));
    await route.fulfill({ body, contentType: "text/javascript" });
  });
  await page.goto(broker.address);
  const read = await page.evaluate(async () => {
    const place = "/package/index.js";
    const { Altair } = await import(place);
    const altair = new Altair(location.origin);
    await altair.produce({ topic: "package", key: "7", value: { cakes: 1 } });
    for await (const message of altair.subscribe({ topics: "package", group: "page" })) return message.json();
  });
  assert.deepEqual(read, { cakes: 1 });
});
