// Who may log in, who may do what, and how much: users, rules and quotas.

import { address, call, get, Problem } from "./api.js";
import { choice, dialog, failure, field, nothing, state, table, tell, terminal, values } from "./components.js";
import { h, show } from "./dom.js";
import { count, exactSize, moment, readSize, size } from "./format.js";
import { cli, curl } from "./shell-commands.js";

/** @typedef {{ name: string, roles: string[], has_password: boolean, created_ms: number }} User */
/**
 * @typedef {object} Rule
 * @property {string} id
 * @property {string} principal
 * @property {boolean} allow
 * @property {string} right
 * @property {string} resource
 * @property {string} name
 * @property {boolean} prefix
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

const EVERY_MS = 15_000;

/** @type {[string, string][]} */
const RIGHTS = ["read", "write", "create", "delete", "alter", "describe"].map((name) => [name, name]);
/** @type {[string, string][]} */
const THINGS = [
  ["topic", "the topic"],
  ["group", "the group or queue"],
  ["subscription", "the subscription"],
  ["cluster", "the cluster"],
  ["transactional-id", "the transactional id"],
];
const plain = { spellcheck: "false", autocomplete: "off", autocapitalize: "off" };

/** @param {import("./page.js").Page} page */
export function people(page) {
  const body = h("div", { class: "stack" });
  const title = page.title("People");
  show(page.host, title, body);
  const question = ask();
  /** @type {() => void} */
  const again = page.watch({
    every: EVERY_MS,
    host: body,
    ask: async (signal) => {
      const session = await get(["session"], {}, signal);
      try {
        const [{ users }, { rules }, { quotas }] = await Promise.all(
          ["users", "rules", "quotas"].map((what) => get([what], {}, signal)),
        );
        return { session, users, rules, quotas };
      } catch (error) {
        // It is for administrators, and that is no fault of the page.
        if (error instanceof Problem && error.status === 403) return { session, denied: error };
        throw error;
      }
    },
    render: ({ session, users, rules, quotas, denied }) => {
      if (denied) return nothing("Only administrators see this", h("p", null, denied.message));
      return [
        !session.secured &&
          h(
            "p",
            null,
            state("warn", "Logins are off: everybody who reaches a broker may do everything."),
            " What is set here holds once they are on.",
          ),
        question,
        usersOf(users, () => again()),
        rulesOf(rules, () => again()),
        quotasOf(quotas, () => again()),
      ];
    },
  });
}

/** "May X do Y?", and which rule says so. */
function ask() {
  const answer = h("div", { "aria-live": "polite" });
  const form = h(
    "form",
    { class: "search", novalidate: true },
    field("May", h("input", { name: "user", placeholder: "a user", required: true, ...plain })),
    field("do this", choice("right", RIGHTS)),
    field("to", choice("resource", THINGS)),
    field("called", h("input", { name: "name", placeholder: "orders", ...plain })),
    h("div", { class: "actions" }, h("button", { type: "submit", class: "main" }, "Ask")),
  );
  form.onsubmit = async (event) => {
    event.preventDefault();
    const asked = values(form);
    /** @type {{ allowed: boolean, rule: Rule | null, unknown_user: boolean } | { error: unknown }} */
    const found = await get(["rights"], asked).catch((error) => ({ error }));
    if ("error" in found) {
      show(answer, failure(found.error));
      return;
    }
    const { allowed, rule, unknown_user: isUnknown } = found;
    show(
      answer,
      h(
        "p",
        null,
        state(allowed ? "good" : "bad", allowed ? "Yes" : "No"),
        rule ? `: ${sentenceOf(rule)}.` : allowed ? "." : ": no rule allows it.",
        isUnknown && " The cluster has no such user; certificates and tokens may bring one.",
      ),
      terminal(
        cli("acl check", asked.user ?? "", asked.right ?? "", asked.name ?? "", [
          "--resource",
          asked.resource === "topic" ? "" : asked.resource,
        ]),
      ),
    );
  };
  return h("section", { "data-key": "ask" }, h("h2", null, "Who may do what?"), form, answer);
}

/** @param {Rule} rule */
function sentenceOf({ principal, allow, right, resource, name, prefix, host }) {
  const who = principal === "*" ? "everybody" : principal;
  const what =
    resource === "cluster"
      ? "the cluster"
      : name === "*"
        ? `every ${resource}`
        : `${resource} ${name}${prefix ? "…" : ""}`;
  return `${who} ${allow ? "may" : "may not"} ${right === "all" ? "do everything with" : right} ${what}${host ? ` from ${host}` : ""}`;
}

/**
 * A small button in a row of a table.
 * @param {string} text
 * @param {string} label
 * @param {() => void} onclick
 */
function rowButton(text, label, onclick) {
  return {
    kind: "number",
    text: h("button", { type: "button", class: "small danger", "aria-label": label, onclick }, text),
  };
}

/**
 * Asks before something goes.
 * @param {{ title: string, effect: string, line: string, url: string, done: string }} what
 * @param {() => void} again
 */
function remove({ title, effect, line, url, done }, again) {
  dialog({
    title,
    action: "Remove",
    danger: true,
    content: h("p", null, effect),
    lines: () => [line, curl("DELETE", url)],
    act: async () => {
      await call("DELETE", url);
      tell(done);
      again();
    },
  });
}

/** @param {User[]} users @param {() => void} again */
function usersOf(users, again) {
  return h(
    "section",
    { "data-key": "users" },
    h(
      "div",
      { class: "title" },
      h("h2", null, "Users"),
      h("button", { type: "button", onclick: () => newUser(again) }, "Make a user…"),
    ),
    users.length === 0
      ? h("p", { class: "quiet" }, "None yet.")
      : table(
          "Users",
          [
            { title: "User", kind: "name" },
            { title: "Roles", kind: "name" },
            { title: "Password", kind: "wide" },
            { title: "Since", kind: "wide" },
            { title: "" },
          ],
          users.map(({ name, roles, has_password: hasPassword, created_ms: since }) => ({
            key: name,
            cells: [
              name,
              roles.join(", ") || { text: "none", kind: "quiet" },
              hasPassword ? "yes" : "logs in by other means",
              moment(since),
              rowButton("Delete…", `Delete ${name}`, () =>
                remove(
                  {
                    title: `Delete ${name}?`,
                    effect: "Its keys and the rules that name it go as well. What it has open ends within seconds.",
                    line: cli("user delete", name),
                    url: address(["users", name]),
                    done: `${name} is deleted.`,
                  },
                  again,
                ),
              ),
            ],
          })),
        ),
  );
}

/** @param {() => void} again */
function newUser(again) {
  const url = address(["users"]);
  const bodyOf = (/** @type {Record<string, string>} */ { name = "", password = "", roles = "" }) => ({
    name: name.trim(),
    ...(password ? { password } : {}),
    roles: roles.split(/[\s,]+/).filter(Boolean),
  });
  dialog({
    title: "Make a user",
    action: "Make the user",
    content: [
      field("Name", h("input", { name: "name", required: true, ...plain })),
      field(
        "Password",
        h("input", { name: "password", type: "password", autocomplete: "new-password" }),
        "Empty if the user logs in with tokens or certificates only.",
      ),
      field(
        "Roles",
        h("input", { name: "roles", ...plain }),
        "With commas between them. The role admin may do everything.",
      ),
    ],
    // A line with a password would stay in the shell's history: the program asks for it.
    lines: (given) => [
      cli(
        "user create",
        bodyOf(given).name || "NAME",
        ...bodyOf(given).roles.map((role) => /** @type {[string, string]} */ (["--role", role])),
      ),
    ],
    act: async (given) => {
      await call("POST", url, { body: bodyOf(given) });
      tell(`${bodyOf(given).name} can log in. Rules say what it may do.`);
      again();
    },
  });
}

/** @param {Rule[]} rules @param {() => void} again */
function rulesOf(rules, again) {
  return h(
    "section",
    { "data-key": "rules" },
    h(
      "div",
      { class: "title" },
      h("h2", null, "Rules"),
      h("button", { type: "button", onclick: () => newRule(again) }, "Add a rule…"),
    ),
    h("p", { class: "quiet" }, "What no rule allows is denied, and a rule that denies wins over all that allow."),
    rules.length > 0 &&
      table(
        "Rules",
        [{ title: "Rule", kind: "name" }, { title: "" }],
        rules.map((rule) => ({
          key: rule.id,
          cells: [
            state(rule.allow ? "good" : "bad", sentenceOf(rule)),
            rowButton("Remove…", `Remove: ${sentenceOf(rule)}`, () =>
              remove(
                {
                  title: "Remove the rule?",
                  effect: `From now on it does not say any more that ${sentenceOf(rule)}.`,
                  line: cli("acl remove", rule.id),
                  url: address(["rules", rule.id]),
                  done: "The rule is removed.",
                },
                again,
              ),
            ),
          ],
        })),
      ),
  );
}

/** @param {() => void} again */
function newRule(again) {
  const url = address(["rules"]);
  const bodyOf = (
    /** @type {Record<string, string>} */ { principal = "", allow, right, resource, name = "", host = "" },
  ) => {
    const isPrefix = name.length > 1 && /[*…]$/.test(name.trim());
    return {
      principal: principal.trim(),
      allow: allow === "yes",
      right,
      resource,
      ...(resource === "cluster" ? {} : { name: isPrefix ? name.trim().slice(0, -1) : name.trim() }),
      ...(isPrefix ? { prefix: true } : {}),
      ...(host.trim() ? { host: host.trim() } : {}),
    };
  };
  dialog({
    title: "Add a rule",
    action: "Add the rule",
    content: [
      field(
        "Who",
        h("input", { name: "principal", required: true, ...plain }),
        "A user, role:NAME, or * for everybody",
      ),
      field(
        "",
        choice("allow", [
          ["yes", "may"],
          ["no", "may not"],
        ]),
      ),
      field("do this", choice("right", [...RIGHTS, ["all", "everything"]])),
      field("to", choice("resource", THINGS)),
      field(
        "called",
        h("input", { name: "name", ...plain }),
        "shop.* is everything whose name begins so, * is everything. The cluster needs no name.",
      ),
      field(
        "from",
        h("input", { name: "host", placeholder: "anywhere", ...plain }),
        "An address, or a network such as 10.1.0.0/16",
      ),
    ],
    lines: (given) => {
      const { principal, allow, right, resource = "topic", name, prefix, host } = bodyOf(given);
      const thing = resource === "cluster" ? ["--cluster", true] : [`--${resource}`, name];
      return [
        cli(
          "acl add",
          ["--principal", principal || "NAME"],
          [allow ? "--allow" : "--deny", right],
          /** @type {[string, string]} */ (thing),
          ["--prefix", prefix],
          ["--host", host],
        ),
        curl("POST", url, bodyOf(given)),
      ];
    },
    act: async (given) => {
      const { rules } = await call("POST", url, { body: bodyOf(given) });
      tell(rules.length > 0 ? `From now on ${sentenceOf(rules[0])}.` : "There was such a rule already.");
      again();
    },
  });
}

/** @type {[keyof Quota, string, string, (number: number) => string][]} */
const LIMITS = [
  ["produce_bytes", "Written a second", "--produce", size],
  ["fetch_bytes", "Read a second", "--fetch", size],
  ["requests", "Requests a second", "--requests", count],
  ["connections", "Connections", "--connections", count],
];

/** @param {Quota[]} quotas @param {() => void} again */
function quotasOf(quotas, again) {
  return h(
    "section",
    { "data-key": "quotas" },
    h(
      "div",
      { class: "title" },
      h("h2", null, "Quotas"),
      h("button", { type: "button", onclick: () => newQuota(again) }, "Set a quota…"),
    ),
    h("p", { class: "quiet" }, "What one may use at each broker, so that the others have the rest."),
    quotas.length > 0 &&
      table(
        "Quotas",
        [{ title: "For", kind: "name" }, { title: "At most", kind: "name" }, { title: "" }],
        quotas.map((quota) => ({
          key: `${quota.kind} ${quota.name}`,
          cells: [
            quota.name === "*" ? `each ${quota.kind} without its own` : `${quota.kind} ${quota.name}`,
            LIMITS.filter(([name]) => quota[name] !== null)
              .map(([name, title, , shown]) => `${shown(Number(quota[name]))} ${title.toLowerCase()}`)
              .join(", "),
            rowButton("Remove…", `Remove the quota of ${quota.kind} ${quota.name}`, () =>
              remove(
                {
                  title: "Remove the quota?",
                  effect: `Then ${quota.kind} ${quota.name} may use as much as it likes.`,
                  line: cli("quota delete", [quota.kind === "user" ? "--principal" : `--${quota.kind}`, quota.name]),
                  url: address(["quotas", quota.kind, quota.name]),
                  done: "The quota is removed.",
                },
                again,
              ),
            ),
          ],
        })),
      ),
  );
}

/** @param {() => void} again */
function newQuota(again) {
  const url = address(["quotas"]);
  const bodyOf = (/** @type {Record<string, string>} */ given) => ({
    kind: given.kind ?? "user",
    name: given.name?.trim() ?? "",
    ...Object.fromEntries(
      LIMITS.filter(([name]) => given[name]?.trim()).map(([name]) => [
        name,
        readSize(given[name] ?? "") ?? given[name],
      ]),
    ),
  });
  dialog({
    title: "Set a quota",
    action: "Set the quota",
    content: [
      field(
        "For the",
        choice("kind", [
          ["user", "user"],
          ["client", "client"],
          ["topic", "topic"],
        ]),
      ),
      field(
        "called",
        h("input", { name: "name", required: true, ...plain }),
        "* is each that has no quota of its own.",
      ),
      LIMITS.map(([name, title, , shown]) =>
        field(
          title,
          h("input", { name, placeholder: shown === size ? "no limit; such as 10MiB" : "no limit", ...plain }),
        ),
      ),
    ],
    lines: (given) => {
      const body = /** @type {Record<string, any>} */ (bodyOf(given));
      const limits = LIMITS.map(([name, , option, shown]) => {
        const limit = body[name];
        return /** @type {[string, string | undefined]} */ ([
          option,
          typeof limit === "number" && shown === size ? exactSize(limit) : limit,
        ]);
      });
      return [
        cli("quota set", [body.kind === "user" ? "--principal" : `--${body.kind}`, body.name || "NAME"], ...limits),
        curl("POST", url, body),
      ];
    },
    act: async (given) => {
      await call("POST", url, { body: bodyOf(given) });
      tell("The quota holds from now on.");
      again();
    },
  });
}
