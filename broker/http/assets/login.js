// The login dialog and the user's session, for clusters that require authentication.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { errorBox, formField, openDialog } from "./components.js";
import { h, setChildren } from "./dom.js";
import { setConnectionInfo } from "./shell-commands.js";
import { finishSingleSignOn, startSingleSignOn } from "./single-sign-on.js";

/** @typedef {{ secured: boolean, user: string | null, display_name?: string, roles: string[], admin: boolean, sso_console_url?: string }} Session */

const SESSION_URL = apiUrl(["session"]);

/** @type {string | undefined} */
let ssoConsoleUrl;
const ssoAlert = h("div", { role: "alert" });

/** @param {unknown} error */
function showSsoError(error) {
  setChildren(ssoAlert, errorBox(error));
}

/** @param {URL} consoleUrl the only address to which the provider redirects, so the login must also start there */
function ssoSection(consoleUrl) {
  const onclick = () => startSingleSignOn().catch(showSsoError);
  const control =
    consoleUrl.origin === location.origin
      ? h("button", { type: "button", class: "primary", onclick }, "Use single sign-on")
      : h("a", { href: consoleUrl.href + location.hash }, `Use single sign-on at ${consoleUrl.host}`);
  return h("div", null, ssoAlert, h("p", null, control), h("p", { class: "muted" }, "Or use an Altair account:"));
}

/** Offers single sign-on and prompts for a username and password. Reloads the page after a successful login. */
export function openLoginDialog() {
  if (document.querySelector("dialog[aria-label='Log in']")) return;
  openDialog({
    title: "Log in",
    content: [
      ssoConsoleUrl && ssoSection(new URL(ssoConsoleUrl)),
      formField("Username", h("input", { name: "user", autocomplete: "username", required: true })),
      formField(
        "Password",
        h("input", { name: "password", type: "password", autocomplete: "current-password", required: true }),
      ),
    ],
    submitLabel: "Log in",
    onSubmit: async ({ user, password }) => {
      await apiRequest("POST", SESSION_URL, { body: { user, password } });
      location.reload();
    },
  });
}

/**
 * Loads the current session, and shows a login or logout button if the cluster requires authentication. Returns false
 * if the user must log in first. The caller must not open a page in that case, because all its requests would be
 * rejected.
 * @param {HTMLElement} container
 */
export async function initSession(container) {
  await finishSingleSignOn().catch(showSsoError);
  /** @type {Session | null} */
  const session = await apiGet(["session"]).catch(() => null);
  setConnectionInfo({ usesTls: location.protocol === "https:", requiresAuth: session?.secured ?? false });
  if (!session?.secured) return true;
  ssoConsoleUrl = session.sso_console_url;
  if (session.user) setChildren(ssoAlert);
  const logOut = async () => {
    const { logout_url: logoutUrl } = await apiRequest("DELETE", SESSION_URL);
    if (logoutUrl) location.assign(logoutUrl);
    else location.reload();
  };
  setChildren(
    container,
    session.user
      ? h(
          "button",
          { type: "button", class: "top-bar-button log-out", onclick: logOut, title: `Log out ${session.user}` },
          h("span", { class: "user-name" }, session.display_name ?? session.user),
          " · Log out",
        )
      : h("button", { type: "button", class: "top-bar-button", onclick: openLoginDialog }, "Log in"),
  );
  return session.user !== null;
}
