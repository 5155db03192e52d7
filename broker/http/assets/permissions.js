// Hides buttons for actions that the user has no permission for. This is only a convenience: the broker enforces the
// ACLs.

import { apiGet } from "./api.js";
import { h } from "./dom.js";

/** How long permissions are cached. An ACL change affects the buttons after this time. */
const CACHE_TTL_MS = 30_000;

/** @typedef {"read" | "write" | "create" | "delete" | "alter" | "describe"} Permission */
/** @typedef {"cluster" | "topic" | "group" | "subscription" | "subject"} ResourceType */

/** @type {Map<string, { fetchedAt: number, permissions: string[] }>} */
const cache = new Map();
/**
 * Requests in flight, so that all buttons for the same resource share one request.
 * @type {Map<string, Promise<string[]>>}
 */
const pendingRequests = new Map();

/**
 * @param {ResourceType} resource
 * @param {string} name
 * @returns {Promise<string[]>}
 */
function fetchPermissions(resource, name) {
  const key = `${resource} ${name}`;
  const request =
    pendingRequests.get(key) ??
    apiGet(["session", "permissions"], { resource, name })
      .then(({ permissions }) => {
        cache.set(key, { fetchedAt: Date.now(), permissions });
        return permissions;
      })
      .finally(() => pendingRequests.delete(key));
  pendingRequests.set(key, request);
  return request;
}

/**
 * Returns a function that creates action buttons for a resource. Each button is visible only if the user has the given
 * permission on that resource.
 * @param {ResourceType} resource
 * @param {string} name the name of the resource, or an empty string for any resource of that type
 */
export function permissionButtons(resource, name) {
  return (
    /** @type {Permission} */ permission,
    /** @type {import("./dom.js").Child} */ label,
    /** @type {() => unknown} */ onclick,
    /** @type {Record<string, string>} */ attributes = {},
  ) => {
    const cached = cache.get(`${resource} ${name}`);
    const button = h("button", { type: "button", onclick, ...attributes }, label);
    button.hidden = !cached?.permissions.includes(permission);
    if (!cached || Date.now() - cached.fetchedAt > CACHE_TTL_MS) {
      fetchPermissions(resource, name).then(
        (permissions) => (button.hidden = !permissions.includes(permission)),
        // If the permissions are unknown, show the button. The broker rejects an unauthorized action and explains why.
        () => (button.hidden = false),
      );
    }
    return button;
  };
}
