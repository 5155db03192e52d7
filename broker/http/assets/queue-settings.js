// Settings of queues and subscriptions as fields of a form, as they are sent, and as options of the program.

import { field } from "./components.js";
import { h } from "./dom.js";
import { exactSpan, requireUnit } from "./format.js";

/** @typedef {import("./api.js").Queue} Queue */
/**
 * @typedef {object} Setting
 * @property {string} name as it is sent
 * @property {string} option of the program
 * @property {string} label
 * @property {string} [hint]
 * @property {string} [usual] what holds if nobody says anything
 * @property {string} [none] what the program takes for nothing; without it, it must be told by other means
 * @property {(queue: Queue) => string | number | null | undefined} of
 */

/** @type {Setting} */
const LEASE = {
  name: "lease",
  option: "--lease",
  label: "A worker has a message for",
  hint: "Then another one gets it.",
  usual: "30s",
  none: "30s",
  of: ({ settings }) => exactSpan(settings.lease_ms),
};

/** @type {Setting[]} */
const RULES = [
  {
    name: "max_attempts",
    option: "--max-attempts",
    label: "Given up after so many attempts",
    hint: "Needs a topic for dead letters.",
    usual: "never",
    none: "0",
    of: ({ settings }) => settings.max_attempts || null,
  },
  {
    name: "dead_letters",
    option: "--dlq",
    label: "Topic for dead letters",
    hint: "It must be there.",
    usual: "none",
    of: ({ settings }) => settings.dead_letter_topic,
  },
  {
    name: "backoff",
    option: "--backoff",
    label: "Pause after a failure",
    hint: "The first one and the longest: it doubles each time.",
    usual: "1s..10m",
    none: "1s..10m",
    of: ({ settings }) => `${exactSpan(settings.backoff_first_ms)}..${exactSpan(settings.backoff_most_ms)}`,
  },
  {
    name: "ttl",
    option: "--ttl",
    label: "Given up when older than",
    usual: "never",
    none: "none",
    of: ({ settings }) => settings.ttl_ms && exactSpan(settings.ttl_ms),
  },
  {
    name: "filter",
    option: "--filter",
    label: "Only messages with",
    hint: 'For example: key = 7 and header.type ~ "order-*"',
    usual: "anything",
    of: ({ settings }) => settings.filter,
  },
];

/** @type {Setting[]} */
const REQUESTS = [
  {
    name: "batch",
    option: "--batch",
    label: "Messages in one request",
    hint: "One goes as its plain value, more as a JSON list.",
    usual: "1",
    none: "1",
    of: ({ endpoint }) => endpoint?.batch,
  },
  {
    name: "rate",
    option: "--rate",
    label: "Requests a second",
    usual: "as many as it takes",
    none: "0",
    of: ({ endpoint }) => endpoint?.rate || null,
  },
  {
    name: "timeout",
    option: "--request-timeout",
    label: "Time for an answer",
    usual: "15s",
    none: "15s",
    of: ({ endpoint }) => endpoint && exactSpan(endpoint.timeout_ms),
  },
  {
    name: "connect_timeout",
    option: "--connect-timeout",
    label: "Time for a connection",
    usual: "3s",
    none: "3s",
    of: ({ endpoint }) => endpoint && exactSpan(endpoint.connect_timeout_ms),
  },
  {
    name: "max_in_flight",
    option: "--max-in-flight",
    label: "Requests at a time",
    usual: "as the brokers find right",
    none: "0",
    of: ({ endpoint }) => endpoint?.max_in_flight || null,
  },
  {
    name: "probe_every",
    option: "--probe-every",
    label: "While nothing is sent, connect every",
    hint: "To find out whether the endpoint is there; none = never.",
    usual: "15s",
    none: "15s",
    of: ({ endpoint }) => endpoint && (endpoint.probe_every_ms ? exactSpan(endpoint.probe_every_ms) : "none"),
  },
];

const DURATIONS = ["lease", "backoff", "ttl", "timeout", "connect_timeout", "probe_every"];

export const OF_QUEUES = [LEASE, ...RULES];
export const OF_SUBSCRIPTIONS = [...RULES, ...REQUESTS];
export const OF_ROUTES = [...RULES, ...REQUESTS.filter(({ name }) => name === "rate")];

/**
 * The fields of a form. What nobody touched is not sent, and what was emptied goes back to what is usual.
 * @param {Setting[]} settings
 * @param {Queue} [queue] what they begin with
 */
export function settingFields(settings, queue) {
  const before = new Map(settings.map((one) => [one.name, String((queue && one.of(queue)) ?? "")]));
  const changed = (/** @type {Record<string, string>} */ values) =>
    settings
      .map((one) => ({ ...one, text: (values[one.name] ?? "").trim() }))
      .filter(({ name, text }) => text !== before.get(name));
  return {
    fields: settings.map(({ name, label, hint, usual }) =>
      field(
        label,
        h("input", { name, value: before.get(name), placeholder: usual, spellcheck: "false", autocomplete: "off" }),
        hint,
      ),
    ),
    /** Throws if a changed duration has no unit. @param {Record<string, string>} values */
    validate: (values) => {
      for (const { name, label, text } of changed(values)) if (DURATIONS.includes(name)) requireUnit(label, text);
    },
    /** What is to be sent. @param {Record<string, string>} values */
    body: (values) =>
      Object.fromEntries(
        changed(values).map(({ name, text }) => [name, text === "" ? null : /^\d+$/.test(text) ? Number(text) : text]),
      ),
    /** The options; undefined if the program has none for this. @param {Record<string, string>} values */
    options: (values) => {
      const all = changed(values).map(({ option, text, none }) => [option, text || none]);
      return all.some(([, text]) => text === undefined) ? undefined : /** @type {[string, string][]} */ (all);
    },
  };
}

/** Names of topics as people write them, with commas or spaces between them. @param {string | undefined} text */
export function topicsOf(text = "") {
  return text.split(/[\s,]+/).filter((name) => name !== "");
}
