// Shows the differences between two versions of a schema.

import { commandBlock } from "./components.js";
import { h } from "./dom.js";
import { formatNumber, pluralize } from "./format.js";
import { indentJson, tokenizeJson } from "./json-fields.js";
import { collapseUnchanged, diffLines, MAX_EDITS } from "./line-diff.js";
import { formatLabel } from "./schema-registry.js";
import { cliCommand } from "./shell-commands.js";

/** @typedef {import("./schema-registry.js").SchemaVersion} SchemaVersion */

const MARKERS = { unchanged: " ", added: "+", removed: "-", collapsed: "…" };

/**
 * Renders the changes from the older version to the newer one.
 * @param {SchemaVersion} first
 * @param {SchemaVersion} second
 */
export function schemaDiff(first, second) {
  const [older, newer] = first.version < second.version ? [first, second] : [second, first];
  const lines = diffLines(schemaLines(older), schemaLines(newer));
  const count = (/** @type {string} */ kind) => lines?.filter((line) => line.kind === kind).length ?? 0;
  const summary = lines
    ? `${pluralize(count("added"), "line")} added, ${formatNumber(count("removed"))} removed.`
    : `more than ${formatNumber(MAX_EDITS)} lines differ. Compare the output of these commands instead.`;
  const rows = collapseUnchanged(lines ?? []).map(({ kind, text }) =>
    h("span", { class: kind }, `${MARKERS[kind]} ${text}`),
  );
  return [
    h("p", null, `From version ${older.version} to version ${newer.version}: ${summary}`),
    lines && h("div", { class: "payload" }, h("pre", { tabindex: 0, class: "diff" }, rows)),
    commandBlock(
      ...[older, newer].map(({ subject, version }) => cliCommand("schema get", subject, ["--version", version])),
    ),
  ];
}

/**
 * Includes the format and the references, because two versions can differ in nothing else. JSON is reindented, because
 * clients usually register it as one line.
 * @param {SchemaVersion} schema
 */
function schemaLines(schema) {
  const tokens = tokenizeJson(schema.schema);
  const text = tokens ? Array.from(indentJson(tokens), ({ space, token }) => space + token).join("") : schema.schema;
  return [
    `// Format: ${formatLabel(schema)}`,
    ...(schema.references ?? []).map(
      ({ name, subject, version }) => `// Reference ${name}: ${subject}, version ${version}`,
    ),
    ...text.trimEnd().split(/\r?\n/),
  ];
}
