// Fetches and renders the broker's diagnoses (the `explain` API) and its metric history. Older brokers do not have
// these endpoints, in which case nothing is shown.

import { ApiError, apiGet } from "./api.js";
import { commandBlock, statusBadge } from "./components.js";
import { h } from "./dom.js";
import { formatTime } from "./format.js";
import { pageUrl } from "./hash-routes.js";

/** @typedef {"topic" | "partition" | "broker" | "group" | "queue" | "subscription"} ResourceKind */
/**
 * @typedef {object} Cause
 * @property {string} kind
 * @property {string | null} [about] the affected resource, such as `group billing`, if it is not the requested one
 * @property {string} text
 * @property {number | null} share percentage of the problem that this cause accounts for
 * @property {"proven" | "likely" | "possible"} certainty
 * @property {number | null} since_ms
 * @property {string | null} next a suggested command
 * @property {string[]} effects
 */
/** @typedef {"ok" | "threatened" | "slowed" | "stopped"} DiagnosisState */
/**
 * @typedef {object} Diagnosis
 * @property {string} kind
 * @property {string} name
 * @property {number} time_ms
 * @property {DiagnosisState} state
 * @property {string[]} lines a summary of up to four lines
 * @property {Cause[]} causes most important first
 * @property {string[]} ruled_out
 * @property {string[]} unknown
 */
/** @typedef {{ name: string, state: DiagnosisState, cause: Cause | null }} DiagnosisSummary */
/** @typedef {Map<string, DiagnosisSummary>} DiagnosesByName */
/**
 * @typedef {object} MetricHistory
 * @property {number} step_ms
 * @property {number} time_ms end of the newest step
 * @property {Record<string, (number | null)[]>} series oldest value first; null if no sample was taken in that step
 * @property {{ time_ms: number, text: string }[]} events
 */

const POLL_INTERVAL_MS = 10_000;
/** How long a page waits for a diagnosis before it renders without it. A later refresh shows the result. */
const DIAGNOSIS_WAIT_MS = 700;
/** The error code that a broker returns for an unknown API path. */
const UNKNOWN_PATH_CODE = "ALT-1001";

/**
 * Endpoints that this broker does not have. They are not requested again.
 * @type {Set<string>}
 */
const unsupportedEndpoints = new Set();

/**
 * Like {@link apiGet}, but returns null if the request fails or the broker does not have the endpoint.
 * @param {string[]} segments
 * @param {import("./api.js").Query} query
 * @param {AbortSignal} signal
 */
async function getOrNull(segments, query, signal) {
  const [endpoint = ""] = segments;
  if (unsupportedEndpoints.has(endpoint)) return null;
  return apiGet(segments, query, signal).catch((error) => {
    if (!(error instanceof ApiError) || signal.aborted) throw error;
    if (error.status === 404 && error.code === UNKNOWN_PATH_CODE) unsupportedEndpoints.add(endpoint);
    return null;
  });
}

/**
 * The most recent response for each cache key.
 * @type {Map<string, unknown>}
 */
const lastResponses = new Map();

/**
 * Returns the response to `request`, or the previous response if the request is slow. A diagnosis is slow when some
 * brokers are unresponsive, and that must not delay the page.
 * @template T
 * @param {string} cacheKey
 * @param {Promise<T | null>} request
 * @returns {Promise<T | null>}
 */
function freshOrCached(cacheKey, request) {
  const fresh = request.then((response) => {
    lastResponses.set(cacheKey, response);
    return response;
  });
  // The request is aborted when the user leaves the page. That must not cause an unhandled rejection.
  fresh.catch(() => {});
  const fallback = new Promise((resolve) =>
    setTimeout(() => resolve(lastResponses.get(cacheKey) ?? null), DIAGNOSIS_WAIT_MS),
  );
  return Promise.race([fresh, /** @type {Promise<T | null>} */ (fallback)]);
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Diagnosis | null>}
 */
export function fetchClusterDiagnosis(signal) {
  return freshOrCached("cluster", getOrNull(["explain", "cluster"], {}, signal));
}

/**
 * Fetches the diagnoses of all resources of one kind. A resource that is not in the result is healthy.
 * @param {ResourceKind} kind
 * @param {AbortSignal} signal
 * @returns {Promise<DiagnosesByName>}
 */
export async function fetchDiagnoses(kind, signal) {
  /** @type {{ resources: DiagnosisSummary[] } | null} */
  const response = await freshOrCached(kind, getOrNull(["explain"], { kind }, signal));
  return new Map((response?.resources ?? []).map((diagnosis) => [diagnosis.name, diagnosis]));
}

/** Series whose values are point-in-time readings. The values of all other series are counts per step. */
const GAUGE_SERIES = ["lag"];

/**
 * Fetches the last hour of metrics, and converts counts to rates per second.
 * @param {import("./api.js").Query} scope `{ topic }`, `{ group }`, or `{}` for the cluster
 * @param {AbortSignal} signal
 * @returns {Promise<MetricHistory | null>}
 */
export async function fetchMetricHistory(scope, signal) {
  /** @type {MetricHistory | null} */
  const metrics = await getOrNull(["metrics", "history"], scope, signal);
  if (!metrics) return null;
  const toRate = (/** @type {number | null} */ count) => (count === null ? null : (count * 1000) / metrics.step_ms);
  const series = Object.entries(metrics.series).map(([name, values]) => [
    name,
    GAUGE_SERIES.includes(name) ? values : values.map(toRate),
  ]);
  return { ...metrics, series: Object.fromEntries(series) };
}

/** @type {Record<DiagnosisState, import("./status.js").Severity>} */
export const SEVERITY_BY_STATE = { ok: "good", threatened: "warn", slowed: "warn", stopped: "bad" };

/**
 * Renders the status cell of a list row. If the broker diagnosed a problem, the diagnosis determines the color, and its
 * top cause appears below the label.
 * @param {import("./status.js").Status} status the status that the console computed
 * @param {DiagnosisSummary | undefined} diagnosis
 */
export function statusWithCause([ownSeverity, label], diagnosis) {
  const severity = diagnosedSeverity(ownSeverity, diagnosis?.state);
  // A label that means "healthy" would contradict the color of a diagnosed problem.
  const shownLabel = ownSeverity === "good" && severity !== "good" ? "Needs attention" : label;
  return [statusBadge(severity, shownLabel), diagnosis?.cause && h("small", { class: "cause" }, diagnosis.cause.text)];
}

/**
 * Returns the color of a resource, both in its list and on its own page.
 * @param {import("./status.js").Severity} ownSeverity the severity that the console computed
 * @param {DiagnosisState} state
 */
export function diagnosedSeverity(ownSeverity, state = "ok") {
  return state === "ok" ? ownSeverity : SEVERITY_BY_STATE[state];
}

/**
 * Polls the diagnosis of one resource, and shows it in `container` while the resource has a problem.
 * @param {import("./page.js").Page} page
 * @param {ResourceKind} kind
 * @param {string} name
 * @param {HTMLElement} container
 * @param {() => void} [onStateChange]
 * @returns {() => DiagnosisState} a function that returns the latest state
 */
export function pollDiagnosis(page, kind, name, container, onStateChange) {
  /** @type {DiagnosisState} */
  let state = "ok";
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    hideLoading: true,
    load: (signal) => /** @type {Promise<Diagnosis | null>} */ (getOrNull(["explain", kind, name], {}, signal)),
    render: (diagnosis) => {
      const previous = state;
      state = diagnosis?.state ?? "ok";
      if (state !== previous) onStateChange?.();
      if (!diagnosis || state === "ok") return null;
      if (kind !== "queue") return [h("h2", null, "Diagnosis"), diagnosisView(diagnosis)];
      // A queue's diagnosis is collapsed, so that its jobs stay on the first screen.
      const summary = h("summary", { class: "wrap" }, `Diagnosis: ${diagnosis.causes[0]?.text ?? state}`);
      return h("details", null, summary, diagnosisView(diagnosis));
    },
    renderNotFound: () => null,
  });
  return () => state;
}

/** @param {Diagnosis} diagnosis */
export function diagnosisView({ lines, causes, ruled_out: ruledOut, unknown: inconclusive }) {
  const otherChecks = [
    ...ruledOut.map((text) => h("li", null, "Ruled out: ", text)),
    ...inconclusive.map((text) => h("li", null, "Unknown: ", text)),
  ];
  return [
    lines.length > 0 &&
      h(
        "ul",
        { class: "diagnosis-summary" },
        lines.map((line) => h("li", null, line)),
      ),
    causes.length > 0 && h("ol", { class: "causes" }, mergeCauses(causes).map(causeItem)),
    otherChecks.length > 0 && h("details", null, h("summary", null, "Other checks"), h("ul", null, otherChecks)),
  ];
}

/**
 * Merges identical causes into one entry that lists all affected resources.
 * @param {Cause[]} causes
 */
export function mergeCauses(causes) {
  /** @type {Map<string, Cause & { affected: string[] }>} */
  const merged = new Map();
  for (const cause of causes) {
    // The text names the endpoint, broker or client, so causes with the same code can still differ.
    const key = `${cause.kind} ${cause.text} ${cause.since_ms === null ? cause.about : ""}`;
    const existing = merged.get(key);
    if (existing && cause.about) existing.affected.push(cause.about);
    else if (!existing) merged.set(key, { ...cause, affected: cause.about ? [cause.about] : [] });
  }
  return [...merged.values()];
}

/** @param {string} resource a kind and a name, such as `group billing` */
function resourcePageUrl(resource) {
  const [kind = "", name = ""] = resource.split(/ (.*)/s);
  if (kind === "partition") return pageUrl(["topics", name.slice(0, name.lastIndexOf("/"))]);
  return pageUrl([kind === "subscription" ? "push" : `${kind}s`, name]);
}

/** @param {Cause & { affected?: string[] }} cause */
export function causeItem({ kind, text, share, certainty, since_ms: sinceMs, next: command, effects, affected = [] }) {
  const qualifiers = [
    certainty !== "proven" && certainty,
    share !== null && share < 100 && `${share}% of the problem`,
    sinceMs && `since ${formatTime(sinceMs)}`,
  ];
  const links = affected.map((resource, index) => [
    index > 0 && ", ",
    h("a", { href: resourcePageUrl(resource) }, resource),
  ]);
  return h(
    "li",
    { "data-key": `${kind} ${affected[0] ?? ""}` },
    h(
      "div",
      null,
      affected.length === 1 ? [links, `: ${text}`] : h("strong", null, text),
      h("small", null, [...qualifiers, ...effects].filter(Boolean).join(" · ")),
      affected.length > 1 && h("small", null, links),
    ),
    command && commandBlock(command),
  );
}
