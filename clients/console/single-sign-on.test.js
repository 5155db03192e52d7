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

const [providerPort, ingressPort, publicPort, localPort, ...peerPorts] = await freePorts(6);
const issuer = `http://127.0.0.1:${providerPort}`;
const consoleUrl = `https://localhost:${ingressPort}/`;
const publicUrl = `http://127.0.0.1:${publicPort}/`;
const localUrl = `http://127.0.0.1:${localPort}/`;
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
    { client_id: "local", client_secret: CLIENT_SECRET, ...redirects(localUrl) },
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

test("a string is one role, and a login without its roles is rejected", testOptions, async (t) => {
  const page = await openConsole(t, "about:blank");
  const finish = async (/** @type {string} */ user) =>
    (await page.request.post(`${consoleUrl}api/v1/session/sso-callback`, { data: await authorize(page, user) })).json();
  assert.deepEqual((await finish("single")).roles, ["wiki platform"]);
  assert.match((await finish("omitted")).detail, /left the claim "groups" out of the token/);
});

test("a display name grants nothing, and an ACL can name a group path", testOptions, async (t) => {
  const page = await openConsole(t, `${consoleUrl}#/brokers`);
  await logIn(page, "8608eb7f");
  await page.getByRole("button", { name: "admin · Log out" }).waitFor();
  await page.getByText('User "8608eb7f" (admin) may not describe cluster').waitFor();
  const { user, roles, admin } = await (await page.request.get(`${consoleUrl}api/v1/session`)).json();
  assert.deepEqual({ user, roles, admin }, { user: "8608eb7f", roles: ["/ops/eu", "role:admin"], admin: false });
  const data = { principal: "role:/ops/eu", permission: "describe", resource: "cluster" };
  assert.ok((await page.request.post(`${brokers[0]?.address}/api/v1/acls`, { headers: ADMIN, data })).ok());
  assert.ok((await page.request.get(`${consoleUrl}api/v1/cluster`)).ok());
});

test("the login dialog shows any error of the callback", testOptions, async (t) => {
  const page = await openConsole(t, consoleUrl);
  // A broker returns this error only before its upgrade is finalized.
  await page.route(/sso-callback/, (route) =>
    route.fulfill({ status: 401, json: { code: "ALT-1103", detail: "was revoked" } }),
  );
  await logIn(page, "ann");
  await page.getByRole("alert").getByText("was revoked").waitFor();
  await page.getByRole("button", { name: "Use single sign-on" }).waitFor();
});

test("many logouts revoke earlier sessions, but not a later login", testOptions, async (t) => {
  const broker = await startSecuredBroker({
    "http.addr": new URL(localUrl).host,
    "security.sso.client_id": "local",
    "security.sso.client_secret": `${CLIENT_SECRET}\n`,
    "security.sso.console_url": localUrl,
    "security.sso.allow_local_users": "true",
  });
  const signOn = async () => {
    const page = await openConsole(t, localUrl);
    const [callback] = await Promise.all([page.waitForResponse(/sso-callback/), logIn(page, "admin")]);
    assert.equal(callback.status(), 200, await callback.text());
    const cookies = await page.context().cookies(localUrl);
    await page.close();
    return cookies.map(({ name, value }) => `${name}=${value}`).join("; ");
  };
  const url = `${localUrl}api/v1/session`;
  const logOut = async (/** @type {string} */ cookie) =>
    assert.ok((await fetch(url, { method: "DELETE", headers: { cookie, connection: "close" } })).ok);
  const earlier = await signOn();
  await logOut(earlier);
  const body = JSON.stringify({ user: "admin", password: PASSWORD });
  for (let count = 0; count < 101; count++) {
    const login = await fetch(url, { method: "POST", headers: { "content-type": "application/json" }, body });
    await logOut(login.headers.get("set-cookie") ?? "");
  }
  assert.equal((await fetchSession(broker, { cookie: await signOn() })).user, "admin");
  assert.equal((await fetchSession(broker, { cookie: earlier })).user, null);
});
