// Reads JSON Schema, as far as the broker's description of its interface uses it.

/**
 * @typedef {object} Schema
 * @property {string | string[]} [type]
 * @property {string} [description]
 * @property {string} [$ref]
 * @property {Schema[]} [anyOf]
 * @property {{ const?: unknown }[]} [oneOf]
 * @property {unknown[]} [enum]
 * @property {unknown[]} [examples]
 * @property {number} [minimum]
 * @property {Schema} [items]
 * @property {Record<string, Schema>} [properties]
 * @property {string[]} [required]
 * @property {Schema | boolean} [additionalProperties]
 */
/** @typedef {Record<string, Schema>} Schemas by name */

/**
 * The schema with what it refers to, and without the null that stands for what is left out.
 * @param {Schema} schema
 * @param {Schemas} all
 * @returns {Schema}
 */
export function whole(schema, all) {
  const { $ref, anyOf, ...own } = schema;
  if ($ref) return { ...whole(all[$ref.slice($ref.lastIndexOf("/") + 1)] ?? {}, all), ...own };
  const [first, ...others] = (anyOf ?? []).filter(({ type }) => type !== "null");
  return first && others.length === 0 ? { ...whole(first, all), ...own } : schema;
}

/** The type of its values; `any` if there are several. @param {Schema} schema */
export function kind({ type }) {
  const [first, ...others] = [type ?? []].flat().filter((one) => one !== "null");
  return first && others.length === 0 ? first : "any";
}

/** The words that it allows; none if it allows any. @param {Schema} schema @returns {string[]} */
export function words({ enum: listed, oneOf }) {
  const all = listed ?? oneOf?.map((one) => one.const) ?? [];
  return all.filter((one) => typeof one === "string");
}

/**
 * A value that shows what may stand there.
 * @param {Schema} given
 * @param {Schemas} all
 * @returns {unknown}
 */
export function example(given, all) {
  const schema = whole(given, all);
  const [shown] = schema.examples ?? words(schema);
  if (shown !== undefined) return shown;
  if (schema.anyOf?.[0]) return example(schema.anyOf[0], all);
  const { items, properties = {}, required = [], additionalProperties: others } = schema;
  switch (kind(schema)) {
    case "array":
      return [example(items ?? {}, all)];
    case "object":
      if (typeof others === "object") return { name: example(others, all) };
      return Object.fromEntries(required.map((name) => [name, example(properties[name] ?? {}, all)]));
    case "boolean":
      return true;
    case "integer":
    case "number":
      return schema.minimum ?? 0;
    default:
      return "text";
  }
}
