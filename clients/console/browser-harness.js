// Starts a real broker and Chromium for a test file, and opens a new page for each test. The environment variables ALTAIR
// and CHROMIUM are the paths of the broker binary and the browser. If CONSOLE_FROM_SOURCE is set, the browser loads the
// console's files from the source tree, so that a change to them needs no build.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { after, afterEach, before, beforeEach } from "node:test";
import { fileURLToPath } from "node:url";

import { chromium } from "playwright-core";

import { startBroker } from "../real-broker.js";
import { skip } from "../skip.js";

const chromiumPath =
  process.env.CHROMIUM ??
  ["/usr/bin/chromium", "/usr/bin/chromium-browser", "/usr/bin/google-chrome"].find((path) => existsSync(path));
/** Generous, because a build may be running on the same machine. */
const ACTION_TIMEOUT_MS = 30_000;
export const testOptions = {
  timeout: 4 * ACTION_TIMEOUT_MS,
  skip: !chromiumPath && skip("Chromium not found: run apt-get install chromium, or set CHROMIUM to its path"),
};

/** @type {import("../real-broker.js").RealBroker} */
export let broker;
/** @type {import("playwright-core").Browser} */
export let browser;
/** @type {import("playwright-core").Page} */
export let page;
/**
 * Uncaught exceptions, console errors (including CSP violations) and requests to other origins. Any entry fails the
 * test.
 * @type {string[]}
 */
let pageErrors = [];
/** @type {import("../real-broker.js").RealBroker | undefined} */
let secondBroker;

before(async () => {
  if (!chromiumPath) return;
  broker = await startBroker();
  // CI runs as root, and Chromium's sandbox does not work for root.
  const args = process.getuid?.() === 0 ? ["--no-sandbox"] : [];
  browser = await chromium.launch({ executablePath: chromiumPath, args });
}, testOptions);

after(async () => {
  await browser?.close();
  await broker?.stop();
}, testOptions);

beforeEach(async () => {
  pageErrors = [];
  page = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  page.setDefaultTimeout(ACTION_TIMEOUT_MS);
  page.on("pageerror", (error) => pageErrors.push(String(error.stack)));
  page.on("console", (message) => message.type() === "error" && pageErrors.push(message.text()));
  page.on(
    "request",
    (request) =>
      [broker.address, secondBroker?.address].includes(new URL(request.url()).origin) || pageErrors.push(request.url()),
  );
  if (process.env.CONSOLE_FROM_SOURCE) await page.route(/:\d+\/(console\/.*)?$/, serveFromSource);
});

/** @param {import("playwright-core").Route} route */
function serveFromSource(route) {
  const name = route.request().url().split("/").at(-1) || "index.html";
  return route.fulfill({ path: fileURLToPath(new URL(`../../broker/http/assets/${name}`, import.meta.url)) });
}

afterEach(async () => {
  await page.close();
  await secondBroker?.stop();
  secondBroker = undefined;
  assert.deepEqual(pageErrors, []);
});

/**
 * @param {string} path
 * @param {object} body
 * @param {string} prefix an empty string for the routes of the schema registry
 */
export async function post(path, body, prefix = "/api/v1") {
  const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  const response = await fetch(`${broker.address}${prefix}${path}`, request);
  const text = await response.text();
  assert.ok(response.ok, `${path}: ${response.status} ${text}`);
  return JSON.parse(text);
}

/**
 * Starts a broker that the page may open during the current test, and returns its address.
 * @param {string[]} settings
 */
export async function startSecondBroker(settings) {
  secondBroker = await startBroker(settings);
  return secondBroker.address;
}

/** Makes the page poll immediately, as it does when its browser tab becomes visible. */
export function pollNow() {
  return page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
}

/**
 * Discards the errors that contain `text`, such as the status of a request that the test expects to fail.
 * @param {string} text
 */
export function ignorePageErrors(text) {
  pageErrors = pageErrors.filter((error) => !error.includes(text));
}
