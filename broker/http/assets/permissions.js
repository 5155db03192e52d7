// Offers only what the user may do: what a rule does not allow is left out, and the broker refuses it in any case.

import { get } from "./api.js";
import { h } from "./dom.js";

/** How long an answer counts. A rule that changes shows itself after that. */
const KNOWN_MS = 30_000;

/** @typedef {"read" | "write" | "create" | "delete" | "alter" | "describe"} Right */
/** @typedef {"cluster" | "topic" | "group" | "subscription"} Resource */

/** @type {Map<string, { at: number, rights: string[] }>} */
const known = new Map();
/** Questions on their way: a page asks once for all of its buttons. @type {Map<string, Promise<string[]>>} */
const asked = new Map();

/** @param {Resource} resource @param {string} name @returns {Promise<string[]>} */
function ask(resource, name) {
  const key = `${resource} ${name}`;
  const answer =
    asked.get(key) ??
    get(["session", "rights"], { resource, name })
      .then(({ rights }) => {
        known.set(key, { at: Date.now(), rights });
        return rights;
      })
      .finally(() => asked.delete(key));
  asked.set(key, answer);
  return answer;
}

/**
 * Makes buttons for what may be done to a thing, which are seen by those who may do it.
 * @param {Resource} resource
 * @param {string} name what the thing is called; empty = some thing of the kind
 */
export function offers(resource, name) {
  return (
    /** @type {Right} */ right,
    /** @type {import("./dom.js").Child} */ text,
    /** @type {() => unknown} */ onclick,
    /** @type {Record<string, string>} */ more = {},
  ) => {
    const before = known.get(`${resource} ${name}`);
    const button = h("button", { type: "button", onclick, ...more }, text);
    button.hidden = !before?.rights.includes(right);
    if (!before || Date.now() - before.at > KNOWN_MS) {
      ask(resource, name).then(
        (rights) => (button.hidden = !rights.includes(right)),
        // The broker refuses what may not be done, and says why.
        () => (button.hidden = false),
      );
    }
    return button;
  };
}
