// Who uses the console: a login where the broker asks for one.

import { address, call, get } from "./api.js";
import { dialog, field } from "./components.js";
import { h, show } from "./dom.js";
import { reachedBy } from "./shell-commands.js";

/** @typedef {{ secured: boolean, user: string | null, roles: string[], admin: boolean }} Session */

const SESSION = address(["session"]);

/** Asks for name and password; the page begins anew with them. */
export function logIn() {
  if (document.querySelector("dialog[aria-label='Log in']")) return;
  dialog({
    title: "Log in",
    content: [
      field("User", h("input", { name: "user", autocomplete: "username", required: true })),
      field(
        "Password",
        h("input", { name: "password", type: "password", autocomplete: "current-password", required: true }),
      ),
    ],
    action: "Log in",
    act: async ({ user, password }) => {
      await call("POST", SESSION, { body: { user, password } });
      location.reload();
    },
  });
}

/**
 * Finds out who asks, and shows it beside the way out. False if somebody has to log in first: until then no page is opened, which could
 * only say that it may not be seen.
 * @param {HTMLElement} host
 */
export async function enter(host) {
  /** @type {Session | null} */
  const session = await get(["session"]).catch(() => null);
  reachedBy({ isEncrypted: location.protocol === "https:", isSecured: session?.secured ?? false });
  if (!session?.secured) return true;
  const logOut = async () => {
    await call("DELETE", SESSION);
    location.reload();
  };
  show(
    host,
    session.user
      ? h("button", { type: "button", class: "find", onclick: logOut, title: "Log out" }, `${session.user} · Log out`)
      : h("button", { type: "button", class: "find", onclick: logIn }, "Log in"),
  );
  return session.user !== null;
}
