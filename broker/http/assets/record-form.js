// A message in the fields of a form, and as it is sent from there. What nobody changed goes back byte for byte, also what is no text.

/** @typedef {{ key: string, value?: string | null, value_base64?: string }} Header */
/**
 * @typedef {object} Like a message, or what is known of one
 * @property {string} [topic]
 * @property {string | null} [key]
 * @property {string} [key_base64]
 * @property {string | null} [value]
 * @property {string} [value_base64]
 * @property {Header[]} [headers]
 */

/** What the fields begin with. @param {Like} like */
export function fieldsOf(like) {
  // Fields of one line lose the ends of lines, and an empty one means that there is no key.
  const isPlain = like.key_base64 === undefined && like.key !== "" && !/[\r\n]/.test(like.key ?? "");
  return {
    topic: like.topic ?? "",
    key: isPlain ? (like.key ?? "") : (like.key_base64 ?? base64(like.key ?? "")),
    keyForm: isPlain ? "text" : "base64",
    value: like.value ?? like.value_base64 ?? "",
    form: like.value_base64 === undefined ? (like.value === null ? "none" : "text") : "base64",
    headers: (like.headers ?? []).map(line).join("\n"),
  };
}

/**
 * The message to send.
 * @param {Record<string, string>} fields
 * @param {Like} like what they began with
 * @returns {Like & { topic: string }}
 */
export function messageOf({ topic = "", key = "", keyForm, value = "", form, headers = "" }, like) {
  const sent = readHeaders(headers, like.headers ?? []);
  // A field has its own ends of lines.
  const text = value === like.value?.replace(/\r\n?/g, "\n") ? like.value : value;
  return {
    topic: topic.trim(),
    ...(keyForm === "base64" ? { key_base64: key.trim() } : key === "" ? {} : { key }),
    ...(form === "base64" ? { value_base64: value.trim() } : { value: form === "none" ? null : text }),
    ...(sent.length > 0 ? { headers: sent } : {}),
  };
}

/** @param {Header} header */
function line({ key, value, value_base64: bytes }) {
  const isPlain = bytes === undefined && !/[\r\n]/.test(value ?? "");
  return isPlain ? `${key}: ${value ?? ""}` : `${key}:: ${bytes ?? base64(value ?? "")}`;
}

/** @param {string} text @param {Header[]} before @returns {Header[]} */
function readHeaders(text, before) {
  const known = new Map(before.map((header) => [line(header), header]));
  return text
    .split("\n")
    .filter((one) => one.trim() !== "")
    .map((one) => {
      const [, key = one, colons, value = ""] = /^([^:]*)(::?)(.*)$/s.exec(one) ?? [];
      const bytes = colons === "::" ? { value_base64: value.trim() } : { value: value.trim() };
      return known.get(one) ?? { key: key.trim(), ...bytes };
    });
}

/** @param {string} text */
function base64(text) {
  return btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));
}
