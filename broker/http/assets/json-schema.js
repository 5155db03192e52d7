// Helpers for the subset of JSON Schema that the broker's OpenAPI document uses.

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
 * Resolves `$ref`, and unwraps the `anyOf` with `null` that marks an optional value.
 * @param {Schema} schema
 * @param {Schemas} schemas
 * @returns {Schema}
 */
export function resolveSchema(schema, schemas) {
  const { $ref, anyOf, ...ownKeywords } = schema;
  if ($ref) return { ...resolveSchema(schemas[$ref.slice($ref.lastIndexOf("/") + 1)] ?? {}, schemas), ...ownKeywords };
  const [first, ...others] = (anyOf ?? []).filter(({ type }) => type !== "null");
  return first && others.length === 0 ? { ...resolveSchema(first, schemas), ...ownKeywords } : schema;
}

/**
 * Returns the schema's only non-null type, or `any` if it has none or several.
 * @param {Schema} schema
 */
export function schemaType({ type }) {
  const [first, ...others] = [type ?? []].flat().filter((name) => name !== "null");
  return first && others.length === 0 ? first : "any";
}

/**
 * Returns the allowed strings of an enum schema, or an empty array for any other schema.
 * @param {Schema} schema
 * @returns {string[]}
 */
export function enumValues({ enum: enumerated, oneOf }) {
  const values = enumerated ?? oneOf?.map((variant) => variant.const) ?? [];
  return values.filter((value) => typeof value === "string");
}

/**
 * Generates an example value for a schema.
 * @param {Schema} unresolved
 * @param {Schemas} schemas
 * @returns {unknown}
 */
export function exampleValue(unresolved, schemas) {
  const schema = resolveSchema(unresolved, schemas);
  const [example] = schema.examples ?? enumValues(schema);
  if (example !== undefined) return example;
  if (schema.anyOf?.[0]) return exampleValue(schema.anyOf[0], schemas);
  const { items, properties = {}, required = [], additionalProperties } = schema;
  switch (schemaType(schema)) {
    case "array":
      return [exampleValue(items ?? {}, schemas)];
    case "object":
      if (typeof additionalProperties === "object") return { name: exampleValue(additionalProperties, schemas) };
      return Object.fromEntries(required.map((name) => [name, exampleValue(properties[name] ?? {}, schemas)]));
    case "boolean":
      return true;
    case "integer":
    case "number":
      return schema.minimum ?? 0;
    default:
      return "text";
  }
}
