// The cluster as this page knows it: what works of it, and where its other brokers have their consoles.

import { get } from "./api.js";
import { reachedBy } from "./shell-commands.js";

/** @typedef {import("./api.js").Cluster} Cluster */
/** @typedef {import("./api.js").Topic} Topic */

/** Several parts of a page ask at about the same time. */
const SHARED_MS = 900;
const CONSOLES = "altair.consoles";

/** @type {{ at: number, answer: Promise<Cluster> } | undefined} */
let shared;

/** @returns {Promise<Cluster>} */
export function cluster() {
  if (!shared || performance.now() - shared.at > SHARED_MS) {
    const answer = get(["cluster"]).then((/** @type {Cluster} */ found) => {
      remember(found);
      reachedBy({ address: (found.brokers.find(isUp) ?? found.brokers[0])?.grpc_address ?? "" });
      return found;
    });
    shared = { at: performance.now(), answer };
    // Whoever tries again means it.
    answer.catch(() => (shared = undefined));
  }
  return shared.answer;
}

/** Keeps the addresses of the others: they are wanted when nobody answers any more. @param {Cluster} cluster */
function remember({ brokers }) {
  const up = brokers.filter(isUp).map(({ id, http_address: address }) => [`broker ${id}`, address]);
  sessionStorage.setItem(CONSOLES, JSON.stringify(up));
}

/** This page at the other brokers that were up: name and address of each. @returns {[string, string][]} */
export function otherConsoles() {
  /** @type {[string, string][]} */
  const known = JSON.parse(sessionStorage.getItem(CONSOLES) ?? "[]");
  return known
    .filter(([, address]) => address && address !== location.host)
    .map(([name, address]) => [name, `${location.protocol}//${address}/${location.hash}`]);
}

/** @param {{ state: string }} broker */
export function isUp({ state }) {
  return state === "alive" || state === "draining";
}

/**
 * How many partitions of a topic nobody can write, and how many others miss a replica. What a cluster without a majority says of leaders is
 * old, so it counts who is up.
 * @param {Topic} topic
 * @param {Cluster} cluster
 */
export function standing({ partitions }, { brokers }) {
  const up = new Set(brokers.filter(isUp).map(({ id }) => id));
  const alive = (/** @type {number[]} */ replicas) => replicas.filter((id) => up.has(id)).length;
  const isStopped = (/** @type {import("./api.js").Partition} */ { leader, replicas }) =>
    leader === null || !up.has(leader) || 2 * alive(replicas) <= replicas.length;
  const stopped = partitions.filter(isStopped);
  const missing = partitions.filter(
    (one) => !isStopped(one) && (one.isr.length < one.replicas.length || alive(one.replicas) < one.replicas.length),
  );
  return { stopped: stopped.length, missing: missing.length };
}
