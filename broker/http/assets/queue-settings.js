// The settings of queues and subscriptions, and their conversion to form fields, request bodies and CLI options.

import { formField, selectInput } from "./components.js";
import { h } from "./dom.js";
import { formatExactDuration, requireDurationUnit } from "./format.js";

/** @typedef {import("./api.js").Queue} Queue */
/**
 * @typedef {object} QueueSetting
 * @property {string} name the field in the request body
 * @property {string} cliOption
 * @property {string} label
 * @property {string} [hint]
 * @property {boolean} [isFlag] true for a boolean setting, whose CLI option has a `--no-` form
 * @property {string} [placeholder] describes the default value
 * @property {string} [cliResetValue] the option value that restores the default; absent if there is no such value
 * @property {(queue: Queue) => string | number | true | null | undefined} currentValue
 */

/** @type {QueueSetting} */
const LEASE_SETTING = {
  name: "lease",
  cliOption: "--lease",
  label: "Lease (visibility timeout)",
  hint: "If a worker does not acknowledge or reject a record within this time, the record is redelivered.",
  placeholder: "30s",
  cliResetValue: "30s",
  currentValue: ({ settings }) => formatExactDuration(settings.lease_ms),
};

/** @type {QueueSetting[]} */
const DELIVERY_SETTINGS = [
  {
    name: "max_attempts",
    cliOption: "--max-attempts",
    label: "Max attempts",
    hint: "A record is dead-lettered after this many failed attempts. Requires a dead-letter topic, unless the queue discards records.",
    placeholder: "unlimited",
    cliResetValue: "0",
    currentValue: ({ settings }) => settings.max_attempts || null,
  },
  {
    name: "dead_letters",
    cliOption: "--dlq",
    label: "Dead-letter topic",
    hint: "The topic must already exist.",
    placeholder: "none",
    currentValue: ({ settings }) => settings.dead_letter_topic,
  },
  {
    name: "backoff",
    cliOption: "--backoff",
    label: "Retry backoff",
    hint: "The initial and the maximum delay. The delay doubles after each failure.",
    placeholder: "1s..10m",
    cliResetValue: "1s..10m",
    currentValue: ({ settings }) =>
      `${formatExactDuration(settings.backoff_initial_ms)}..${formatExactDuration(settings.backoff_max_ms)}`,
  },
  {
    name: "rate",
    cliOption: "--rate",
    label: "Rate limit",
    hint: "The limit on deliveries across all workers and brokers, such as 10/s or 100/m. Retries count.",
    placeholder: "unlimited",
    cliResetValue: "none",
    currentValue: ({ settings }) => settings.rate,
  },
  {
    name: "ttl",
    cliOption: "--ttl",
    label: "Time to live (TTL)",
    placeholder: "unlimited",
    cliResetValue: "none",
    currentValue: ({ settings }) => settings.ttl_ms && formatExactDuration(settings.ttl_ms),
  },
  {
    name: "filter",
    cliOption: "--filter",
    label: "Filter",
    hint: 'Only matching records are delivered. Example: key = 7 and header.type ~ "order-*"',
    placeholder: "none",
    currentValue: ({ settings }) => settings.filter,
  },
];

/** @type {QueueSetting[]} */
const HTTP_SETTINGS = [
  {
    name: "batch",
    cliOption: "--batch",
    label: "Batch size (records per request)",
    hint: "With a batch size of 1, the request body is the record's value. With a larger size, the body is a JSON array of records.",
    placeholder: "1",
    cliResetValue: "1",
    currentValue: ({ endpoint }) => endpoint?.batch,
  },
  {
    name: "log_topic",
    cliOption: "--log-topic",
    label: "Log topic",
    hint: "Every delivery attempt is written to this topic, which must already exist.",
    placeholder: "none",
    cliResetValue: "none",
    currentValue: ({ settings }) => settings.log_topic,
  },
  {
    name: "timeout",
    cliOption: "--request-timeout",
    label: "Request timeout",
    placeholder: "15s",
    cliResetValue: "15s",
    currentValue: ({ endpoint }) => endpoint && formatExactDuration(endpoint.timeout_ms),
  },
  {
    name: "connect_timeout",
    cliOption: "--connect-timeout",
    label: "Connect timeout",
    placeholder: "3s",
    cliResetValue: "3s",
    currentValue: ({ endpoint }) => endpoint && formatExactDuration(endpoint.connect_timeout_ms),
  },
  {
    name: "max_in_flight",
    cliOption: "--max-in-flight",
    label: "Max requests in flight",
    placeholder: "adaptive",
    cliResetValue: "0",
    currentValue: ({ endpoint }) => endpoint?.max_in_flight || null,
  },
  {
    name: "probe_every",
    cliOption: "--probe-every",
    label: "Connection probe interval",
    hint: "How often to check that an idle endpoint is reachable. Enter none to disable probes.",
    placeholder: "15s",
    cliResetValue: "15s",
    currentValue: ({ endpoint }) =>
      endpoint && (endpoint.probe_every_ms ? formatExactDuration(endpoint.probe_every_ms) : "none"),
  },
  {
    name: "decode",
    cliOption: "--decode",
    label: "Decode records",
    hint: "Send records that have a registered schema as JSON.",
    isFlag: true,
    currentValue: ({ endpoint }) => endpoint?.decode || null,
  },
];

const DURATION_SETTING_NAMES = ["lease", "backoff", "ttl", "timeout", "connect_timeout", "probe_every"];
/** A topic name is a string even if it has only digits. */
const TOPIC_SETTING_NAMES = ["dead_letters", "log_topic"];

export const QUEUE_SETTINGS = [LEASE_SETTING, ...DELIVERY_SETTINGS];
export const WEBHOOK_SETTINGS = [...DELIVERY_SETTINGS, ...HTTP_SETTINGS];
export const ROUTE_SETTINGS = DELIVERY_SETTINGS;

/**
 * Creates the form fields for a list of settings. Unchanged settings are not sent, and a field that the user clears
 * resets its setting to the default.
 * @param {QueueSetting[]} settings
 * @param {Queue} [queue] provides the initial values when an existing queue is edited
 */
export function settingsForm(settings, queue) {
  const initialValues = new Map(
    settings.map((setting) => [setting.name, String((queue && setting.currentValue(queue)) ?? "")]),
  );
  const changedSettings = (/** @type {Record<string, string>} */ values) =>
    settings
      .map((setting) => ({ ...setting, text: (values[setting.name] ?? "").trim() }))
      .filter(({ name, text }) => text !== initialValues.get(name));
  return {
    fields: settings.map(({ name, label, hint, placeholder, isFlag }) =>
      formField(
        label,
        isFlag
          ? selectInput(
              name,
              [
                ["", "No"],
                ["true", "Yes"],
              ],
              initialValues.get(name),
            )
          : h("input", { name, value: initialValues.get(name), placeholder, spellcheck: "false", autocomplete: "off" }),
        hint,
      ),
    ),
    /**
     * Throws if a changed duration has no unit.
     * @param {Record<string, string>} values
     */
    validate: (values) => {
      for (const { name, label, text } of changedSettings(values))
        if (DURATION_SETTING_NAMES.includes(name)) requireDurationUnit(label, text);
    },
    /**
     * Returns the changed settings as fields of a request body.
     * @param {Record<string, string>} values
     */
    buildBody: (values) =>
      Object.fromEntries(changedSettings(values).map((setting) => [setting.name, toRequestValue(setting)])),
    /**
     * Returns the changed settings as CLI options, or undefined if an option cannot express one of the changes.
     * @param {Record<string, string>} values
     */
    cliOptions: (values) => {
      const options = changedSettings(values).map(({ cliOption, text, cliResetValue, isFlag }) =>
        isFlag ? [text ? cliOption : cliOption.replace("--", "--no-"), true] : [cliOption, text || cliResetValue],
      );
      return options.some(([, value]) => value === undefined)
        ? undefined
        : /** @type {[string, string | true][]} */ (options);
    },
  };
}

/**
 * Converts the text of a form field to its JSON value. Null resets the setting.
 * @param {QueueSetting & { text: string }} setting
 */
function toRequestValue({ name, text, isFlag }) {
  if (isFlag) return text !== "";
  if (text === "") return null;
  return /^\d+$/.test(text) && !TOPIC_SETTING_NAMES.includes(name) ? Number(text) : text;
}

/**
 * Splits a list of topic names that are separated by commas or spaces.
 * @param {string | undefined} text
 */
export function parseTopicList(text = "") {
  return text.split(/[\s,]+/).filter((name) => name !== "");
}
