// Fields of values that are JSON, by their paths: who.name. Lists show them as columns, and searches ask for them.

const MOST = 200;

/** Numbers as they were written: JavaScript's own would lose digits. @param {string} _ @param {unknown} value @param {{ source?: string }} [context] */
function asWritten(_, value, context) {
  return typeof value === "number" && context?.source ? { written: context.source } : value;
}

/**
 * The fields of a value with their texts; none if it is no JSON object. Of lists the first member stands for all.
 * @param {string | null | undefined} text
 * @returns {Map<string, string>}
 */
export function fieldsOf(text) {
  /** @type {Map<string, string>} */
  const found = new Map();
  if (!text?.trimStart().startsWith("{")) return found;
  /** @param {unknown} value @param {string} path */
  const walk = (value, path) => {
    if (found.size >= MOST) return;
    if (Array.isArray(value)) walk(value[0], path);
    else if (value !== null && typeof value === "object" && !("written" in value && Object.keys(value).length === 1))
      for (const [name, member] of Object.entries(value)) walk(member, path ? `${path}.${name}` : name);
    else if (path && value !== undefined)
      found.set(path, String(value !== null && typeof value === "object" ? Reflect.get(value, "written") : value));
  };
  try {
    walk(JSON.parse(text, asWritten), "");
  } catch {
    // It only looks like JSON.
  }
  return found;
}
