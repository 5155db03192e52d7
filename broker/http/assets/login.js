// The login dialog and the user's session, for clusters that require authentication.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import { formField, openDialog } from "./components.js";
import { h, setChildren } from "./dom.js";
import { setConnectionInfo } from "./shell-commands.js";

/** @typedef {{ secured: boolean, user: string | null, roles: string[], admin: boolean }} Session */

const SESSION_URL = apiUrl(["session"]);

/** Prompts for a username and password, and reloads the page after a successful login. */
export function openLoginDialog() {
  if (document.querySelector("dialog[aria-label='Log in']")) return;
  openDialog({
    title: "Log in",
    content: [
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
  /** @type {Session | null} */
  const session = await apiGet(["session"]).catch(() => null);
  setConnectionInfo({ usesTls: location.protocol === "https:", requiresAuth: session?.secured ?? false });
  if (!session?.secured) return true;
  const logOut = async () => {
    await apiRequest("DELETE", SESSION_URL);
    location.reload();
  };
  setChildren(
    container,
    session.user
      ? h(
          "button",
          { type: "button", class: "top-bar-button", onclick: logOut, title: "Log out" },
          `${session.user} · Log out`,
        )
      : h("button", { type: "button", class: "top-bar-button", onclick: openLoginDialog }, "Log in"),
  );
  return session.user !== null;
}
