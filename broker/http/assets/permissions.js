// Hides the buttons and skips the requests that the user has no permission for. This is only a convenience: the broker
// enforces the ACLs.

import { apiGet, ignoreStatus } from "./api.js";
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
 * Returns false if the user is known to lack the describe permission. Only the first call waits for the broker.
 * @param {ResourceType} resource
 * @param {string} name the name of the resource, or an empty string for any resource of that type
 */
async function mayDescribe(resource, name) {
  const cached = cache.get(`${resource} ${name}`);
  const isFresh = cached && Date.now() - cached.fetchedAt <= CACHE_TTL_MS;
  const request = isFresh ? undefined : fetchPermissions(resource, name).catch(() => undefined);
  return (cached?.permissions ?? (await request))?.includes("describe") ?? true;
}

/**
 * Loads optional data that requires the describe permission on the cluster. Without that permission, no request is
 * sent, because the broker would audit each denial and report it as a client's problem.
 * @template T
 * @param {() => Promise<T>} load
 * @returns {Promise<T | undefined>}
 */
export async function withClusterAccess(load) {
  return (await mayDescribe("cluster", "cluster")) ? load().catch(ignoreStatus(403)) : undefined;
}

/**
 * Returns a note for a list, so that a user who may not see every resource does not take the list to be complete.
 * @param {ResourceType} resource
 */
export function partialListNote(resource) {
  const note = h("p", { class: "muted", hidden: true }, "This list shows only what your permissions cover.");
  mayDescribe(resource, "*").then((seesAll) => (note.hidden = seesAll));
  return note;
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
