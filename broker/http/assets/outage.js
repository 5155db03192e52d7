// What is wrong with the cluster, one line for each cause: a broker that is down, and not each partition that misses it.

import { get } from "./api.js";
import { isUp } from "./cluster.js";
import { capital, sentence } from "./components.js";
import { clock, counted } from "./format.js";

/** @typedef {import("./api.js").Cluster} Cluster */
/** @typedef {import("./status.js").Need} Need */

/**
 * Since when brokers are down. The broker that is asked remembers its last changes of state.
 * @param {Cluster} cluster
 * @param {AbortSignal} signal
 * @returns {Promise<Map<number, number>>}
 */
export async function downSince({ brokers }, signal) {
  const down = brokers.filter((one) => !isUp(one));
  const own = brokers.find(({ http_address: address }) => address === location.host) ?? brokers.find(isUp);
  if (down.length === 0 || !own) return new Map();
  /** @type {import("./broker-health.js").Health | null} */
  const health = await get(["brokers", String(own.id), "health"], {}, signal).catch(() => null);
  const changes = (health?.components.peers?.history ?? []).toReversed();
  /** @type {Map<number, number>} */
  const since = new Map();
  for (const { id } of down) {
    const named = new RegExp(`\\b${id}\\b`);
    const names = (/** @type {{ message: string }} */ { message }) => named.test(message);
    const before = changes.findIndex((change) => !names(change));
    const first = changes[(before < 0 ? changes.length : before) - 1];
    if (first) since.set(id, Date.parse(first.time));
  }
  return since;
}

/**
 * The cluster in a sentence, what that means, and what else is wrong: a broker that is down is one cause, whatever misses it.
 * @param {Cluster} cluster
 * @param {Map<number, number>} since when brokers went down, as far as it is known
 * @param {number} late what else somebody has to look at
 * @returns {{ title: string, detail: string, others: Need[] }}
 */
export function outage(cluster, since, late) {
  const { verdict, reasons, brokers } = cluster;
  const down = brokers.filter((one) => !isUp(one)).map(({ id }) => id);
  const { stopped, behind } = affected(cluster);
  if (down.length > 0) {
    const who = down.length === 1 ? `Broker ${down[0]} is down` : `Brokers ${down.join(" and ")} are down`;
    const first = Math.min(...down.map((id) => since.get(id) ?? Number.POSITIVE_INFINITY));
    const title = `${who}${Number.isFinite(first) ? ` since ${clock(first)}` : ""}.`;
    const links = down.map((id) => ({
      goal: ["brokers", String(id)],
      text: `Start broker ${id} again, or replace it`,
      line: ["broker describe", String(id)],
    }));
    return { title, detail: meaning(cluster), others: links };
  }
  if (verdict === "healthy") {
    const what = counted(late, "thing needs", "things need");
    return { title: late === 0 ? "All is well." : `The brokers are well; ${what} attention.`, detail: "", others: [] };
  }
  const [worst = `the cluster is ${verdict}`, ...more] = reasons;
  const others = more
    .filter((reason) => !/^\d+ partitions? |^replicas of /.test(reason))
    .map((reason) => ({ text: capital(reason) }));
  /** @type {Need[]} */
  const topics = [
    stopped.length > 0 && { goal: ["topics"], text: `${amount(stopped)} cannot be written: ${topicsOf(stopped)}` },
    behind.length > 0 && { goal: ["topics"], text: `${amount(behind)} without all replicas: ${topicsOf(behind)}` },
  ].filter((need) => need !== false);
  return { title: sentence(worst), detail: meaning(cluster), others: [...topics, ...others] };
}

/** Partitions that take no writes, and others that miss a replica. @param {Cluster} cluster */
function affected({ leaderless, without_majority: alone = [], under_replicated: missing }) {
  const stopped = new Set([...leaderless, ...alone]);
  return { stopped: [...stopped], behind: missing.filter((name) => !stopped.has(name)) };
}

/** The broker names a thousand at most. @param {string[]} names */
function amount(names) {
  return names.length >= 1000 ? "1,000 partitions or more" : counted(names.length, "partition");
}

/** What works and what does not. @param {Cluster} cluster */
function meaning(cluster) {
  const { stopped, behind } = affected(cluster);
  const parts = [
    stopped.length > 0 && `${amount(stopped)} cannot be written until that is over: ${topicsOf(stopped)}.`,
    typeof cluster.stale_ms === "number" &&
      "Topics, groups and leaders cannot change: most of the brokers that decide are silent.",
    stopped.length === 0 && "Everything can be written and read.",
    behind.length > 0 && `${amount(behind)} without all replicas: if another broker fails, they may stop.`,
  ];
  return parts.filter(Boolean).join(" ");
}

/** Topics of partitions, the worst first. @param {string[]} partitions such as orders/3 */
function topicsOf(partitions) {
  /** @type {Map<string, number>} */
  const topics = new Map();
  for (const name of partitions) {
    const topic = name.slice(0, name.lastIndexOf("/"));
    topics.set(topic, (topics.get(topic) ?? 0) + 1);
  }
  const names = [...topics].sort(([, a], [, b]) => b - a).map(([name]) => name);
  return names.length <= 3 ? names.join(", ") : `${names.slice(0, 3).join(", ")} and ${names.length - 3} more topics`;
}
