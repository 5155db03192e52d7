// Estimates whether a lag is growing or shrinking, from the values that the console has seen recently.

import { formatCompact, formatDuration } from "./format.js";

const SAMPLE_WINDOW_MS = 120_000;
/** No trend is reported until the samples span at least this long. */
const MIN_SAMPLE_SPAN_MS = 8000;

/** @type {Map<string, { time: number, lag: number }[]>} */
const samplesByKey = new Map();

/**
 * Records a lag sample and describes the trend, such as "growing by 212 per second" or "catching up in 4 minutes".
 * Returns an empty string if there are not enough samples yet, or if there is no lag.
 * @param {string} key identifies the group or queue that the lag belongs to
 * @param {number | null | undefined} lag in records
 */
export function trackLagTrend(key, lag) {
  if (lag === null || lag === undefined) return "";
  const now = Date.now();
  const samples = [
    ...(samplesByKey.get(key) ?? []).filter(({ time }) => now - time < SAMPLE_WINDOW_MS),
    { time: now, lag },
  ];
  samplesByKey.set(key, samples);
  const [oldest] = samples;
  if (!oldest || now - oldest.time < MIN_SAMPLE_SPAN_MS) return "";
  return describeLagTrend(lag, ((lag - oldest.lag) * 1000) / (now - oldest.time));
}

/**
 * @param {number} lag in records
 * @param {number} rate change of the lag in records per second
 */
export function describeLagTrend(lag, rate) {
  if (lag === 0) return "";
  if (Math.abs(rate) < Math.max(0.1, lag / 100_000)) return "steady";
  return rate > 0
    ? `growing by ${formatCompact(rate)} per second`
    : `catching up in ${formatDuration((lag / -rate) * 1000)}`;
}
