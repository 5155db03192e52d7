// The Schemas pages: the list of subjects, a subject with its versions, and a schema by its ID.

import { ignoreStatus } from "./api.js";
import { commandBlock, copyButton, dataTable, emptyState, statusBadge } from "./components.js";
import { h, setChildren } from "./dom.js";
import { UNKNOWN } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { listPage } from "./list-page.js";
import { permissionButtons } from "./permissions.js";
import { jsonRenderer, textView } from "./record-view.js";
import { openDeleteDialog, openRegisterDialog, openSettingsDialog } from "./schema-dialogs.js";
import { schemaDiff } from "./schema-diff.js";
import { fetchSchemaSettings, formatLabel, registryGet } from "./schema-registry.js";
import { cliCommand } from "./shell-commands.js";

/** @typedef {import("./dom.js").Child} Child */
/** @typedef {import("./page.js").Page} Page */
/** @typedef {import("./schema-registry.js").SchemaVersion} SchemaVersion */
/** @typedef {{ name: string, isDeleted: boolean, latest: SchemaVersion | undefined }} SubjectRow */
/**
 * @typedef {object} SubjectData
 * @property {number[]} versions all versions, including soft-deleted ones
 * @property {number[]} liveVersions
 * @property {SchemaVersion} selected
 * @property {SchemaVersion | undefined} compared the version that the diff compares with `selected`
 * @property {number[]} referencedBy IDs of the schemas that reference the selected version
 * @property {import("./schema-registry.js").SchemaSettings} settings
 */

const POLL_INTERVAL_MS = 30_000;

/** @param {Page} page */
export function schemaListPage(page) {
  const id = page.query.get("id");
  if (id) schemaByIdPage(page, id);
  else subjectListPage(page);
}

/** @param {Page} page */
function subjectListPage(page) {
  const globalSettings = h("div");
  const registerButton = () =>
    permissionButtons("subject", "")("write", "Register schema", () => openRegisterDialog(), { class: "primary" });
  listPage(page, {
    route: "schemas",
    title: "Schemas",
    itemNoun: "subject",
    createButton: registerButton(),
    aboveList: globalSettings,
    intervalMs: POLL_INTERVAL_MS,
    load: fetchSubjectRows,
    getItems: ({ rows }) => rows,
    sortKeys: {},
    render: subjectTable,
    renderEmpty: () =>
      emptyState(
        "No schemas yet",
        h("p", null, "A subject holds the versions of one Avro, Protobuf or JSON schema, such as orders-value."),
        registerButton(),
        commandBlock(cliCommand("schema register", "orders-value", ["--file", "order.avsc"])),
      ),
  });
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: globalSettings,
    hideLoading: true,
    load: (signal) => fetchSchemaSettings(undefined, signal),
    render: (settings) =>
      h(
        "p",
        { class: "muted" },
        `Global compatibility: ${settings.compatibility ?? UNKNOWN}. Mode: ${settings.mode ?? UNKNOWN}. `,
        permissionButtons("cluster", "")("alter", "Edit…", () => openSettingsDialog(undefined, settings, refresh), {
          class: "small",
          "aria-label": "Edit global settings…",
        }),
      ),
  });
}

/**
 * Fetches one page of subjects. The registry lists only names, so the latest version of each row is a request of its
 * own.
 * @param {import("./list-page.js").ListQuery} query
 * @param {AbortSignal} signal
 * @returns {Promise<{ rows: SubjectRow[], next: string | null }>}
 */
async function fetchSubjectRows({ name: filter, after, limit }, signal) {
  /** @type {[string[], string[]]} */
  const [all, live] = await Promise.all([
    registryGet(["subjects"], { deleted: "true" }, signal),
    registryGet(["subjects"], {}, signal),
  ]);
  const matches = all
    .filter((name) => name.toLowerCase().includes(filter.toLowerCase()) && (after === null || name > after))
    .sort();
  const rows = matches.slice(0, limit).map(async (name) => {
    const isDeleted = !live.includes(name);
    const latest = isDeleted
      ? undefined
      : await registryGet(["subjects", name, "versions", "latest"], {}, signal).catch(() => undefined);
    return { name, isDeleted, latest };
  });
  return { rows: await Promise.all(rows), next: matches.length > limit ? (matches[limit - 1] ?? null) : null };
}

/** @param {SubjectRow[]} rows */
function subjectTable(rows) {
  return dataTable(
    "Subjects",
    [
      { title: "Subject", className: "wrap" },
      { title: "Format" },
      { title: "Latest version", className: "numeric" },
      { title: "Schema ID", className: "numeric desktop-only" },
    ],
    rows.map(({ name, isDeleted, latest }) => ({
      key: name,
      cells: [
        h("a", { href: pageUrl(["schemas", name]) }, name),
        isDeleted ? statusBadge("muted", "Deleted") : latest ? formatLabel(latest) : UNKNOWN,
        latest?.version ?? UNKNOWN,
        latest?.id ?? UNKNOWN,
      ],
    })),
  );
}

/** @param {Page} page */
export function subjectPage(page) {
  const subject = page.path[0] ?? "";
  const body = h("div", { class: "stack" });
  setChildren(page.container, page.title(subject), body);
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: (signal) => fetchSubject(subject, page.query, signal),
    render: (data) => {
      const { selected, compared } = data;
      const compareWith = (/** @type {string} */ version) => {
        page.setQueryParameter("version", String(selected.version));
        page.setQueryParameter("compare", version);
        refresh();
      };
      const command = cliCommand("schema get", subject, ["--version", selected.version]);
      return [
        subjectHeader(data, refresh, compareWith),
        cachedSection(body, [selected.version, selected.id, compared?.version, compared?.id].join(), () =>
          compared ? schemaDiff(selected, compared) : schemaText(selected, command),
        ),
        referenceTable(selected),
        data.referencedBy.length > 0 &&
          linkSection(
            "Referenced by",
            data.referencedBy.map((id) => schemaIdLink(id, `Schema ${id}`)),
          ),
      ];
    },
    renderNotFound: () => notFound("Subject or version not found"),
  });
}

/**
 * Builds a section, unless `container` already has one with this key. A refresh therefore neither computes a diff again
 * nor truncates a schema that the user has expanded.
 * @param {HTMLElement} container
 * @param {string} key
 * @param {() => Child} render
 */
function cachedSection(container, key, render) {
  return (
    container.querySelector(`section[data-key="${CSS.escape(key)}"]`) ?? h("section", { "data-key": key }, render())
  );
}

/**
 * @param {string} subject
 * @param {URLSearchParams} query its `version` defaults to the latest live version, or to the latest deleted one
 * @param {AbortSignal} signal
 * @returns {Promise<SubjectData>}
 */
async function fetchSubject(subject, query, signal) {
  const path = ["subjects", subject, "versions"];
  const [versions, liveVersions = [], settings] = await Promise.all([
    registryGet(path, { deleted: "true" }, signal),
    registryGet(path, {}, signal).catch(ignoreStatus(404)),
    fetchSchemaSettings(subject, signal),
  ]);
  const version = query.get("version") ?? String(liveVersions.at(-1) ?? versions.at(-1));
  const selected = await registryGet([...path, version], { deleted: "true" }, signal);
  const referencedBy = selected.deleted ? [] : await registryGet([...path, version, "referencedby"], {}, signal);
  const comparedVersion = query.get("compare");
  const compared = comparedVersion
    ? await registryGet([...path, comparedVersion], { deleted: "true" }, signal)
    : undefined;
  return { versions, liveVersions, selected, compared, referencedBy, settings };
}

/**
 * @param {SubjectData} data
 * @param {() => void} refresh
 * @param {(version: string) => void} compareWith
 */
function subjectHeader({ versions, liveVersions, selected, compared, settings }, refresh, compareWith) {
  const { subject, version } = selected;
  const button = permissionButtons("subject", subject);
  const deleteButton = (/** @type {number | undefined} */ target, /** @type {boolean} */ isPermanent) =>
    button(
      "delete",
      `Delete ${target === undefined ? "subject" : "version"}${isPermanent ? " permanently" : ""}…`,
      () => openDeleteDialog({ subject, version: target, isPermanent, isOnlyVersion: versions.length === 1 }),
      { class: "danger" },
    );
  const versionLabel = (/** @type {number} */ number) =>
    `Version ${number}${liveVersions.includes(number) ? "" : " (deleted)"}`;
  const versionOption = (/** @type {number} */ number) =>
    number !== version &&
    h("option", { "data-key": number, value: number, selected: number === compared?.version }, versionLabel(number));
  const onchange = (/** @type {{ target: HTMLSelectElement }} */ { target }) => compareWith(target.value);
  const versionLink = (/** @type {number} */ number) =>
    h(
      "a",
      { href: pageUrl(["schemas", subject], { version: number }), "aria-current": number === version && "page" },
      versionLabel(number),
    );
  return [
    properties([
      ["Compatibility", settings.compatibility ?? UNKNOWN],
      ["Mode", settings.mode ?? UNKNOWN],
      ["Format", formatLabel(selected)],
      ["Schema ID", schemaIdLink(selected.id)],
    ]),
    h(
      "p",
      { class: "actions" },
      button("write", "Register new version…", () => openRegisterDialog(selected), { class: "primary" }),
      button("alter", "Edit settings…", () => openSettingsDialog(subject, settings, refresh)),
      deleteButton(version, !liveVersions.includes(version)),
      deleteButton(undefined, liveVersions.length === 0),
    ),
    h(
      "div",
      { class: "version-bar" },
      h("nav", { class: "subnav", "aria-label": "Versions" }, versions.toReversed().map(versionLink)),
      versions.length > 1 &&
        h(
          "label",
          null,
          "Compare with ",
          h("select", { onchange }, h("option", { value: "" }, "None"), versions.toReversed().map(versionOption)),
        ),
    ),
  ];
}

/**
 * Shows the schema that a decoded record refers to, and the subjects that contain it.
 * @param {Page} page
 * @param {string} id
 */
function schemaByIdPage(page, id) {
  const body = h("div", { class: "stack" });
  setChildren(page.container, page.title(`Schema ${id}`), body);
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: (signal) =>
      Promise.all([
        registryGet(["schemas", "ids", id], {}, signal),
        registryGet(["schemas", "ids", id, "versions"], { deleted: "true" }, signal),
      ]),
    render: ([schema, versions]) => [
      cachedSection(body, id, () => [
        h("h2", null, formatLabel(schema)),
        schemaText(schema, cliCommand("schema get", ["--id", id])),
      ]),
      referenceTable(schema),
      linkSection("Registered as", versions.map(subjectVersionLink)),
    ],
    renderNotFound: () => notFound("Schema not found"),
  });
}

/**
 * @param {import("./schema-registry.js").Schema} schema
 * @param {string} command the command that prints the schema
 */
function schemaText({ schema: text }, command) {
  const byteLength = new TextEncoder().encode(text).length;
  return [
    h("div", { class: "payload" }, jsonRenderer(text, byteLength)?.() ?? textView(text, byteLength)),
    h("p", null, copyButton(text, "Copy schema")),
    commandBlock(command),
  ];
}

/** @param {import("./schema-registry.js").Schema} schema */
function referenceTable({ references = [] }) {
  const columns = ["Name", "Schema"].map((title) => ({ title, className: "wrap" }));
  const rows = references.map((reference) => ({
    key: reference.name,
    cells: [reference.name, subjectVersionLink(reference)],
  }));
  return rows.length > 0 && h("section", null, h("h2", null, "References"), dataTable("References", columns, rows));
}

/** @param {{ subject: string, version: number }} target */
function subjectVersionLink({ subject, version }) {
  return h("a", { href: pageUrl(["schemas", subject], { version }) }, `${subject}, version ${version}`);
}

/**
 * @param {number} id
 * @param {Child} label
 */
function schemaIdLink(id, label = id) {
  return h("a", { href: pageUrl(["schemas"], { id }) }, label);
}

/**
 * @param {string} title
 * @param {Child[]} links
 */
function linkSection(title, links) {
  const items = links.map((link) => h("li", { class: "wrap" }, link));
  return h("section", null, h("h2", null, title), h("ul", null, items));
}

/** @param {[string, Child][]} entries */
function properties(entries) {
  const items = entries.map(([label, value]) => h("div", null, h("dt", null, label), h("dd", null, value)));
  return h("dl", { class: "properties" }, items);
}

/** @param {string} title */
function notFound(title) {
  return emptyState(title, h("a", { class: "button", href: pageUrl(["schemas"]) }, "All subjects"));
}
