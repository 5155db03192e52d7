// Shows the last hour of metrics of a topic or group: as charts on its page, and as a sparkline in lists.

import { lineChart, sparkline } from "./chart.js";
import { fetchMetricHistory } from "./explain.js";

const POLL_INTERVAL_MS = 20_000;
const SPARKLINE_CACHE_TTL_MS = 60_000;
const MAX_REQUESTS_IN_FLIGHT = 4;

/**
 * @param {import("./page.js").Page} page
 * @param {import("./api.js").Query} scope `{ topic }` or `{ group }`
 * @param {{ title: string, seriesNames: string[], formatValue: (value: number) => string }[]} chartSpecs
 * @param {HTMLElement} container
 */
export function pollHistoryCharts(page, scope, chartSpecs, container) {
  const charts = chartSpecs.map(({ title, seriesNames, formatValue }) => lineChart(title, seriesNames, formatValue));
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container,
    hideLoading: true,
    load: (signal) => fetchMetricHistory(scope, signal),
    render: (metrics) => {
      // A line needs at least two points.
      const hasData = metrics && Object.values(metrics.series).some((series) => series.length > 1);
      if (hasData) for (const chart of charts) chart.update(metrics);
      return hasData && charts.map(({ element }) => element);
    },
    renderNotFound: () => null,
  });
}

/** @type {Map<string, { fetchedAt: number, series: (number | null)[] }>} */
const sparklineCache = new Map();
let requestsInFlight = 0;

/**
 * Returns a sparkline from cached data, and updates the cache in the background. Returns a falsy value if there is no
 * data yet, in which case a later refresh of the list shows the sparkline.
 * @param {"topic" | "group"} kind
 * @param {string} name
 * @param {string} seriesName
 * @param {AbortSignal} signal
 */
export function historySparkline(kind, name, seriesName, signal) {
  const key = `${kind} ${name}`;
  const cached = sparklineCache.get(key);
  if (
    requestsInFlight < MAX_REQUESTS_IN_FLIGHT &&
    (!cached || Date.now() - cached.fetchedAt > SPARKLINE_CACHE_TTL_MS)
  ) {
    requestsInFlight += 1;
    fetchMetricHistory({ [kind]: name }, signal)
      .then((metrics) => sparklineCache.set(key, { fetchedAt: Date.now(), series: metrics?.series[seriesName] ?? [] }))
      .catch(() => {})
      .finally(() => (requestsInFlight -= 1));
  }
  return (
    cached && cached.series.length > 1 && sparkline(cached.series, `${seriesName.replace("_", " ")} in the last hour`)
  );
}
