// The Security page: users, ACLs, quotas and a permission check.

import { apiGet, apiRequest, apiUrl } from "./api.js";
import {
  commandBlock,
  dataTable,
  errorBox,
  formField,
  formValues,
  openDialog,
  selectInput,
  showToast,
  statusBadge,
} from "./components.js";
import { h, setChildren } from "./dom.js";
import { formatBytes, formatDateTime, formatExactBytes, formatNumber, parseBytes } from "./format.js";
import { RowFilter } from "./row-filter.js";
import { cliCommand, curlCommand } from "./shell-commands.js";

/** @typedef {{ name: string, roles: string[], has_password: boolean, created_ms: number }} User */
/**
 * @typedef {object} Acl an ACL, which the REST API calls a rule
 * @property {string} id
 * @property {string} principal
 * @property {boolean} allow
 * @property {string} permission
 * @property {string} resource
 * @property {string} name
 * @property {boolean} prefix true if the ACL applies to all resources whose name starts with `name`
 * @property {string | null} host
 */
/**
 * @typedef {object} Quota
 * @property {string} kind
 * @property {string} name
 * @property {number | null} produce_bytes
 * @property {number | null} fetch_bytes
 * @property {number | null} requests
 * @property {number | null} connections
 */

const POLL_INTERVAL_MS = 15_000;

/** @type {[string, string][]} */
const PERMISSION_OPTIONS = ["read", "write", "create", "delete", "alter", "describe"].map((name) => [name, name]);
/** @type {[string, string][]} */
const RESOURCE_TYPE_OPTIONS = [
  ["topic", "Topic"],
  ["group", "Group or queue"],
  ["subscription", "Subscription"],
  ["subject", "Schema subject"],
  ["cluster", "Cluster"],
  ["transactional-id", "Transactional ID"],
];
const NO_AUTOCORRECT = { spellcheck: "false", autocomplete: "off", autocapitalize: "off" };

/** @param {import("./page.js").Page} page */
export function securityPage(page) {
  const body = h("div", { class: "stack" });
  const title = page.title("Security");
  setChildren(page.container, title, body);
  const permissionCheck = permissionCheckSection();
  /** @type {() => import("./dom.js").Child} */
  let renderSections;
  const redraw = () => setChildren(body, renderSections());
  const userFilter = new RowFilter(page, "user", redraw);
  const aclFilter = new RowFilter(page, "ACL", redraw);
  /** @type {() => void} */
  const refresh = page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: async (signal) => {
      const session = await apiGet(["session"], {}, signal);
      const [{ users }, { rules: acls }, { quotas }] = await Promise.all(
        ["users", "acls", "quotas"].map((collection) => apiGet([collection], {}, signal)),
      );
      return { session, users, acls, quotas };
    },
    render: ({ session, users, acls, quotas }) => {
      renderSections = () => [
        !session.secured &&
          h(
            "p",
            null,
            statusBadge("warn", "Authentication is disabled: any client that can reach a broker has full access."),
            " Users and ACLs take effect once authentication is enabled.",
          ),
        permissionCheck,
        usersSection(users, userFilter, () => refresh()),
        aclsSection(acls, aclFilter, () => refresh()),
        quotasSection(quotas, () => refresh()),
      ];
      return renderSections();
    },
  });
}

/** Builds the form that checks whether a user has a permission, and shows which ACL decides it. */
function permissionCheckSection() {
  const resultView = h("div", { "aria-live": "polite" });
  const form = h(
    "form",
    { class: "search", novalidate: true },
    formField("User", h("input", { name: "user", placeholder: "alice", required: true, ...NO_AUTOCORRECT })),
    formField("Permission", selectInput("permission", PERMISSION_OPTIONS)),
    formField("Resource type", selectInput("resource", RESOURCE_TYPE_OPTIONS)),
    formField("Resource name", h("input", { name: "name", placeholder: "orders", ...NO_AUTOCORRECT })),
    h("div", { class: "actions" }, h("button", { type: "submit", class: "primary" }, "Check")),
  );
  form.onsubmit = async (event) => {
    event.preventDefault();
    const values = formValues(form);
    /** @type {{ allowed: boolean, rule: Acl | null, unknown_user: boolean } | { error: unknown }} */
    const result = await apiGet(["permissions"], values).catch((error) => ({ error }));
    if ("error" in result) {
      setChildren(resultView, errorBox(result.error));
      return;
    }
    const { allowed, rule: acl, unknown_user: isUnknownUser } = result;
    setChildren(
      resultView,
      h(
        "p",
        null,
        statusBadge(allowed ? "good" : "bad", allowed ? "Allowed" : "Denied"),
        acl ? ` by the ACL “${describeAcl(acl)}”.` : allowed ? "." : ": no ACL grants this permission.",
        isUnknownUser &&
          " The cluster has no user with this name, but a client certificate or a token can still authenticate with this name.",
      ),
      commandBlock(
        cliCommand("acl check", values.user ?? "", values.permission ?? "", values.name ?? "", [
          "--resource",
          values.resource === "topic" ? "" : values.resource,
        ]),
      ),
    );
  };
  return h("section", { "data-key": "permission-check" }, h("h2", null, "Check a permission"), form, resultView);
}

/**
 * Formats an ACL for display, for example "ann: allow read on topic shop.*".
 * @param {Acl} acl
 */
function describeAcl({ principal, allow, permission, resource, name, prefix, host }) {
  const principalText = principal === "*" ? "all users" : principal;
  const resourceText =
    resource === "cluster"
      ? "the cluster"
      : name === "*"
        ? `every ${resource}`
        : `${resource} ${name}${prefix ? "*" : ""}`;
  return `${principalText}: ${allow ? "allow" : "deny"} ${permission === "all" ? "all operations" : permission} on ${resourceText}${host ? ` from ${host}` : ""}`;
}

/**
 * @param {string} label
 * @param {string} ariaLabel
 * @param {() => void} onclick
 */
function deleteButtonCell(label, ariaLabel, onclick) {
  return {
    className: "numeric",
    content: h("button", { type: "button", class: "small danger", "aria-label": ariaLabel, onclick }, label),
  };
}

/**
 * Asks for confirmation, then deletes a user, an ACL or a quota.
 * @param {{ title: string, description: string, command: string, url: string, successText: string }} options
 * @param {() => void} refresh
 */
function openDeleteDialog({ title, description, command, url, successText }, refresh) {
  openDialog({
    title,
    submitLabel: "Delete",
    isDestructive: true,
    content: h("p", null, description),
    commands: () => [command, curlCommand("DELETE", url)],
    onSubmit: async () => {
      const texts = [successText];
      await apiRequest("DELETE", url, { onWarning: (warning) => texts.push(`Warning: ${warning}.`) });
      showToast(texts.join(" "));
      refresh();
    },
  });
}

/**
 * @param {User[]} users
 * @param {RowFilter} filter
 * @param {() => void} refresh
 */
function usersSection(users, filter, refresh) {
  const { visible, footer } = filter.select(users, ({ name, roles }) => [name, ...roles].join(" role:"));
  return h(
    "section",
    { "data-key": "users" },
    h(
      "div",
      { class: "title" },
      h("h2", null, "Users"),
      filter.input(),
      h("button", { type: "button", onclick: () => openCreateUserDialog(refresh) }, "Create user…"),
    ),
    visible.length > 0 &&
      dataTable(
        "Users",
        [
          { title: "User", className: "wrap" },
          { title: "Roles", className: "wrap" },
          { title: "Password", className: "desktop-only" },
          { title: "Created", className: "desktop-only" },
          { title: "" },
        ],
        visible.map(({ name, roles, has_password: hasPassword, created_ms: createdMs }) => ({
          key: name,
          cells: [
            name,
            roles.join(", ") || { content: "none", className: "muted" },
            hasPassword ? "set" : "not set",
            formatDateTime(createdMs),
            deleteButtonCell("Delete…", `Delete ${name}`, () =>
              openDeleteDialog(
                {
                  title: `Delete user ${name}?`,
                  description:
                    "This also deletes the user's API tokens and allow ACLs. The user's open sessions end within seconds.",
                  command: cliCommand("user delete", name),
                  url: apiUrl(["users", name]),
                  successText: `User ${name} deleted.`,
                },
                refresh,
              ),
            ),
          ],
        })),
      ),
    footer,
  );
}

/** @param {() => void} refresh */
function openCreateUserDialog(refresh) {
  const url = apiUrl(["users"]);
  const buildBody = (/** @type {Record<string, string>} */ { name = "", password = "", roles = "" }) => ({
    name: name.trim(),
    ...(password ? { password } : {}),
    roles: roles.split(/[\s,]+/).filter(Boolean),
  });
  openDialog({
    title: "Create user",
    submitLabel: "Create",
    content: [
      formField("Name", h("input", { name: "name", required: true, ...NO_AUTOCORRECT })),
      formField(
        "Password",
        h("input", { name: "password", type: "password", autocomplete: "new-password" }),
        "Leave empty if the user authenticates only with tokens or certificates.",
      ),
      formField(
        "Roles",
        h("input", { name: "roles", ...NO_AUTOCORRECT }),
        "Separate roles with commas. The admin role has all permissions.",
      ),
    ],
    // The command omits the password, which would end up in the shell history. The CLI prompts for it.
    commands: (values) => [
      cliCommand(
        "user create",
        buildBody(values).name || "NAME",
        ...buildBody(values).roles.map((role) => /** @type {[string, string]} */ (["--role", role])),
      ),
    ],
    onSubmit: async (values) => {
      await apiRequest("POST", url, { body: buildBody(values) });
      showToast(`User ${buildBody(values).name} created. Add ACLs to grant permissions.`);
      refresh();
    },
  });
}

/**
 * @param {Acl[]} acls
 * @param {RowFilter} filter
 * @param {() => void} refresh
 */
function aclsSection(acls, filter, refresh) {
  const { visible, footer } = filter.select(acls, describeAcl);
  return h(
    "section",
    { "data-key": "acls" },
    h(
      "div",
      { class: "title" },
      h("h2", null, "ACLs"),
      filter.input(),
      h("button", { type: "button", onclick: () => openAddAclDialog(refresh) }, "Add ACL…"),
    ),
    h(
      "p",
      { class: "muted" },
      "A request is denied unless an ACL allows it. Deny ACLs take precedence over allow ACLs.",
    ),
    visible.length > 0 &&
      dataTable(
        "ACLs",
        [{ title: "ACL", className: "wrap" }, { title: "" }],
        visible.map((acl) => ({
          key: acl.id,
          cells: [
            statusBadge(acl.allow ? "good" : "bad", describeAcl(acl)),
            deleteButtonCell("Delete…", `Delete ACL ${describeAcl(acl)}`, () =>
              openDeleteDialog(
                {
                  title: "Delete ACL?",
                  description: `The ACL “${describeAcl(acl)}” will no longer apply.`,
                  command: cliCommand("acl remove", acl.id),
                  url: apiUrl(["acls", acl.id]),
                  successText: "ACL deleted.",
                },
                refresh,
              ),
            ),
          ],
        })),
      ),
    footer,
  );
}

/** @param {() => void} refresh */
function openAddAclDialog(refresh) {
  const url = apiUrl(["acls"]);
  const buildBody = (
    /** @type {Record<string, string>} */ { principal = "", allow, permission, resource, name = "", host = "" },
  ) => {
    const isPrefix = name.length > 1 && /[*…]$/.test(name.trim());
    return {
      principal: principal.trim(),
      allow: allow === "yes",
      permission,
      resource,
      ...(resource === "cluster" ? {} : { name: isPrefix ? name.trim().slice(0, -1) : name.trim() }),
      ...(isPrefix ? { prefix: true } : {}),
      ...(host.trim() ? { host: host.trim() } : {}),
    };
  };
  openDialog({
    title: "Add ACL",
    submitLabel: "Add",
    content: [
      formField(
        "Principal",
        h("input", { name: "principal", required: true, ...NO_AUTOCORRECT }),
        "A username, role:NAME, or * for all users.",
      ),
      formField(
        "Effect",
        selectInput("allow", [
          ["yes", "Allow"],
          ["no", "Deny"],
        ]),
      ),
      formField("Permission", selectInput("permission", [...PERMISSION_OPTIONS, ["all", "all"]])),
      formField("Resource type", selectInput("resource", RESOURCE_TYPE_OPTIONS)),
      formField(
        "Resource name",
        h("input", { name: "name", ...NO_AUTOCORRECT }),
        "An exact name, a prefix such as shop.*, or * for all names. Leave empty for the cluster.",
      ),
      formField(
        "Host",
        h("input", { name: "host", placeholder: "Any host", ...NO_AUTOCORRECT }),
        "An IP address, or a network such as 10.1.0.0/16.",
      ),
    ],
    commands: (values) => {
      const { principal, allow, permission, resource = "topic", name, prefix, host } = buildBody(values);
      const resourceOption = resource === "cluster" ? ["--cluster", true] : [`--${resource}`, name];
      return [
        cliCommand(
          "acl add",
          // The CLI splits a list at its commas, unless it is a distinguished name.
          ["--principal", (/=[^=,]/.test(principal) ? principal : principal.replaceAll(",", "\\,")) || "NAME"],
          [allow ? "--allow" : "--deny", permission],
          /** @type {[string, string]} */ (resourceOption),
          ["--prefix", prefix],
          ["--host", host],
        ),
        curlCommand("POST", url, buildBody(values)),
      ];
    },
    onSubmit: async (values) => {
      const { rules: added } = await apiRequest("POST", url, { body: buildBody(values) });
      showToast(added.length > 0 ? `Added the ACL “${describeAcl(added[0])}”.` : "This ACL already exists.");
      refresh();
    },
  });
}

/**
 * The API field, label, CLI option and formatter of each quota limit.
 * @type {[keyof Quota, string, string, (value: number) => string][]}
 */
const QUOTA_LIMITS = [
  ["produce_bytes", "Produced per second", "--produce", formatBytes],
  ["fetch_bytes", "Fetched per second", "--fetch", formatBytes],
  ["requests", "Requests per second", "--requests", formatNumber],
  ["connections", "Connections", "--connections", formatNumber],
];

/**
 * @param {Quota[]} quotas
 * @param {() => void} refresh
 */
function quotasSection(quotas, refresh) {
  return h(
    "section",
    { "data-key": "quotas" },
    h(
      "div",
      { class: "title" },
      h("h2", null, "Quotas"),
      h("button", { type: "button", onclick: () => openSetQuotaDialog(refresh) }, "Set quota…"),
    ),
    h(
      "p",
      { class: "muted" },
      "Quotas limit the rates and connections of a user, a client ID or a topic. Each broker enforces them separately.",
    ),
    quotas.length > 0 &&
      dataTable(
        "Quotas",
        [{ title: "Applies to", className: "wrap" }, { title: "Limits", className: "wrap" }, { title: "" }],
        quotas.map((quota) => ({
          key: `${quota.kind} ${quota.name}`,
          cells: [
            quota.name === "*" ? `each ${quota.kind} (default)` : `${quota.kind} ${quota.name}`,
            QUOTA_LIMITS.filter(([field]) => quota[field] !== null)
              .map(([field, label, , format]) => `${format(Number(quota[field]))} ${label.toLowerCase()}`)
              .join(", "),
            deleteButtonCell("Delete…", `Delete the quota of ${quota.kind} ${quota.name}`, () =>
              openDeleteDialog(
                {
                  title: "Delete quota?",
                  description: `These limits will no longer apply to ${quota.kind} ${quota.name}.`,
                  command: cliCommand("quota delete", [
                    quota.kind === "user" ? "--principal" : `--${quota.kind}`,
                    quota.name,
                  ]),
                  url: apiUrl(["quotas", quota.kind, quota.name]),
                  successText: "Quota deleted.",
                },
                refresh,
              ),
            ),
          ],
        })),
      ),
  );
}

/** @param {() => void} refresh */
function openSetQuotaDialog(refresh) {
  const url = apiUrl(["quotas"]);
  const buildBody = (/** @type {Record<string, string>} */ values) => ({
    kind: values.kind ?? "user",
    name: values.name?.trim() ?? "",
    ...Object.fromEntries(
      QUOTA_LIMITS.filter(([field]) => values[field]?.trim()).map(([field]) => [
        field,
        parseBytes(values[field] ?? "") ?? values[field],
      ]),
    ),
  });
  openDialog({
    title: "Set quota",
    submitLabel: "Save",
    content: [
      formField(
        "Applies to",
        selectInput("kind", [
          ["user", "User"],
          ["client", "Client ID"],
          ["topic", "Topic"],
        ]),
      ),
      formField(
        "Name",
        h("input", { name: "name", required: true, ...NO_AUTOCORRECT }),
        "Enter * to set the default for each user, client ID or topic.",
      ),
      QUOTA_LIMITS.map(([field, label, , format]) =>
        formField(
          label,
          h("input", {
            name: field,
            placeholder: format === formatBytes ? "Unlimited, or a size such as 10MiB" : "Unlimited",
            ...NO_AUTOCORRECT,
          }),
        ),
      ),
    ],
    commands: (values) => {
      const body = /** @type {Record<string, any>} */ (buildBody(values));
      const limitOptions = QUOTA_LIMITS.map(([field, , option, format]) => {
        const limit = body[field];
        return /** @type {[string, string | undefined]} */ ([
          option,
          typeof limit === "number" && format === formatBytes ? formatExactBytes(limit) : limit,
        ]);
      });
      return [
        cliCommand(
          "quota set",
          [body.kind === "user" ? "--principal" : `--${body.kind}`, body.name || "NAME"],
          ...limitOptions,
        ),
        curlCommand("POST", url, body),
      ];
    },
    onSubmit: async (values) => {
      await apiRequest("POST", url, { body: buildBody(values) });
      showToast("Quota saved.");
      refresh();
    },
  });
}
