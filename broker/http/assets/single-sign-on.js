// The browser's part of single sign-on. The provider redirects to the console's page, which passes the response on to
// any broker. The login ticket stays in this tab's session storage, which binds the response to this tab.

import { apiRequest, apiUrl } from "./api.js";

const PENDING_LOGIN_STORAGE_KEY = "altair-sso-login";
const RESPONSE_PARAMETERS = ["state", "iss", "code", "error", "error_description"];

/** Navigates to the identity provider. */
export async function startSingleSignOn() {
  const { authorization_url: url, ticket } = await apiRequest("POST", apiUrl(["session", "sso"]));
  sessionStorage.setItem(PENDING_LOGIN_STORAGE_KEY, JSON.stringify({ ticket, hash: location.hash }));
  location.assign(url);
}

/** If the page's URL contains a response from the provider, completes the login and restores the requested page. */
export async function finishSingleSignOn() {
  const query = new URLSearchParams(location.search);
  if (!query.has("state")) return;
  const { ticket = "", hash = "" } = JSON.parse(sessionStorage.getItem(PENDING_LOGIN_STORAGE_KEY) ?? "{}");
  sessionStorage.removeItem(PENDING_LOGIN_STORAGE_KEY);
  // Only the fragment is restored, so the destination is always a page of this console.
  history.replaceState(null, "", Object.assign(new URL(location.href), { search: "", hash }));
  const response = Object.fromEntries(RESPONSE_PARAMETERS.map((name) => [name, query.get(name)]));
  await apiRequest("POST", apiUrl(["session", "sso-callback"]), { body: { ticket, ...response } });
}
