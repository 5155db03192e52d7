// Flattens a JSON record value into dotted field paths, such as `customer.name`. Record lists can show these fields as
// columns. Also parses and indents JSON without rounding large integers.

const MAX_FIELDS = 200;

/**
 * A `JSON.parse` reviver that wraps each number as `{ numberSource }`, because large numbers would lose digits as
 * JavaScript numbers.
 * @param {string} _key
 * @param {unknown} value
 * @param {{ source?: string }} [context]
 */
function keepNumberSource(_key, value, context) {
  return typeof value === "number" && context?.source ? { numberSource: context.source } : value;
}

/**
 * Returns the text of each field by its path, or an empty map if `text` is not a JSON object. An array is represented
 * by its first element.
 * @param {string | null | undefined} text
 * @returns {Map<string, string>}
 */
export function flattenJson(text) {
  /** @type {Map<string, string>} */
  const fields = new Map();
  if (!text?.trimStart().startsWith("{")) return fields;
  /**
   * @param {unknown} value
   * @param {string} path
   */
  const visit = (value, path) => {
    if (fields.size >= MAX_FIELDS) return;
    if (Array.isArray(value)) visit(value[0], path);
    else if (
      value !== null &&
      typeof value === "object" &&
      !("numberSource" in value && Object.keys(value).length === 1)
    )
      for (const [name, child] of Object.entries(value)) visit(child, path ? `${path}.${name}` : name);
    else if (path && value !== undefined)
      fields.set(
        path,
        String(value !== null && typeof value === "object" ? Reflect.get(value, "numberSource") : value),
      );
  };
  try {
    visit(JSON.parse(text, keepNumberSource), "");
  } catch {
    // The text starts with a brace, but is not valid JSON.
  }
  return fields;
}

/**
 * Parses JSON so that `JSON.stringify` restores the exact digits of integers beyond 2^53, in browsers that support it.
 * @param {string} text
 * @param {string} [numericField] the name of fields that must remain ordinary numbers
 */
export function parseJsonExactly(text, numericField) {
  const rawJson = Reflect.get(JSON, "rawJSON");
  return JSON.parse(text, (key, value, /** @type {{ source?: string } | undefined} */ context = undefined) => {
    const isRounded = typeof value === "number" && Math.abs(value) > Number.MAX_SAFE_INTEGER && key !== numericField;
    return isRounded && rawJson && context?.source ? rawJson(context.source) : value;
  });
}

/**
 * Splits a JSON object or array into tokens, or returns undefined for any other text. Tokens are copied verbatim,
 * because parsing and serializing would change large numbers.
 * @param {string} text
 * @returns {string[] | undefined}
 */
export function tokenizeJson(text) {
  if (!/^\s*[{[]/.test(text)) return undefined;
  try {
    JSON.parse(text);
  } catch {
    return undefined;
  }
  return text.match(/"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g) ?? [];
}

/**
 * Yields each token with the white space that precedes it in pretty-printed JSON.
 * @param {string[]} tokens
 */
export function* indentJson(tokens) {
  let depth = 0;
  for (const [index, token] of tokens.entries()) {
    const previous = tokens[index - 1];
    const depthChange = Number(previous === "{" || previous === "[") - Number(token === "}" || token === "]");
    depth += depthChange;
    const lineBreak = depthChange !== 0 || previous === "," ? `\n${"  ".repeat(Math.min(depth, 40))}` : "";
    yield { space: previous === ":" ? " " : lineBreak, token, isProperty: tokens[index + 1] === ":" };
  }
}
