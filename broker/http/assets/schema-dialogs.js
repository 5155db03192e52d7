// The dialogs that register a schema, change the registry's settings, and delete a version or a subject.

import { apiRequest, ignoreStatus } from "./api.js";
import { errorBox, formField, formValues, openDialog, selectInput, statusBadge, toSentence } from "./components.js";
import { h, setChildren } from "./dom.js";
import { navigate, pageUrl } from "./hash-routes.js";
import { registryUrl, SCHEMA_FORMATS } from "./schema-registry.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {import("./schema-registry.js").SchemaSettings} SchemaSettings */

const NO_AUTOCORRECT = { spellcheck: "false", autocomplete: "off", autocapitalize: "off" };
/** The option that removes a subject's own setting. */
const INHERIT = "inherit";
/** @type {{ name: keyof SchemaSettings, route: string, label: string, choices: string[], hint: string }[]} */
const SETTINGS = [
  {
    name: "compatibility",
    route: "config",
    label: "Compatibility",
    choices: [...["BACKWARD", "FORWARD", "FULL"].flatMap((level) => [level, `${level}_TRANSITIVE`]), "NONE"],
    hint: "BACKWARD: a new version can read data written with the previous version. FORWARD: the previous version can read data written with the new one. FULL: both. The TRANSITIVE levels check all earlier versions.",
  },
  {
    name: "mode",
    route: "mode",
    label: "Mode",
    choices: ["READWRITE", "READONLY", "IMPORT"],
    hint: "READONLY rejects changes. IMPORT accepts only schemas with explicit IDs, and does not check compatibility.",
  },
];

/** @param {Partial<import("./schema-registry.js").SchemaVersion>} [template] provides the initial values */
export function openRegisterDialog({ subject, schema, schemaType, references = [] } = {}) {
  const checkResult = h("div", { role: "status" });
  const referenceLines = references.map((entry) => `${entry.name}=${entry.subject}:${entry.version}`).join("\n");
  /** @type {[string, string][]} */
  const formats = Object.entries(SCHEMA_FORMATS).map(([type, { label }]) => [type, label]);
  const check = async () => {
    const values = formValues(form);
    const result = await checkCompatibility(values).catch((error) => errorBox(error));
    // The result is outdated if the user has edited the form in the meantime.
    if (JSON.stringify(values) === JSON.stringify(formValues(form))) setChildren(checkResult, result);
    checkResult.scrollIntoView({ block: "center" });
  };
  const { form } = openDialog({
    title: "Register schema",
    submitLabel: "Register",
    content: [
      formField(
        "Subject",
        h("input", { name: "subject", required: true, value: subject, ...NO_AUTOCORRECT }),
        "For a topic named orders, serializers and schema validation use the subjects orders-value and orders-key.",
      ),
      formField("Format", selectInput("schemaType", formats, schemaType)),
      formField("Schema", h("textarea", { name: "schema", rows: 10, spellcheck: "false" }, schema)),
      formField(
        "References",
        h("textarea", { name: "references", rows: 2, spellcheck: "false" }, referenceLines),
        "One per line, as NAME=SUBJECT:VERSION. NAME is the Avro type, the Protobuf import or the $ref.",
      ),
      h("p", null, h("button", { type: "button", onclick: check }, "Check compatibility")),
      checkResult,
    ],
    onChange: () => setChildren(checkResult),
    commands: (values) => [
      cliCommand(
        "schema register",
        values.subject || "SUBJECT",
        ["--file", `schema.${SCHEMA_FORMATS[values.schemaType ?? ""]?.extension}`],
        ...nonEmptyLines(values.references).map((line) => /** @type {[string, string]} */ (["--reference", line])),
      ),
    ],
    onSubmit: async (values) => {
      const [name, body] = [values.subject ?? "", buildSchemaBody(values)];
      await apiRequest("POST", registryUrl(["subjects", name, "versions"]), { body });
      // The schema may be an existing version instead of the latest one.
      const { version } = await apiRequest("POST", registryUrl(["subjects", name]), { body });
      navigate(pageUrl(["schemas", name], { version }));
    },
  });
}

/** @param {Record<string, string>} values */
async function checkCompatibility(values) {
  const url = registryUrl(["compatibility", "subjects", values.subject ?? "", "versions"], { verbose: "true" });
  /** @type {{ is_compatible: boolean, messages?: string[] }} */
  const { is_compatible: isCompatible, messages = [] } = await apiRequest("POST", url, {
    body: buildSchemaBody(values),
  });
  return [
    h("p", null, isCompatible ? statusBadge("good", "Compatible") : statusBadge("bad", "Not compatible")),
    messages.map((message) => h("p", { class: "wrap" }, toSentence(message))),
  ];
}

/** @param {Record<string, string>} values */
function buildSchemaBody({ schema, schemaType, references }) {
  const parseReference = (/** @type {string} */ line) => {
    const [, name, subject, version] = /^([^=]+)=(.+):(\d+)$/.exec(line) ?? [];
    if (!version) throw new Error(`the reference "${line}" must have the form NAME=SUBJECT:VERSION`);
    return { name, subject, version: Number(version) };
  };
  return { schema, schemaType, references: nonEmptyLines(references).map(parseReference) };
}

function nonEmptyLines(text = "") {
  return text
    .split("\n")
    .map((line) => line.trim())
    .filter(Boolean);
}

/**
 * @param {string | undefined} subject undefined for the global settings
 * @param {SchemaSettings} current
 * @param {() => void} refresh
 */
export function openSettingsDialog(subject, current, refresh) {
  const scope = subject === undefined ? [] : [subject];
  const changes = (/** @type {Record<string, string>} */ values) =>
    SETTINGS.filter(({ name }) => values[name]).map(({ name, route }) => ({
      name,
      value: values[name],
      url: registryUrl([route, ...scope]),
    }));
  openDialog({
    title: subject === undefined ? "Global schema settings" : `Settings of ${subject}`,
    submitLabel: "Save",
    content: SETTINGS.map(({ name, label, choices, hint }) => {
      const options = /** @type {[string, string][]} */ ([
        ["", `Unchanged (${current[name] ?? "unknown"})`],
        ...choices.map((choice) => [choice, choice]),
        ...scope.map(() => [INHERIT, "Use the global setting"]),
      ]);
      return formField(label, selectInput(name, options), hint);
    }),
    commands: (values) => {
      const commands = changes(values).map(({ name, value, url }) =>
        value === INHERIT ? curlCommand("DELETE", url) : cliCommand("schema config", ...scope, [`--${name}`, value]),
      );
      return commands.length > 0 ? commands : [cliCommand("schema config", ...scope)];
    },
    onSubmit: async (values) => {
      // A read-only subject rejects other changes, so the mode is set last if it becomes READONLY, and otherwise first.
      const ordered = values.mode === "READONLY" ? changes(values) : changes(values).reverse();
      try {
        for (const { name, value, url } of ordered) {
          if (value === INHERIT) await apiRequest("DELETE", url).catch(ignoreStatus(404));
          else await apiRequest("PUT", url, { body: { [name]: value } });
        }
      } finally {
        refresh();
      }
    },
  });
}

/**
 * Asks for confirmation, then deletes one version, or the whole subject if `version` is undefined.
 * @param {{ subject: string, version: number | undefined, isPermanent: boolean, isOnlyVersion: boolean }} target
 */
export function openDeleteDialog({ subject, version, isPermanent, isOnlyVersion }) {
  const versionPath = version === undefined ? [] : ["versions", String(version)];
  const url = registryUrl(["subjects", subject, ...versionPath], isPermanent ? { permanent: "true" } : {});
  openDialog({
    title: `Delete ${version === undefined ? "" : `version ${version} of `}${subject}?`,
    submitLabel: isPermanent ? "Delete permanently" : "Delete",
    isDestructive: true,
    content: h(
      "p",
      null,
      isPermanent
        ? "Records that use a deleted schema can no longer be decoded, unless another subject has the same schema. This cannot be undone."
        : "Existing records can still be decoded. Topics that validate schemas reject new records that use a deleted version.",
    ),
    commands: () => [
      cliCommand("schema delete", subject, ["--version", version], ["--permanent", isPermanent]),
      curlCommand("DELETE", url),
    ],
    onSubmit: async () => {
      await apiRequest("DELETE", url);
      const isSubjectGone = isPermanent && (version === undefined || isOnlyVersion);
      navigate(pageUrl(isSubjectGone ? ["schemas"] : ["schemas", subject]));
    },
  });
}
