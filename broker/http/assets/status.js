// How things are, in a word: every list and every page says the same of the same thing.

import { standing } from "./cluster.js";
import { capital } from "./components.js";
import { counted, span } from "./format.js";

/** @typedef {"good" | "warn" | "bad" | "quiet"} Kind */
/** @typedef {[Kind, string]} State */

/** Who is further behind is late. */
const LATE_MS = 60_000;

/** @param {number | null | undefined} ms how long the oldest message waits */
function isLate(ms) {
  return (ms ?? 0) > LATE_MS;
}

/** @param {import("./api.js").Topic} topic @param {import("./api.js").Cluster} cluster @returns {State} */
export function ofTopic(topic, cluster) {
  const { stopped, missing } = standing(topic, cluster);
  const all = topic.partitions.length;
  if (stopped > 0) return ["bad", stopped === all ? "No writes" : `${stopped} of ${all} take no writes`];
  return missing > 0 ? ["warn", `${missing} ${missing === 1 ? "misses" : "miss"} a replica`] : ["good", "Ready"];
}

/** @param {import("./api.js").Group} group @returns {State} */
export function ofGroup({ paused, state, lag_ms: ms, lag_records: records, member_count: members }) {
  if (paused) return ["warn", "Paused"];
  if (isLate(ms)) return ["warn", members === 0 ? "Late, nobody reads" : "Late"];
  if (state === "stable") return records === null ? ["quiet", "Lag not known"] : ["good", "Reading"];
  return state === "empty" ? ["quiet", "No members"] : ["warn", capital(state)];
}

/** The topic that a route writes to; undefined for a webhook. @param {import("./api.js").Endpoint} endpoint */
export function routeTarget({ url }) {
  return /^topic:(.*)/.exec(url)?.[1];
}

/** A queue or a subscription. @param {import("./api.js").Queue} queue @returns {State} */
export function ofQueue({ paused, endpoint, lag_ms: ms, lag_records: records }) {
  if (paused) return ["warn", "Paused"];
  if (endpoint?.circuit === "open") return ["bad", routeTarget(endpoint) ? "Writes fail" : "The endpoint fails"];
  if (isLate(ms)) return ["warn", "Late"];
  if (records === null) return ["quiet", "Not known"];
  return ["good", endpoint ? "Sends" : "Hands out"];
}

/** @param {import("./api.js").Broker} broker @returns {State} */
export function ofBroker({ state }) {
  if (state === "alive") return ["good", "Up"];
  return state === "draining" ? ["warn", "Draining"] : ["bad", "Down"];
}

/** @typedef {{ goal?: string[], text: string, line?: string[] }} Need what it is, and the page and the words that show more */

/** Groups that are late, the last first. @param {import("./api.js").Group[]} groups */
export function lateGroups(groups) {
  return groups
    .filter((group) => !group.paused && isLate(group.lag_ms))
    .sort((a, b) => (b.lag_ms ?? 0) - (a.lag_ms ?? 0))
    .map(({ group_id: name, lag_ms: ms, lag_records: records }) => ({
      goal: ["groups", name],
      text: `Group ${name} is ${span(ms)} behind: ${counted(records ?? 0, "message waits", "messages wait")}`,
      line: ["group describe", name],
    }));
}

/** Queues that are late, and those whose endpoint fails, the last first. @param {import("./api.js").Queue[]} queues */
export function lateQueues(queues) {
  return queues
    .filter((queue) => !queue.paused && (isLate(queue.lag_ms) || queue.endpoint?.circuit === "open"))
    .sort((a, b) => (b.lag_ms ?? 0) - (a.lag_ms ?? 0))
    .map(({ name, lag_ms: ms, lag_records: records, endpoint }) => {
      const how = endpoint?.circuit === "open" ? "has an endpoint that fails" : `is ${span(ms)} behind`;
      const waiting = counted(records ?? 0, "message is not done", "messages are not done");
      return {
        goal: [endpoint ? "push" : "queues", name],
        text: `${endpoint ? "Subscription" : "Queue"} ${name} ${how}: ${waiting}`,
        line: [endpoint ? "sub describe" : "group describe", name],
      };
    });
}
