// Subscriptions: endpoints that the brokers send messages to, how they do, and how to steer them.

import { address, call, get } from "./api.js";
import { choice, copyButton, dialog, field, nothing, sentence, state, table, terminal } from "./components.js";
import { h, show } from "./dom.js";
import { explainAll, stateOf } from "./explain.js";
import { ago, count, counted, late, moment, span } from "./format.js";
import { move, pause, remove } from "./group-dialogs.js";
import { to } from "./hash-routes.js";
import { listPage } from "./list-page.js";
import { offers } from "./permissions.js";
import { kin } from "./queue-nav.js";
import { OF_ROUTES, OF_SUBSCRIPTIONS, settingFields, topicsOf } from "./queue-settings.js";
import { OPEN, one, partitions, settings, topicsField, verdict } from "./queues.js";
import { cli, curl } from "./shell-commands.js";
import { ofQueue, routeTarget } from "./status.js";

/** @typedef {import("./api.js").Queue} Queue */
/** @typedef {import("./api.js").Endpoint} Endpoint */
/** @typedef {import("./api.js").Attempt} Attempt */

const LIST_EVERY_MS = 10_000;

/** @param {import("./page.js").Page} page */
export function subscriptions(page) {
  listPage(page, {
    at: "push",
    title: "Push",
    what: "subscription",
    above: kin("push"),
    button: offers("group", "")("create", "Subscribe an endpoint", create, { class: "main" }),
    every: LIST_EVERY_MS,
    ask: async (query, signal) => {
      const [found, causes] = await Promise.all([
        get(["subscriptions"], query, signal),
        explainAll("subscription", signal),
      ]);
      return { ...found, causes };
    },
    things: (
      /** @type {{ subscriptions: Queue[], next: string | null, causes: import("./explain.js").Things }} */ {
        subscriptions,
      },
    ) => subscriptions,
    sorts: OPEN,
    render: listed,
    empty: () =>
      nothing(
        "No endpoints yet",
        h("p", null, "The brokers send each message to your HTTP endpoint, and again until it answers with 2xx."),
        offers("group", "")("create", "Subscribe an endpoint", create, { class: "main" }),
        terminal(cli("sub create", "billing", ["--topic", "orders"], ["--url", "https://shop.example/orders"])),
      ),
  });
}

/** @param {Queue[]} subscriptions @param {{ causes: import("./explain.js").Things }} answer @param {import("./list-page.js").By} by */
function listed(subscriptions, { causes }, by) {
  return table(
    "Subscriptions",
    [
      by("name", { title: "Subscription", kind: "name" }),
      { title: "State" },
      by("open", { title: "Not done", kind: "number" }),
      by("time", { title: "The oldest", kind: "number wide" }),
      { title: "Endpoint", kind: "name wide" },
    ],
    subscriptions.map((queue) => ({
      key: queue.name,
      cells: [
        h("a", { href: to(["push", queue.name]) }, queue.name),
        stateOf(ofQueue(queue), causes.get(queue.name)),
        count(queue.lag_records),
        late(queue.lag_ms),
        queue.endpoint?.url,
      ],
    })),
  );
}

/** @param {import("./page.js").Page} page */
export function subscription(page) {
  one(page, {
    resource: "subscriptions",
    at: "push",
    what: "subscription",
    render: (found, again) => (found.endpoint ? about(found, found.endpoint, again) : []),
  });
}

/** How the endpoint does, in a sentence. @param {Queue} queue @param {Endpoint} endpoint */
function word({ paused, paused_reason: reason }, endpoint) {
  const { circuit, open_since_ms: since, last_fault: fault } = endpoint;
  const { delivered, failed, pause_ms: pause, silent_since_ms: silent } = endpoint;
  if (paused) return sentence(`paused: ${reason ?? "nobody says why"}`);
  const target = routeTarget(endpoint);
  if (target) {
    if (circuit === "open") return `Writes to topic ${target} fail${since ? ` since ${moment(since)}` : ""}.`;
    if (delivered + failed === 0) return `Nothing was written to topic ${target} yet.`;
    return `${counted(delivered, "write")} to topic ${target} succeeded${failed > 0 ? `, ${count(failed)} failed` : ""}.`;
  }
  if (pause) return `The endpoint asked for a pause: nothing is sent for ${span(pause)}.`;
  const why = fault ? ` (${fault})` : "";
  if (circuit === "open") {
    const when = since ? ` since ${moment(since)}` : "";
    return `The endpoint fails${when}${why}: it gets only a probe now and then, and messages wait for it.`;
  }
  if (silent) return `The endpoint does not answer since ${moment(silent)}${why}.`;
  if (delivered + failed === 0) return "Nothing was sent yet.";
  return failed === 0
    ? `The endpoint answers well: ${counted(delivered, "request")} so far.`
    : `The endpoint answered ${counted(delivered, "request")} well, and ${count(failed)} not.`;
}

/** @param {Queue} queue @param {Endpoint} endpoint @param {() => void} again */
function about(queue, endpoint, again) {
  const { name, paused } = queue;
  const may = offers("group", queue.name);
  const target = routeTarget(endpoint);
  return [
    h(
      "section",
      null,
      h("p", { class: "lead" }, state(ofQueue(queue)[0], `${word(queue, endpoint)} ${verdict(queue)}`)),
      h(
        "p",
        { class: "actions" },
        !target && offers("subscription", queue.name)("alter", "Send a test…", () => test(queue, again)),
        may("alter", "Send again from…", () => replay(queue, again)),
        may("alter", paused ? "Resume…" : "Pause…", () => setPaused(queue, again)),
        !target && offers("subscription", queue.name)("alter", "New secret…", () => rotate(queue, again)),
        may("alter", "Change…", () => change(queue, endpoint, again)),
        may("delete", "Delete…", () => forget(queue), { class: "danger" }),
      ),
    ),
    h(
      "dl",
      { class: "figures" },
      (target ? routeFacts(target, endpoint) : facts(endpoint)).map(([title, what]) =>
        h("div", null, h("dt", null, title), h("dd", null, what)),
      ),
    ),
    h(
      "section",
      null,
      h("h2", null, target ? "Last writes" : "Last answers"),
      endpoint.attempts.length === 0
        ? h("p", { class: "quiet" }, "None yet.")
        : (target ? writes : answers)(endpoint.attempts),
    ),
    settings(queue),
    partitions(queue),
    terminal(cli("sub describe", name)),
  ];
}

/** @param {Endpoint} endpoint @returns {[string, import("./dom.js").Child][]} */
function facts({ url, headers, in_flight: open, window, rate, batch, old_secret_until_ms: until }) {
  /** @type {[string, import("./dom.js").Child][]} */
  const all = [
    ["Endpoint", url],
    ["Under way", `${counted(open, "request")}${window > 0 ? `, at most ${count(window)} at a time` : ""}`],
    ["At most", rate > 0 && `${counted(rate, "request")} a second`],
    ["In one request", batch > 1 && `up to ${counted(batch, "message")}`],
    ["Own headers", headers.join(", ")],
    ["The old secret is valid for", until !== null && until > Date.now() && span(until - Date.now())],
  ];
  return all.filter(([, what]) => what);
}

/** @param {string} target @param {Endpoint} endpoint @returns {[string, import("./dom.js").Child][]} */
function routeFacts(target, { in_flight: open }) {
  return [
    ["Target topic", h("a", { href: to(["topics", target]) }, target)],
    ["In flight", counted(open, "write")],
  ];
}

/** The recent writes of a route, which have no HTTP status. @param {Attempt[]} attempts */
function writes(attempts) {
  return table(
    "Last writes",
    [{ title: "Sent" }, { title: "Result", kind: "name" }, { title: "After", kind: "number" }],
    attempts.map((attempt) => ({
      key: `${attempt.webhook_id} ${attempt.time_ms}`,
      cells: [
        { text: ago(attempt.time_ms), title: moment(attempt.time_ms) },
        attempt.error === null ? state("good", "written") : [state("bad", "failed"), said(attempt)],
        `${count(attempt.took_ms)} ms`,
      ],
    })),
  );
}

/** @param {Attempt[]} attempts */
function answers(attempts) {
  return table(
    "Last answers",
    [
      { title: "Sent" },
      { title: "Answer", kind: "name" },
      { title: "After", kind: "number" },
      { title: "webhook-id", kind: "name wide" },
    ],
    attempts.map((attempt) => ({
      key: `${attempt.webhook_id} ${attempt.time_ms}`,
      cells: [
        { text: ago(attempt.time_ms), title: moment(attempt.time_ms) },
        [state(...judged(attempt)), said(attempt)],
        `${count(attempt.took_ms)} ms`,
        attempt.webhook_id,
      ],
    })),
  );
}

/** @param {Attempt} attempt @returns {["good" | "bad", string]} */
function judged({ status, error }) {
  return [error === null ? "good" : "bad", status === null ? "no answer" : String(status)];
}

/** What came back, or what went wrong. @param {Attempt} attempt */
function said({ error, answer }) {
  const text = [error, answer].filter(Boolean).join(": ");
  return text && h("small", null, text.slice(0, 200));
}

/** Sends a made-up message and shows the answer. @param {Queue} queue @param {() => void} again */
function test({ name, endpoint }, again) {
  const url = address(["subscriptions", name, "test"]);
  const result = h("div", { role: "status" });
  dialog({
    title: `Test ${name}`,
    action: "Send",
    close: "Close",
    content: [h("p", null, `Sends one made-up message to ${endpoint?.url}, once.`), result],
    lines: () => [cli("sub test", name), curl("POST", url)],
    act: async () => {
      show(result, h("p", { class: "waiting" }, "Waiting for the answer…"));
      /** @type {Attempt} */
      const attempt = await call("POST", url).finally(() => show(result));
      const [kind, answer] = judged(attempt);
      show(result, h("p", null, state(kind, `${answer} after ${count(attempt.took_ms)} ms`)), said(attempt));
      again();
      return false;
    },
  });
}

/** @param {Queue} queue @param {() => void} again */
function replay({ name, topics }, again) {
  move({
    name,
    topics,
    url: address(["subscriptions", name, "replay"]),
    key: "from",
    line: (place, topic) => cli("sub replay", name, ["--from", place], ["--topic", topic]),
    done: again,
  });
}

/** What the dialogs need to know of a subscription. @param {Queue} queue @param {() => void} done */
function steered({ name }, done) {
  return { name, verb: /** @type {const} */ ("sub"), url: address(["subscriptions", name]), done };
}

/** @param {Queue} queue @param {() => void} again */
function setPaused(queue, again) {
  const { name, paused } = queue;
  pause(steered(queue, again), {
    paused,
    question: paused ? `Send to ${name} again?` : `Pause ${name}?`,
    effect: paused ? "What waits is sent now." : "Nothing is sent. Messages wait.",
  });
}

/** @param {Queue} queue */
function forget(queue) {
  const toList = () => {
    location.hash = to(["push"]);
  };
  remove(steered(queue, toList), "Nothing is sent any more, and the brokers forget what was. Messages stay.");
}

/** @param {Queue} queue @param {() => void} again */
function rotate({ name }, again) {
  const url = address(["subscriptions", name, "rotate-secret"]);
  dialog({
    title: `A new secret for ${name}?`,
    action: "Make a new secret",
    content: h("p", null, "Requests are signed with both, the new one and the one before, for 24 hours."),
    lines: () => [cli("sub rotate-secret", name), curl("POST", url)],
    act: async () => {
      tell(await call("POST", url), again);
    },
  });
}

/**
 * Shows a secret, this once: nothing of it stays when the dialog is closed.
 * @param {Queue} queue
 * @param {() => void} done
 */
function tell({ name, secrets: [secret] = [] }, done) {
  if (!secret) return done();
  const { box } = dialog({
    title: `The secret of ${name}`,
    close: "I have kept it",
    content: [
      h(
        "p",
        null,
        "It is shown this once. Your endpoint needs it to know that requests are from here: they are signed as ",
        h("i", null, "Standard Webhooks"),
        " define it.",
      ),
      h(
        "div",
        { class: "terminal" },
        h("div", null, h("code", null, secret), copyButton(secret, "Copy", "Copy the secret")),
      ),
    ],
  });
  box.addEventListener("close", done);
}

/** @type {[string, string][]} */
const ORDERS = [
  ["", "no: any may overtake another"],
  ["key", "yes: the next one is sent when the one before is done"],
];

/** Lines such as `authorization: Bearer …`. @param {string | undefined} text */
function headersOf(text = "") {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return Object.fromEntries(
    lines.map((line) => {
      const at = line.indexOf(":");
      return at < 0 ? [line.trim(), ""] : [line.slice(0, at).trim(), line.slice(at + 1).trim()];
    }),
  );
}

/** @param {string} hint */
function headersField(hint) {
  const lines = h("textarea", { name: "headers", rows: 2, spellcheck: "false", placeholder: "authorization: …" });
  return field("Headers of each request", lines, hint);
}

/**
 * The lines that do what a form does. Values of headers may be secrets, so a line names a file with them.
 * @param {string} method
 * @param {string} url
 * @param {Record<string, any>} body
 * @param {string | undefined} same the line of the program, if it has one
 */
function lines(method, url, body, same) {
  return [same, body.headers === undefined && curl(method, url, body)].filter((line) => typeof line === "string");
}

/** The dialog that subscribes an endpoint. */
export function create() {
  const more = settingFields(OF_SUBSCRIPTIONS);
  const url = address(["subscriptions"]);
  const wanted = (/** @type {Record<string, string>} */ values) => ({
    name: values.name?.trim() ?? "",
    topics: topicsOf(values.topics),
    url: values.url?.trim() ?? "",
    ...(values.order_by ? { order_by: values.order_by } : {}),
    ...(values.from === "earliest" ? { from: "earliest" } : {}),
    ...(values.headers?.trim() ? { headers: headersOf(values.headers) } : {}),
    ...more.body(values),
  });
  dialog({
    title: "Subscribe an endpoint",
    action: "Subscribe",
    content: [
      field("Name", h("input", { name: "name", required: true, spellcheck: "false", autocomplete: "off" })),
      topicsField(),
      field(
        "Endpoint",
        h("input", { name: "url", type: "url", required: true, placeholder: "https://", autocomplete: "off" }),
        "Each message is sent there, and again until the answer is 2xx.",
      ),
      field("Messages of one key keep their order", choice("order_by", ORDERS)),
      h(
        "details",
        null,
        h("summary", null, "Failures, headers and more"),
        field(
          "It begins with",
          choice("from", [
            ["latest", "the next message that is written"],
            ["earliest", "the oldest message that is there"],
          ]),
        ),
        headersField("One a line. Nobody is shown their values later."),
        more.fields,
      ),
    ],
    lines: (values) => {
      const body = wanted(values);
      const same = cli(
        "sub create",
        body.name || "NAME",
        ["--topic", body.topics.join(",") || "TOPIC"],
        ["--url", body.url || "URL"],
        ["--order-by", body.order_by],
        ["--from", body.from],
        ["--header", body.headers && "@FILE"],
        ...(more.options(values) ?? []),
      );
      return lines("POST", url, body, same);
    },
    act: async (values) => {
      more.validate(values);
      const made = await call("POST", url, { body: wanted(values) });
      tell(made, () => {
        location.hash = to(["push", made.name]);
      });
    },
  });
}

/** @param {Queue} queue @param {Endpoint} endpoint @param {() => void} again */
function change(queue, endpoint, again) {
  const url = address(["subscriptions", queue.name]);
  const target = routeTarget(endpoint);
  const more = settingFields(target ? OF_ROUTES : OF_SUBSCRIPTIONS, queue);
  const destination = (/** @type {Record<string, string>} */ values) =>
    target ? `topic:${values.to?.trim()}` : values.url?.trim();
  const wanted = (/** @type {Record<string, string>} */ values) => ({
    ...(destination(values) === endpoint.url ? {} : { url: destination(values) }),
    ...(values.headers?.trim() ? { headers: headersOf(values.headers) } : {}),
    ...more.body(values),
  });
  const known = endpoint.headers.length > 0 ? ` They replace ${endpoint.headers.join(", ")}.` : "";
  dialog({
    title: `Change ${queue.name}`,
    action: "Change",
    content: [
      target
        ? field("Target topic", h("input", { name: "to", value: target, spellcheck: "false", autocomplete: "off" }))
        : [
            field("Endpoint", h("input", { name: "url", type: "url", value: endpoint.url, autocomplete: "off" })),
            headersField(`One a line.${known} Empty = as before.`),
          ],
      more.fields,
    ],
    lines: (values) => {
      const body = wanted(values);
      const options = more.options(values);
      const own = /** @type {[string, string | undefined][]} */ ([
        target ? ["--to", body.url && values.to?.trim()] : ["--url", body.url],
        ["--header", body.headers && "@FILE"],
      ]);
      return lines("PATCH", url, body, options && cli("sub update", queue.name, ...own, ...options));
    },
    act: async (values) => {
      more.validate(values);
      await call("PATCH", url, { body: wanted(values) });
      again();
    },
  });
}
