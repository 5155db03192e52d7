// What somebody looks for, as it is typed: a text, or conditions such as `value.order = 4711`.

const FIELD = String.raw`(?:key|value(?:\.[^\s=~!()]+)?|headers?\.[^\s=~!()]+)`;
const CONDITIONS = new RegExp(String.raw`^(?:not\s+|\(\s*)*(?:${FIELD}\s*(?:!?=|[~<>])|(?:value|headers?)\.\S+$)`, "i");

/**
 * As the broker wants to hear it.
 * @param {string} typed
 * @returns {{ text?: string, filter?: string }}
 */
export function wanted(typed) {
  const asked = typed.trim();
  if (asked === "") return {};
  return CONDITIONS.test(asked) ? { filter: asked } : { text: asked };
}

/** `order = 4711` as a condition on a field of the value; empty if the text is nothing like that. @param {string} text */
export function fieldIn(text) {
  const parts = /^([\w.-]+)\s*[=:]\s*(\S.*)$/.exec(text);
  return parts ? `value.${parts[1]} = ${quoted(parts[2] ?? "")}` : "";
}

/** A text as conditions have it. @param {string} text */
export function quoted(text) {
  return /^[\w.-]+$/.test(text) ? text : `"${text.replace(/[\\"]/g, "\\$&")}"`;
}

/** What the address of the page asks for; older ones have a name for each field. @param {URLSearchParams} query */
export function typedIn(query) {
  const header = query.get("header")?.split(/:(.*)/s);
  const old = [
    query.has("key") && `key = ${quoted(query.get("key") ?? "")}`,
    header?.[0] && `header.${header[0]}${header[1] === undefined ? "" : ` = ${quoted(header[1])}`}`,
    query.get("contains") && `value ~ ${quoted(`*${query.get("contains")}*`)}`,
  ];
  return query.get("find") ?? old.filter(Boolean).join(" and ");
}
