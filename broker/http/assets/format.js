// Numbers, sizes, times and foreign text as people read them.

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const SIZES = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
/** @type {[string, string, number][]} */
const TIMES = [
  ["d", "day", 86_400_000],
  ["h", "hour", 3_600_000],
  ["m", "minute", 60_000],
  ["s", "second", 1000],
  ["ms", "millisecond", 1],
];

/** What stands where nothing is known. */
export const UNKNOWN = "–";

/** 12,345. @param {number | null | undefined} number */
export function count(number) {
  return number === null || number === undefined ? UNKNOWN : whole.format(number);
}

/** "1 topic", "12 topics". @param {number} number @param {string} one @param {string} [many] */
export function counted(number, one, many = `${one}s`) {
  return `${count(number)} ${number === 1 ? one : many}`;
}

/** 12.3K; below 10 with one decimal, so that a trickle is seen. @param {number | null | undefined} number */
export function brief(number) {
  if (number === null || number === undefined) return UNKNOWN;
  return number < 10 ? String(Math.round(number * 10) / 10) : short.format(number);
}

/** 12.3 MiB. @param {number | null | undefined} bytes */
export function size(bytes) {
  if (bytes === null || bytes === undefined) return UNKNOWN;
  let left = bytes;
  let unit = 0;
  while (left >= 1024 && unit < SIZES.length - 1) {
    left /= 1024;
    unit += 1;
  }
  return `${unit === 0 || left >= 100 ? Math.round(left) : Math.round(left * 10) / 10} ${SIZES[unit]}`;
}

/** "41 seconds", "3 hours": the largest unit that fits. @param {number | null | undefined} ms */
export function span(ms) {
  if (ms === null || ms === undefined) return UNKNOWN;
  if (ms < 1000) return "under a second";
  const [, name, unit] = TIMES.find(([, , least]) => ms >= least) ?? ["s", "second", 1000];
  return counted(Math.floor(ms / unit), name);
}

/** How old the oldest message is that waits. @param {number | null | undefined} ms */
export function late(ms) {
  if (ms === 0) return "0";
  return ms !== null && ms !== undefined && ms < 1000 ? "under 1 s" : span(ms);
}

/** The exact duration as the configuration writes it: 7d, 90m, 1500ms. @param {number} ms */
export function exactSpan(ms) {
  const [unit, , length] = TIMES.find(([, , least]) => ms >= least && ms % least === 0) ?? ["ms", "", 1];
  return `${ms / length}${unit}`;
}

/** The exact size as the configuration writes it: 1GiB, 1500. @param {number} bytes */
export function exactSize(bytes) {
  let left = bytes;
  let unit = 0;
  while (left >= 1024 && left % 1024 === 0 && unit < SIZES.length - 1) {
    left /= 1024;
    unit += 1;
  }
  return `${left}${unit === 0 ? "" : SIZES[unit]}`;
}

/** Milliseconds of "7d" or "1500"; undefined if it is no duration. @param {string} text */
export function readSpan(text) {
  const [, number, unit] = /^\s*(\d+)\s*(d|h|m|s|ms)?\s*$/.exec(text) ?? [];
  if (number === undefined) return undefined;
  return Number(number) * (TIMES.find(([name]) => name === (unit ?? "ms"))?.[2] ?? 1);
}

/** Throws if a duration is a number without a unit, which brokers read as milliseconds. @param {string} label @param {string} text */
export function requireUnit(label, text) {
  if (Number(text) > 0) throw new Error(`"${label}" needs a unit, for example ${text}s, ${text}h or ${text}d`);
}

/** Bytes of "10GiB", "10G" or "1500"; undefined if it is no size. @param {string} text */
export function readSize(text) {
  const [, number, unit] = /^\s*(\d+)\s*([KMGTP]?)(?:i?B)?\s*$/i.exec(text) ?? [];
  if (number === undefined) return undefined;
  return Number(number) * 1024 ** ["", "K", "M", "G", "T", "P"].indexOf((unit ?? "").toUpperCase());
}

/** Date and time on this machine's clock, where its zone stands beside it: 2026-11-20 10:00:00.123. @param {number} ms */
export function stamp(ms) {
  const time = new Date(ms);
  if (Number.isNaN(time.getTime())) return String(ms);
  const two = (/** @type {number} */ part) => String(part).padStart(2, "0");
  const day = `${time.getFullYear()}-${two(time.getMonth() + 1)}-${two(time.getDate())}`;
  return `${day} ${time.toTimeString().slice(0, 8)}.${String(time.getMilliseconds()).padStart(3, "0")}`;
}

/** What this machine's clock is ahead of UTC at a time: UTC, UTC+1, UTC−3:30. @param {number} [ms] */
export function zone(ms = Date.now()) {
  const ahead = -new Date(ms).getTimezoneOffset() || 0;
  const minutes = Math.abs(ahead) % 60;
  const hours = `${Math.floor(Math.abs(ahead) / 60)}${minutes > 0 ? `:${String(minutes).padStart(2, "0")}` : ""}`;
  return ahead === 0 ? "UTC" : `UTC${ahead > 0 ? "+" : "−"}${hours}`;
}

/** 2026-11-20 10:00:00 UTC+1. @param {number} ms */
export function moment(ms) {
  return `${stamp(ms).slice(0, 19)} ${zone(ms)}`;
}

/** 10:00:00 UTC+1; another day is named. @param {number} ms */
export function clock(ms) {
  const isToday = new Date(ms).toDateString() === new Date().toDateString();
  return isToday ? moment(ms).slice(11) : moment(ms);
}

/** "3 minutes ago". @param {number} ms */
export function ago(ms) {
  return `${span(Date.now() - ms)} ago`;
}

/** The same moment for machines; empty if there is none. @param {number} ms */
export function universal(ms) {
  const time = new Date(ms);
  return Number.isNaN(time.getTime()) ? "" : time.toISOString();
}

/** Characters that nobody sees, and that steer a terminal or turn the direction of writing. */
export const HIDDEN =
  // biome-ignore lint/suspicious/noControlCharactersInRegex: these are what is looked for
  /[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\ufff9-\ufffb]/g;

/**
 * Text in which nothing hides: for characters that nobody sees stands their number. Line breaks and tabs stay unless `inLine`.
 * @param {string} text
 * @param {{ inLine?: boolean }} [options]
 */
export function visible(text, { inLine = false } = {}) {
  return text.replace(HIDDEN, (letter) => {
    const code = letter.charCodeAt(0);
    if (!inLine && (letter === "\n" || letter === "\t")) return letter;
    if (letter === "\n") return "⏎";
    if (letter === "\t") return "⇥";
    return `⟨${code.toString(16).toUpperCase().padStart(2, "0")}⟩`;
  });
}
