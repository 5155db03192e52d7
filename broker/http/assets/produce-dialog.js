// The dialog that produces a record.

import { apiRequest, apiUrl } from "./api.js";
import { announce, formField, openDialog, selectInput } from "./components.js";
import { h, setChildren } from "./dom.js";
import { formToRecord, recordToForm, schemaFields } from "./record-form.js";
import { registryGet } from "./schema-registry.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** Dispatched on the document after a record is produced, so that pages that list records can reload. */
export const RECORD_PRODUCED_EVENT = "altair:record-produced";

/** Browsers are slow with longer lists. Any other subject can still be typed. */
const MAX_SUGGESTED_SUBJECTS = 1000;

/** @param {Partial<import("./api.js").TopicRecord>} [template] provides the initial values of the fields */
export function openProduceDialog(template = {}) {
  const initial = recordToForm(template);
  const resultView = h("div", { role: "status" });
  // A retry with the same body reuses the idempotency key, so that a lost response does not cause a duplicate.
  let pending = { body: "", idempotencyKey: "" };
  const { form } = openDialog({
    title: "Produce record",
    submitLabel: "Produce",
    closeLabel: "Close",
    content: [
      formField(
        "Topic",
        h("input", { name: "topic", required: true, value: initial.topic, spellcheck: "false", autocomplete: "off" }),
      ),
      formField(
        "Key",
        h("input", { name: "key", value: initial.key, spellcheck: "false", autocomplete: "off" }),
        "Records with the same key stay in order. Records without a key are spread across the partitions.",
      ),
      formField(
        "Value",
        h("textarea", { name: "value", rows: 6, spellcheck: "false" }, initial.value),
        "Press Ctrl+Enter to produce the record.",
      ),
      schemaInputs(),
      h(
        "details",
        { open: initial.headers !== "" || initial.valueFormat !== "text" || initial.keyFormat !== "text" },
        h("summary", null, "Headers, delay and formats"),
        formField(
          "Headers",
          h("textarea", { name: "headers", rows: 2, spellcheck: "false", placeholder: "name: value" }, initial.headers),
          "One header per line. For a binary value, use two colons and base64, as in name:: AAE=",
        ),
        formField(
          "Delay",
          h("input", { name: "delay", placeholder: "none", spellcheck: "false", autocomplete: "off" }),
          "For example 10m. Until the delay has passed, the record is listed under Delayed records, where you can cancel it.",
        ),
        formField(
          "Value format",
          selectInput(
            "valueFormat",
            [
              ["text", "Text or JSON"],
              ["base64", "Binary (base64)"],
              ["none", "Null (tombstone)"],
            ],
            initial.valueFormat,
          ),
        ),
        formField(
          "Key format",
          selectInput(
            "keyFormat",
            [
              ["text", "Text"],
              ["base64", "Binary (base64)"],
            ],
            initial.keyFormat,
          ),
        ),
      ),
    ],
    footer: resultView,
    commands: (values) => equivalentCommands(values, template),
    onSubmit: async (values) => {
      const body = { ...buildBody(values, template), ...schemaFields(values) };
      const json = JSON.stringify(body);
      if (pending.body !== json) pending = { body: json, idempotencyKey: randomIdempotencyKey() };
      const receipt = await apiRequest("POST", apiUrl(["messages"]), {
        body,
        headers: { "idempotency-key": pending.idempotencyKey },
      });
      pending = { body: "", idempotencyKey: "" };
      const resultText = receipt.schedule_id
        ? `Scheduled as delayed record ${receipt.schedule_id}.`
        : `Produced to partition ${receipt.partition} at offset ${receipt.offset}.`;
      setChildren(resultView, h("p", { class: "success" }, resultText));
      const valueInput = form.elements.namedItem("value");
      if (valueInput instanceof HTMLTextAreaElement) valueInput.select();
      announce("Record produced");
      document.dispatchEvent(new Event(RECORD_PRODUCED_EVENT));
      return false;
    },
  });
  const initialFocus = form.elements.namedItem(template.topic ? "value" : "topic");
  if (initialFocus instanceof HTMLElement) initialFocus.focus();
}

/** Creates the inputs for the subjects. The suggestions are loaded when the user opens the section. */
function schemaInputs() {
  const suggestions = h("datalist", { id: "subjects" });
  const ontoggle = async () => {
    /** @type {string[]} */
    const subjects = await registryGet(["subjects"], { limit: MAX_SUGGESTED_SUBJECTS }).catch(() => []);
    setChildren(
      suggestions,
      subjects.map((value) => h("option", { value })),
    );
  };
  const input = (/** @type {string} */ name) =>
    h("input", { name, list: "subjects", placeholder: "none", spellcheck: "false", autocomplete: "off" });
  return h(
    "details",
    { ontoggle },
    h("summary", null, "Encode with a schema"),
    formField(
      "Value schema",
      input("schema"),
      "A subject, such as orders-value. Its latest version encodes the value, which must be JSON.",
    ),
    formField("Key schema", input("keySchema"), "A subject for the key. The key must be JSON, so quote strings."),
    suggestions,
  );
}

/**
 * Builds the request body: the record and its optional delay.
 * @param {Record<string, string>} values
 * @param {Partial<import("./api.js").TopicRecord>} template
 */
function buildBody(values, template) {
  const delay = values.delay?.trim();
  return { ...formToRecord(values, template), ...(delay ? { delay } : {}) };
}

/**
 * @param {Record<string, string>} values
 * @param {Partial<import("./api.js").TopicRecord>} template
 */
function equivalentCommands(values, template) {
  const { value = "", valueFormat, keyFormat, key, schema, keySchema } = values;
  const body = buildBody(values, template);
  let curl;
  try {
    curl = [curlCommand("POST", apiUrl(["messages"]), { ...body, ...schemaFields(values) })];
  } catch {
    // The user is still typing the JSON. Submitting the form reports the error.
    curl = /** @type {string[]} */ ([]);
  }
  const { topic, headers = [] } = body;
  // The arguments of `altair-cli produce` can only be text.
  if (valueFormat !== "text" || keyFormat !== "text" || headers.some((header) => header.value_base64 !== undefined))
    return curl;
  /** @type {[string, string][]} */
  const headerOptions = headers.map((header) => ["--header", `${header.key}=${header.value}`]);
  return [
    cliCommand(
      "produce",
      topic || "TOPIC",
      value,
      ["--key", key],
      ["--delay", body.delay],
      ["--schema", schema],
      ["--key-schema", key && keySchema],
      ...headerOptions,
    ),
    ...curl,
  ];
}

/** Does not use `crypto.randomUUID`, which browsers do not provide on plain HTTP. */
function randomIdempotencyKey() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
