/** @typedef {"working" | "isolating" | "empty"} WorkerState */

const REPORT_INTERVAL_MS = 1000;

/**
 * Decides which state each receive request reports, as "Crash isolation" in docs/protocol.md describes. All queues of
 * a worker share it.
 */
export class CrashIsolation {
  /** The queue that began the isolation, or undefined while the worker is `working`. @type {string | undefined} */
  #queue;
  #deadline = 0;
  #inFlightCounts = { working: 0, isolating: 0, empty: 0 };
  /** @type {Map<string, number>} */
  #nextReportTimes = new Map();

  get isActive() {
    return this.#queue !== undefined;
  }

  /**
   * Returns the state for the queue's next request, or undefined if no request is due.
   * @param {string} queue @param {boolean} isDrained @param {number} now
   * @returns {WorkerState | undefined}
   */
  selectState(queue, isDrained, now) {
    if (now >= this.#deadline && this.#inFlightCounts.empty === 0) this.#queue = undefined;
    if (!this.isActive) return "working";
    if (queue === this.#queue && isDrained && this.#inFlightCounts.working === 0) return "empty";
    return now >= (this.#nextReportTimes.get(queue) ?? now) ? "isolating" : undefined;
  }

  /** @param {string} queue @param {WorkerState} state @param {number} now */
  recordRequest(queue, state, now) {
    this.#inFlightCounts[state] += 1;
    if (state === "isolating") this.#nextReportTimes.set(queue, now + REPORT_INTERVAL_MS);
  }

  /**
   * A failed request counts as a response without an isolation time.
   * @param {string} queue @param {WorkerState} state @param {number | undefined} isolateMs @param {number} now
   */
  recordResponse(queue, state, isolateMs, now) {
    this.#inFlightCounts[state] -= 1;
    if (state === "working" && !this.isActive) this.#nextReportTimes.clear();
    else if (state !== "empty") return;
    this.#queue = isolateMs ? queue : undefined;
    this.#deadline = now + (isolateMs ?? 0);
  }
}

/** Omits the host name and the process ID if the runtime does not provide them. */
export function createWorkerId() {
  let host = "";
  try {
    // An import would break bundles for browsers.
    host = globalThis.process.getBuiltinModule("node:os").hostname();
  } catch {}
  const [random = 0] = crypto.getRandomValues(new Uint32Array(1));
  const parts = [host.replace(/[^\w.-]/g, "_").slice(0, 64), globalThis.process?.pid];
  return [...parts.filter(Boolean), random.toString(16).padStart(8, "0")].join("-");
}
