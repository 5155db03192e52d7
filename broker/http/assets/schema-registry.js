// The client for the schema registry's routes, which are served next to the console without a prefix.

import { ApiError, apiRequest, ignoreStatus, resourceUrl } from "./api.js";

/** @typedef {{ name: string, subject: string, version: number }} SchemaReference */
/** @typedef {{ schema: string, schemaType?: string, references?: SchemaReference[] }} Schema */
/** @typedef {Schema & { subject: string, version: number, id: number, deleted?: boolean }} SchemaVersion */
/** @typedef {{ compatibility: string | undefined, mode: string | undefined }} SchemaSettings */

const REGISTRY_BASE_URL = new URL(".", document.baseURI).href.slice(0, -1);

/**
 * The label and the file extension of each format, by its `schemaType`.
 * @type {Record<string, { label: string, extension: string }>}
 */
export const SCHEMA_FORMATS = {
  AVRO: { label: "Avro", extension: "avsc" },
  PROTOBUF: { label: "Protobuf", extension: "proto" },
  JSON: { label: "JSON Schema", extension: "json" },
};

/** @param {Schema} schema */
export function formatLabel({ schemaType = "AVRO" }) {
  return SCHEMA_FORMATS[schemaType]?.label ?? schemaType;
}

/**
 * @param {string[]} segments
 * @param {import("./api.js").Query} [query]
 */
export function registryUrl(segments, query) {
  // Browsers resolve these segments, even if they are escaped, so the request would go to another resource.
  if (segments.some((segment) => /^\.{0,2}$/.test(segment)))
    throw new ApiError({ detail: 'the console needs a subject name that is not empty, "." or ".."' });
  return resourceUrl(REGISTRY_BASE_URL, segments, query);
}

/**
 * @param {string[]} segments
 * @param {import("./api.js").Query} [query]
 * @param {AbortSignal} [signal]
 */
export async function registryGet(segments, query, signal) {
  return apiRequest("GET", registryUrl(segments, query), signal ? { signal } : {});
}

/**
 * Fetches the settings that apply to a subject, or the global settings. A setting that the user has no permission to
 * read is undefined.
 * @param {string | undefined} subject
 * @param {AbortSignal} signal
 * @returns {Promise<SchemaSettings>}
 */
export async function fetchSchemaSettings(subject, signal) {
  const [config, mode] = await Promise.all(
    ["config", "mode"].map((route) =>
      (subject === undefined
        ? registryGet([route], {}, signal)
        : registryGet([route, subject], { defaultToGlobal: "true" }, signal)
      ).catch(ignoreStatus(403)),
    ),
  );
  return { compatibility: config?.compatibilityLevel, mode: mode?.mode };
}
