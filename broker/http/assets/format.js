// Formats numbers, sizes, durations, timestamps and untrusted text for display, and parses sizes and durations.

const integerFormat = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const compactFormat = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
/**
 * The symbol, name and length in milliseconds of each unit, largest first.
 * @type {[string, string, number][]}
 */
const TIME_UNITS = [
  ["d", "day", 86_400_000],
  ["h", "hour", 3_600_000],
  ["m", "minute", 60_000],
  ["s", "second", 1000],
  ["ms", "millisecond", 1],
];

/** The placeholder for a value that is not available. */
export const UNKNOWN = "–";

/**
 * Formats an integer with thousands separators: "12,345".
 * @param {number | null | undefined} number
 */
export function formatNumber(number) {
  return number === null || number === undefined ? UNKNOWN : integerFormat.format(number);
}

/**
 * Formats a count with its noun: "1 topic", "12 topics".
 * @param {number} count
 * @param {string} singular
 * @param {string} [plural]
 */
export function pluralize(count, singular, plural = `${singular}s`) {
  return `${formatNumber(count)} ${count === 1 ? singular : plural}`;
}

/**
 * Formats a number compactly: "12.3K". Numbers below 10 keep one decimal, so that a low rate is not shown as 0.
 * @param {number | null | undefined} number
 */
export function formatCompact(number) {
  if (number === null || number === undefined) return UNKNOWN;
  return number < 10 ? String(Math.round(number * 10) / 10) : compactFormat.format(number);
}

/**
 * Formats a size in binary units: "12.3 MiB".
 * @param {number | null | undefined} bytes
 */
export function formatBytes(bytes) {
  if (bytes === null || bytes === undefined) return UNKNOWN;
  let value = bytes;
  let unitIndex = 0;
  while (value >= 1024 && unitIndex < BYTE_UNITS.length - 1) {
    value /= 1024;
    unitIndex += 1;
  }
  return `${unitIndex === 0 || value >= 100 ? Math.round(value) : Math.round(value * 10) / 10} ${BYTE_UNITS[unitIndex]}`;
}

/**
 * Formats a duration, rounded down to the largest unit that fits: "41 seconds", "3 hours".
 * @param {number | null | undefined} ms
 */
export function formatDuration(ms) {
  if (ms === null || ms === undefined) return UNKNOWN;
  if (ms < 1000) return "under a second";
  const [, name, unitMs] = TIME_UNITS.find(([, , lengthMs]) => ms >= lengthMs) ?? ["s", "second", 1000];
  return pluralize(Math.floor(ms / unitMs), name);
}

/**
 * Formats a lag time (the age of the oldest unprocessed record) for a table cell.
 * @param {number | null | undefined} ms
 */
export function formatTimeLag(ms) {
  if (ms === 0) return "0";
  return ms !== null && ms !== undefined && ms < 1000 ? "under 1 s" : formatDuration(ms);
}

/**
 * Formats a duration without rounding, in configuration syntax: "7d", "90m", "1500ms".
 * @param {number} ms
 */
export function formatExactDuration(ms) {
  const [symbol, , unitMs] = TIME_UNITS.find(([, , lengthMs]) => ms >= lengthMs && ms % lengthMs === 0) ?? [
    "ms",
    "",
    1,
  ];
  return `${ms / unitMs}${symbol}`;
}

/**
 * Formats a size without rounding, in configuration syntax: "1GiB", "1500".
 * @param {number} bytes
 */
export function formatExactBytes(bytes) {
  let value = bytes;
  let unitIndex = 0;
  while (value >= 1024 && value % 1024 === 0 && unitIndex < BYTE_UNITS.length - 1) {
    value /= 1024;
    unitIndex += 1;
  }
  return `${value}${unitIndex === 0 ? "" : BYTE_UNITS[unitIndex]}`;
}

/**
 * Parses a duration such as "7d" or "1500" into milliseconds. Returns undefined if the text is invalid.
 * @param {string} text
 */
export function parseDuration(text) {
  const [, number, unit] = /^\s*(\d+)\s*(d|h|m|s|ms)?\s*$/.exec(text) ?? [];
  if (number === undefined) return undefined;
  return Number(number) * (TIME_UNITS.find(([symbol]) => symbol === (unit ?? "ms"))?.[2] ?? 1);
}

/**
 * Throws if a duration is a number without a unit, which the broker would interpret as milliseconds.
 * @param {string} label the name of the setting, for the error message
 * @param {string} text
 */
export function requireDurationUnit(label, text) {
  if (Number(text) > 0) throw new Error(`"${label}" needs a unit, for example ${text}s, ${text}h or ${text}d`);
}

/**
 * Parses a size such as "10GiB", "10G" or "1500" into bytes. Returns undefined if the text is invalid.
 * @param {string} text
 */
export function parseBytes(text) {
  const [, number, unit] = /^\s*(\d+)\s*([KMGTP]?)(?:i?B)?\s*$/i.exec(text) ?? [];
  if (number === undefined) return undefined;
  return Number(number) * 1024 ** ["", "K", "M", "G", "T", "P"].indexOf((unit ?? "").toUpperCase());
}

/**
 * Formats a timestamp in local time: "2026-11-20 10:00:00.123". The caller must display the time zone.
 * @param {number} ms
 */
export function formatTimestamp(ms) {
  const time = new Date(ms);
  if (Number.isNaN(time.getTime())) return String(ms);
  const twoDigits = (/** @type {number} */ part) => String(part).padStart(2, "0");
  const date = `${time.getFullYear()}-${twoDigits(time.getMonth() + 1)}-${twoDigits(time.getDate())}`;
  return `${date} ${time.toTimeString().slice(0, 8)}.${String(time.getMilliseconds()).padStart(3, "0")}`;
}

/**
 * Formats the local UTC offset at the given time: "UTC", "UTC+1", "UTC−3:30".
 * @param {number} [ms]
 */
export function formatTimeZone(ms = Date.now()) {
  const offsetMinutes = -new Date(ms).getTimezoneOffset() || 0;
  const minutes = Math.abs(offsetMinutes) % 60;
  const offset = `${Math.floor(Math.abs(offsetMinutes) / 60)}${minutes > 0 ? `:${String(minutes).padStart(2, "0")}` : ""}`;
  return offsetMinutes === 0 ? "UTC" : `UTC${offsetMinutes > 0 ? "+" : "−"}${offset}`;
}

/**
 * Formats a local date and time with the time zone: "2026-11-20 10:00:00 UTC+1".
 * @param {number} ms
 */
export function formatDateTime(ms) {
  return `${formatTimestamp(ms).slice(0, 19)} ${formatTimeZone(ms)}`;
}

/**
 * Like {@link formatDateTime}, but omits the date if it is today: "10:00:00 UTC+1".
 * @param {number} ms
 */
export function formatTime(ms) {
  const isToday = new Date(ms).toDateString() === new Date().toDateString();
  return isToday ? formatDateTime(ms).slice(11) : formatDateTime(ms);
}

/**
 * Formats a past time relative to now: "3 minutes ago".
 * @param {number} ms
 */
export function formatAgo(ms) {
  return `${formatDuration(Date.now() - ms)} ago`;
}

/**
 * Formats a timestamp in ISO 8601. Returns an empty string if the timestamp is out of range.
 * @param {number} ms
 */
export function formatIsoTime(ms) {
  const time = new Date(ms);
  return Number.isNaN(time.getTime()) ? "" : time.toISOString();
}

/** Matches control characters, zero-width characters and characters that change the text direction. */
export const INVISIBLE_CHARS =
  // biome-ignore lint/suspicious/noControlCharactersInRegex: the pattern is meant to match control characters
  /[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\ufff9-\ufffb]/g;

/**
 * Replaces each invisible character with its code point, such as ⟨1B⟩. Line feeds and tabs are kept, unless
 * `singleLine` is set, in which case they are replaced with symbols.
 * @param {string} text
 * @param {{ singleLine?: boolean }} [options]
 */
export function escapeInvisible(text, { singleLine = false } = {}) {
  return text.replace(INVISIBLE_CHARS, (char) => {
    const code = char.charCodeAt(0);
    if (!singleLine && (char === "\n" || char === "\t")) return char;
    if (char === "\n") return "⏎";
    if (char === "\t") return "⇥";
    return `⟨${code.toString(16).toUpperCase().padStart(2, "0")}⟩`;
  });
}
