// Tests single sign-on in Chromium against a real provider. A confidential client serves two brokers behind an ingress
// that terminates TLS and is on another site than the provider. A public client serves a single broker.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
import { after, before, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import { freePorts, startBroker } from "../real-broker.js";
import { browser, testOptions } from "./browser-harness.js";
import { DENIAL_TEXT, startIdentityProvider } from "./identity-provider.js";

/** @typedef {import("playwright-core").Page} Page */

const CLIENT_SECRET = "se:cr+et %41&/";
const PASSWORD = "only-for-tests";
const ADMIN = { authorization: `Basic ${btoa(`admin:${PASSWORD}`)}` };

const [providerPort, ingressPort, publicPort, ...peerPorts] = await freePorts(5);
const issuer = `http://127.0.0.1:${providerPort}`;
const consoleUrl = `https://localhost:${ingressPort}/`;
const publicUrl = `http://127.0.0.1:${publicPort}/`;
/** @type {import("../real-broker.js").RealBroker[]} */
const brokers = [];
/** @type {(http.Server | https.Server)[]} */
const servers = [];

before(async () => {
  if (testOptions.skip) return;
  const redirects = (/** @type {string} */ url) => ({ redirect_uris: [url], post_logout_redirect_uris: [url] });
  const provider = await startIdentityProvider(issuer, [
    { client_id: "confidential", client_secret: CLIENT_SECRET, ...redirects(consoleUrl) },
    { client_id: "public", token_endpoint_auth_method: "none", ...redirects(publicUrl) },
  ]);
  servers.push(provider);
  const peers = peerPorts.map((port) => `127.0.0.1:${port}`);
  const starting = peers.map((peer, index) =>
    startSecuredBroker({
      "node.id": String(index + 1),
      "peer.addr": peer,
      "cluster.seeds": peers.join(),
      "cluster.bootstrap_expect": "2",
      "security.sso.client_id": "confidential",
      "security.sso.client_secret": CLIENT_SECRET,
      "security.sso.console_url": consoleUrl,
    }),
  );
  await Promise.all(starting);
  servers.push(await startIngress());
}, testOptions);

after(async () => {
  for (const server of servers) server.close().closeAllConnections();
  await Promise.all(brokers.map((broker) => broker.stop()));
}, testOptions);

/** @param {Record<string, string>} settings */
async function startSecuredBroker(settings) {
  const entries = Object.entries({
    "security.enabled": "true",
    "security.admin.password": PASSWORD,
    "security.oidc.issuer": issuer,
    "security.oidc.roles_claim": "groups",
    "security.oidc.admin_role": "platform",
    ...settings,
  });
  const broker = await startBroker(entries.map((entry) => entry.join("=")));
  brokers.push(broker);
  await waitUntil(async () => (await fetchSession(broker, ADMIN)).admin);
  return broker;
}

/** Sends the callback to the second broker, and every other request to the first. */
async function startIngress() {
  const args = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -keyout -";
  const pem = execFileSync("openssl", args.split(" "), { stdio: "pipe" });
  const ingress = https.createServer({ key: pem, cert: pem }, (request, response) => {
    const { method, headers, url = "" } = request;
    const broker = brokers[url.endsWith("/sso-callback") ? 1 : 0];
    const forwarded = http.request(`${broker?.address}${url}`, { method, headers, agent: false }, (upstream) =>
      upstream.pipe(response.writeHead(upstream.statusCode ?? 502, { ...upstream.headers, connection: "keep-alive" })),
    );
    request.pipe(forwarded).on("error", () => response.destroy());
  });
  // On a slow machine, closing an idle connection could race with its next request.
  ingress.keepAliveTimeout = 0;
  await once(ingress.listen(ingressPort, "127.0.0.1"), "listening");
  return ingress;
}

/** @param {() => Promise<unknown>} condition */
async function waitUntil(condition) {
  while (!(await condition())) await setTimeout(100);
}

/**
 * @param {{ address: string } | undefined} broker
 * @param {Record<string, string>} headers
 */
async function fetchSession(broker, headers) {
  return (await fetch(`${broker?.address}/api/v1/session`, { headers })).json();
}

/**
 * Opens the console with no cookies.
 * @param {import("node:test").TestContext} t
 * @param {string} url
 */
async function openConsole(t, url) {
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  t.after(() => page.close());
  await page.goto(url);
  return page;
}

/**
 * @param {Page} page
 * @param {string} user
 */
async function logIn(page, user) {
  await page.getByRole("button", { name: "Use single sign-on" }).click();
  await page.getByLabel("Account").fill(user);
  await page.getByRole("button", { name: "Continue" }).click();
}

/**
 * Logs in at the provider without the console's page, and returns the body for the callback.
 * @param {Page} page
 * @param {string} user
 * @param {Record<string, string>} changes to the authentication request
 */
async function authorize(page, user, changes = {}) {
  await page.context().clearCookies();
  const { authorization_url, ticket } = await (await page.request.post(`${consoleUrl}api/v1/session/sso`)).json();
  const url = new URL(authorization_url);
  for (const [name, value] of Object.entries(changes)) url.searchParams.set(name, value);
  const form = await page.request.get(url.href);
  const callback = await page.request.get(`${form.url()}?user=${user}`);
  return { ticket, ...Object.fromEntries(new URL(callback.url()).searchParams) };
}

test("a login returns to the requested page, and a logout ends both sessions", testOptions, async (t) => {
  const page = await openConsole(t, `${brokers[0]?.address}/#/topics`);
  await page.getByRole("link", { name: "Use single sign-on at localhost" }).click();
  await logIn(page, "denied-user");
  await page.getByRole("alert").getByText(`access_denied: ${DENIAL_TEXT}`).waitFor();
  await logIn(page, "ann");
  await page.getByRole("heading", { name: "Topics", exact: true }).waitFor();
  assert.equal(page.url(), `${consoleUrl}#/topics`);

  const cookies = await page.context().cookies(`${consoleUrl}api/v1/session`);
  assert.equal(cookies.filter((cookie) => cookie.secure && cookie.httpOnly && cookie.sameSite === "Strict").length, 2);
  const cookie = cookies.map(({ name, value }) => `${name}=${value}`).join("; ");
  assert.equal((await fetchSession(brokers[1], { cookie })).admin, true);

  await page.getByRole("button", { name: "ann · Log out" }).click();
  await page.waitForURL(/id_token_hint=/);
  await page.getByRole("button", { name: "Confirm logout" }).click();
  await page.getByRole("button", { name: "Use single sign-on" }).click();
  await page.getByLabel("Account").waitFor();
  assert.deepEqual(await page.context().cookies(`${consoleUrl}api/v1/session`), []);
  await waitUntil(async () => (await fetchSession(brokers[1], { cookie })).user === null);
});

test("only the response to this login is accepted, once, and logins are audited", testOptions, async (t) => {
  const page = await openConsole(t, "about:blank");
  const finish = async (/** @type {object} */ data) =>
    (await page.request.post(`${consoleUrl}api/v1/session/sso-callback`, { data })).json();
  const [valid, other] = [await authorize(page, "bob"), await authorize(page, "bob")];
  /** @type {[object, RegExp][]} */
  const rejected = [
    [{ ...valid, ticket: other.ticket }, /not started in this browser/],
    [{ ...valid, iss: `${issuer}/other` }, /`iss`/],
    [{ ...valid, iss: null }, /`iss`/],
    [{ ...valid, code: Reflect.get(other, "code") }, /invalid_grant/],
    [await authorize(page, "bob", { nonce: "other" }), /`nonce`/],
    [await authorize(page, "max"), /300 roles do not fit/],
    [await authorize(page, "admin"), /belongs to a local user/],
  ];
  // Concurrently, because the broker delays each rejection.
  await Promise.all(rejected.map(async ([body, error]) => assert.match((await finish(body)).detail, error)));
  const { user, roles, admin } = await finish(valid);
  assert.deepEqual({ user, roles, admin }, { user: "bob", roles: ["readers"], admin: false });
  assert.match((await finish(valid)).detail, /invalid_grant/);

  await waitUntil(async () => {
    const response = await fetch(`${brokers[0]?.address}/api/v1/topics/__audit/messages?from=earliest`, {
      headers: ADMIN,
    });
    const log = (await response.text()).replaceAll("\\", "");
    for (const secret of [CLIENT_SECRET, valid.ticket, "altair_session"]) assert.ok(!log.includes(secret));
    return /"user":"bob"[^}]*"operation":"login"/.test(log) && log.includes("ALT-1102");
  });
});

test("a public client logs in as a local user, and its session expires", testOptions, async (t) => {
  const broker = await startSecuredBroker({
    "http.addr": new URL(publicUrl).host,
    "security.sso.client_id": "public",
    "security.sso.console_url": publicUrl,
    "security.sso.session_ttl_ms": "3s",
    "security.sso.allow_local_users": "true",
  });
  const page = await openConsole(t, publicUrl);
  const [callback] = await Promise.all([page.waitForResponse(/sso-callback/), logIn(page, "admin")]);
  assert.equal((await callback.json()).user, "admin");
  const cookie = (await page.context().cookies(publicUrl)).map(({ name, value }) => `${name}=${value}`).join("; ");
  assert.match(cookie, /altair_session=/);
  await waitUntil(async () => (await fetchSession(broker, { cookie })).user === null);
});
