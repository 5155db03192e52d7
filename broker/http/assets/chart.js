// SVG line charts of recent metrics with markers for cluster events, and sparklines.

import { h, setChildren, svg } from "./dom.js";
import { formatDuration, formatTime } from "./format.js";

const WIDTH = 600;
const HEIGHT = 140;

/** @typedef {import("./explain.js").MetricHistory} MetricHistory */

/**
 * Legend labels by series name. Any other series is labeled with its name.
 * @type {Record<string, string>}
 */
const SERIES_LABELS = { records_in: "in", records_out: "out", bytes_in: "in", bytes_out: "out", written: "produced" };

/**
 * Creates an empty chart. Call the returned `update` function to draw data.
 * @param {string} title
 * @param {string[]} seriesNames one or two series to plot
 * @param {(value: number) => string} formatValue
 */
export function lineChart(title, seriesNames, formatValue) {
  const legend = h("p", { class: "legend" });
  const yMaxLabel = h("span", { class: "y-axis-max" });
  const area = svg("path", { class: "area" });
  const lines = seriesNames.map((_, index) =>
    svg("path", { class: index === 0 ? "line first-series" : "line second-series" }),
  );
  const eventMarkers = svg("path", { class: "event-marker" });
  const cursor = svg("path", { class: "cursor" });
  const graphic = svg(
    "svg",
    { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img" },
    gridLines(),
    area,
    [...lines].reverse(),
    eventMarkers,
    cursor,
  );
  const plot = h("div", { class: "plot" }, yMaxLabel, graphic);
  const startLabel = h("span");
  const eventList = h("ul", { class: "events" });
  const element = h(
    "figure",
    { class: "chart" },
    h("figcaption", null, title),
    legend,
    plot,
    h("p", { class: "x-axis" }, startLabel, h("span", null, "now")),
    eventList,
  );

  /** @type {MetricHistory} */
  let data = { step_ms: 1, time_ms: 0, series: {}, events: [] };
  /**
   * Position of the pointer as a fraction of the chart's width, or undefined if the pointer is outside.
   * @type {number | undefined}
   */
  let hoverFraction;

  const series = (/** @type {string} */ name) => data.series[name] ?? [];
  const stepCount = () => Math.max(1, ...seriesNames.map((name) => series(name).length));
  const stepToX = (/** @type {number} */ step) => (WIDTH * step) / Math.max(1, stepCount() - 1);
  const timeToX = (/** @type {number} */ ms) => stepToX(stepCount() - 1 - (data.time_ms - ms) / data.step_ms);

  const updateLegend = () => {
    const step = Math.round((hoverFraction ?? 1) * (stepCount() - 1));
    const time = data.time_ms - (stepCount() - 1 - step) * data.step_ms;
    setChildren(
      legend,
      seriesNames.map((name, index) => {
        const sample = series(name)[step];
        const value = hoverFraction === undefined ? (sample ?? series(name)[step - 1]) : sample;
        return h(
          "span",
          { class: index === 0 ? "first-series" : "second-series" },
          `${SERIES_LABELS[name] ?? name} `,
          h("b", null, typeof value === "number" ? formatValue(value) : "unknown"),
        );
      }),
      h("span", { class: "hover-time" }, hoverFraction !== undefined && `at ${formatTime(time)}`),
    );
    cursor.setAttribute("d", hoverFraction === undefined ? "" : `M${stepToX(step).toFixed(1)} 0V${HEIGHT}`);
  };
  plot.onpointermove = (event) => {
    const bounds = plot.getBoundingClientRect();
    hoverFraction = Math.min(1, Math.max(0, (event.clientX - bounds.left) / bounds.width));
    updateLegend();
  };
  plot.onpointerleave = () => {
    hoverFraction = undefined;
    updateLegend();
  };

  /** @param {MetricHistory} newData */
  const update = (newData) => {
    data = newData;
    const peak = Math.max(0, ...seriesNames.flatMap((name) => series(name).map((value) => value ?? 0)));
    const yMax = roundUpAxisMax(peak, seriesNames[0]?.startsWith("bytes") ? 1024 : 1000);
    const valueToY = (/** @type {number} */ value) => (HEIGHT - 1 - (value / yMax) * (HEIGHT - 4)).toFixed(1);
    for (const [index, name] of seriesNames.entries())
      lines[index]?.setAttribute("d", linePath(series(name), stepToX, valueToY));
    const firstSeries = series(seriesNames[0] ?? "");
    const hasNoGaps = firstSeries.length > 0 && firstSeries.every((value) => value !== null);
    area.setAttribute("d", hasNoGaps ? `${linePath(firstSeries, stepToX, valueToY)}V${HEIGHT}H0Z` : "");
    const visibleEvents = data.events.filter(({ time_ms: ms }) => timeToX(ms) >= 0);
    eventMarkers.setAttribute(
      "d",
      visibleEvents.map(({ time_ms: ms }) => `M${timeToX(ms).toFixed(1)} 0V${HEIGHT}`).join(""),
    );
    setChildren(
      eventList,
      visibleEvents
        .slice(-3)
        .map(({ time_ms: ms, text }) => h("li", { "data-key": `${ms} ${text}` }, `${formatTime(ms)} ${text}`)),
    );
    setChildren(yMaxLabel, formatValue(yMax));
    const timeRange = formatDuration((stepCount() - 1) * data.step_ms + 1);
    setChildren(startLabel, `${timeRange} ago`);
    const latestValues = seriesNames.map(
      (name) => `${formatValue(series(name).findLast((value) => value !== null) ?? 0)} ${SERIES_LABELS[name] ?? name}`,
    );
    graphic.setAttribute(
      "aria-label",
      `${title} in the last ${timeRange}: currently ${latestValues.join(" and ")}, peak ${formatValue(peak)}`,
    );
    updateLegend();
  };
  return { element, update };
}

/**
 * @param {(number | null)[]} series oldest value first
 * @param {string} label for screen readers
 */
export function sparkline(series, label) {
  const peak = Math.max(1, ...series.map((value) => value ?? 0));
  const stepToX = (/** @type {number} */ step) => (100 * step) / Math.max(1, series.length - 1);
  const valueToY = (/** @type {number} */ value) => (19 - (value / peak) * 18).toFixed(1);
  return svg(
    "svg",
    { class: "sparkline", viewBox: "0 0 100 20", preserveAspectRatio: "none", role: "img", "aria-label": label },
    svg("path", { d: linePath(series, stepToX, valueToY) }),
  );
}

/**
 * Returns the SVG path data for a series. Missing values leave gaps in the line.
 * @param {(number | null)[]} series
 * @param {(step: number) => number} stepToX
 * @param {(value: number) => string} valueToY
 */
function linePath(series, stepToX, valueToY) {
  return series
    .map((value, step) => {
      if (value === null) return "";
      return `${step === 0 || typeof series[step - 1] !== "number" ? "M" : "L"}${stepToX(step).toFixed(1)} ${valueToY(value)}`;
    })
    .join("");
}

function gridLines() {
  return svg("path", { class: "grid", d: `M0 3H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT - 1}H${WIDTH}` });
}

/**
 * Rounds the peak value up to a round number for the top of the y-axis.
 * @param {number} peak
 * @param {number} base 1000 for counts, 1024 for bytes
 */
function roundUpAxisMax(peak, base) {
  if (peak <= 10) return 10;
  const scale = base ** Math.floor(Math.log(peak) / Math.log(base));
  const power = 10 ** Math.floor(Math.log10(peak / scale));
  return scale * power * ([1, 1.5, 2, 3, 4, 5, 6, 8, 10].find((factor) => scale * power * factor >= peak) ?? 10);
}
