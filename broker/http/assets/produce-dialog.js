// The dialog that writes a message.

import { address, call } from "./api.js";
import { choice, dialog, field, say } from "./components.js";
import { h, show } from "./dom.js";
import { fieldsOf, messageOf } from "./record-form.js";
import { cli, curl } from "./shell-commands.js";

/** Tells the document that a message was written: a page that shows messages reads again. */
export const WRITTEN = "altair:written";

/** @param {Partial<import("./api.js").Message>} [like] what the fields begin with */
export function write(like = {}) {
  const first = fieldsOf(like);
  const done = h("div", { role: "status" });
  // The same key for the same message: pressed again after a lost answer, the broker writes it once.
  let once = { body: "", key: "" };
  const { form: fields } = dialog({
    title: "Write a message",
    action: "Write",
    close: "Close",
    content: [
      field(
        "Topic",
        h("input", { name: "topic", required: true, value: first.topic, spellcheck: "false", autocomplete: "off" }),
      ),
      field(
        "Key",
        h("input", { name: "key", value: first.key, spellcheck: "false", autocomplete: "off" }),
        "Messages of one key stay in order. Without one they are spread over the partitions.",
      ),
      field(
        "Value",
        h("textarea", { name: "value", rows: 6, spellcheck: "false" }, first.value),
        "Ctrl+Enter writes it.",
      ),
      h(
        "details",
        { open: first.headers !== "" || first.form !== "text" || first.keyForm !== "text" },
        h("summary", null, "Headers and more"),
        field(
          "Headers",
          h("textarea", { name: "headers", rows: 2, spellcheck: "false", placeholder: "name: value" }, first.headers),
          "One a line. Bytes go in base64 behind two colons, as in name:: AAE=",
        ),
        field(
          "Appears after",
          h("input", { name: "delay", placeholder: "at once", spellcheck: "false", autocomplete: "off" }),
          "For example 10m. Until then it waits among the scheduled messages, where it can be cancelled.",
        ),
        field(
          "The value is",
          choice(
            "form",
            [
              ["text", "text, also JSON"],
              ["base64", "base64 of bytes"],
              ["none", "none: only a key and headers"],
            ],
            first.form,
          ),
        ),
        field(
          "The key is",
          choice(
            "keyForm",
            [
              ["text", "text"],
              ["base64", "base64 of bytes"],
            ],
            first.keyForm,
          ),
        ),
      ),
    ],
    status: done,
    lines: (values) => lines(values, bodyOf(values, like)),
    act: async (values) => {
      const body = bodyOf(values, like);
      const text = JSON.stringify(body);
      if (once.body !== text) once = { body: text, key: random() };
      const receipt = await call("POST", address(["messages"]), { body, headers: { "idempotency-key": once.key } });
      once = { body: "", key: "" };
      const place = receipt.schedule_id
        ? `It waits for its time under the id ${receipt.schedule_id}.`
        : `Written to partition ${receipt.partition} at offset ${receipt.offset}.`;
      show(done, h("p", { class: "done" }, place));
      const value = fields.elements.namedItem("value");
      if (value instanceof HTMLTextAreaElement) value.select();
      say("Written");
      document.dispatchEvent(new Event(WRITTEN));
      return false;
    },
  });
  const missing = fields.elements.namedItem(like.topic ? "value" : "topic");
  if (missing instanceof HTMLElement) missing.focus();
}

/** The message to send, with its time. @param {Record<string, string>} values @param {Partial<import("./api.js").Message>} like */
function bodyOf(values, like) {
  const delay = values.delay?.trim();
  return { ...messageOf(values, like), ...(delay ? { delay } : {}) };
}

/** @param {Record<string, string>} values @param {ReturnType<typeof bodyOf>} body */
function lines({ value = "", form, keyForm, key }, body) {
  const same = curl("POST", address(["messages"]), body);
  const { topic, headers = [] } = body;
  // The program takes text only.
  if (form !== "text" || keyForm !== "text" || headers.some((header) => header.value_base64 !== undefined))
    return [same];
  /** @type {[string, string][]} */
  const options = headers.map((header) => ["--header", `${header.key}=${header.value}`]);
  return [cli("produce", topic || "TOPIC", value, ["--key", key], ["--delay", body.delay], ...options), same];
}

/** Random letters; `crypto.randomUUID` is missing on pages without https. */
function random() {
  return [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}
