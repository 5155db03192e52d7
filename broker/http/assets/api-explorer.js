// Every call that the broker takes, to be tried here: lists and forms are made from the broker's description of its interface.

import { BASE, call } from "./api.js";
import { choice, failure, field, nothing, say, state, table, terminal, values } from "./components.js";
import { h, show } from "./dom.js";
import { size, visible } from "./format.js";
import { to } from "./hash-routes.js";
import { example, kind, whole, words } from "./json-schema.js";
import { pretty } from "./record-view.js";
import { curlTo, word } from "./shell-commands.js";

/** @typedef {import("./json-schema.js").Schema} Schema */
/** @typedef {import("./json-schema.js").Schemas} Schemas */
/** @typedef {{ name: string, in: "path" | "query" | "header", description?: string, schema: Schema }} Parameter */
/** @typedef {Record<string, { schema: Schema }>} Content by media type */
/**
 * @typedef {object} Operation
 * @property {string} method
 * @property {string} path
 * @property {string} operationId
 * @property {string} summary
 * @property {string[]} tags
 * @property {Parameter[]} parameters
 * @property {{ content: Content }} [requestBody]
 * @property {Record<string, { content?: Content }>} responses
 */
/** @typedef {{ tags: { name: string }[], paths: Record<string, Record<string, Operation>>, components: { schemas: Schemas } }} Description */
/** @typedef {{ name: string, schema: Schema, needed: boolean }} Member of a document */
/** @typedef {{ method: string, url: string, headers: [string, string][], body?: string }} Request */

const DESCRIPTION = new URL("openapi.json", BASE).href;
/** Where the paths of the description begin. */
const ROOT = new URL("..", BASE).href;
const JSON_TYPE = "application/json";
/** The description changes only with the broker's version. */
const SELDOM_MS = 3_600_000;
/** Letters of an answer that are shown; a stream would never end. */
const MOST = 200_000;

/** @param {AbortSignal} signal @returns {Promise<Description>} */
function describe(signal) {
  return call("GET", DESCRIPTION, { signal });
}

/** @param {Description} description */
function operations({ paths }) {
  return Object.entries(paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, operation]) => ({ ...operation, path, method: method.toUpperCase() })),
  );
}

/** All calls. @param {import("./page.js").Page} page */
export function calls(page) {
  const list = h("div", { class: "stack" });
  show(page.host, page.title("API"), list);
  page.watch({
    every: SELDOM_MS,
    host: list,
    ask: describe,
    render: (/** @type {Description} */ description) => [
      h(
        "p",
        null,
        "Whatever this console does, programs can do over HTTP. Try it here. Tools read the same from ",
        h("a", { href: DESCRIPTION }, "openapi.json"),
        ".",
      ),
      description.tags.map(({ name }) => section(name, operations(description))),
    ],
  });
}

/** @param {string} tag @param {Operation[]} all */
function section(tag, all) {
  const rows = all
    .filter(({ tags }) => tags.includes(tag))
    .map(({ operationId: id, method, path, summary }) => ({
      key: id,
      cells: [h("a", { href: to(["api", id]) }, prose(summary)), h("code", null, `${method} ${path}`)],
    }));
  const columns = [
    { title: "Call", kind: "name half" },
    { title: "Address", kind: "name" },
  ];
  return h("section", { "data-key": tag }, h("h2", null, tag), table(tag, columns, rows));
}

/** Words of the description, in which backquotes mark code. @param {string} text */
function prose(text) {
  return text.split("`").map((part, at) => (at % 2 === 1 ? h("code", null, part) : part));
}

/** One call with its form. @param {import("./page.js").Page} page */
export function tryCall(page) {
  const body = h("div", { class: "stack" });
  show(page.host, body);
  /** What was typed stays when the description is read again. @type {HTMLElement | undefined} */
  let built;
  page.watch({
    every: SELDOM_MS,
    host: body,
    ask: describe,
    render: (/** @type {Description} */ description) => {
      const found = operations(description).find(({ operationId }) => operationId === page.path[0]);
      if (!found) return nothing("There is no such call", h("p", null, h("a", { href: to(["api"]) }, "All calls")));
      built ??= tried(page, found, description.components.schemas);
      return built;
    },
  });
}

/** @param {import("./page.js").Page} page @param {Operation} operation @param {Schemas} schemas */
function tried(page, operation, schemas) {
  const { method, path, summary, responses } = operation;
  const isSocket = "101" in responses;
  const same = h("section");
  const answer = h("section", { class: "content" });
  const go = h(
    "button",
    { type: "submit", class: method === "DELETE" ? "danger" : "main" },
    isSocket ? "Open" : "Send",
  );
  const stop = h("button", { type: "button", hidden: true }, "Stop");
  const form = h(
    "form",
    { class: "stack" },
    h("div", { class: "fields" }, fields(operation, schemas)),
    h("div", { class: "actions" }, go, stop),
    same,
  );
  const request = () => requestOf(operation, schemas, values(form));
  const changed = () =>
    show(
      same,
      isSocket
        ? [h("p", { class: "quiet" }, "Programs connect to:"), terminal(socketUrl(request()))]
        : [h("p", { class: "quiet" }, "The same from a terminal:"), terminal(line(request()))],
    );
  const last = { stop: () => {} };
  form.oninput = changed;
  form.onkeydown = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    last.stop();
    const own = new AbortController();
    last.stop = () => own.abort();
    stop.hidden = false;
    const signal = AbortSignal.any([own.signal, page.signal]);
    await (isSocket ? listen(request(), signal, answer) : send(request(), signal, answer));
    if (!own.signal.aborted) stop.hidden = true;
  };
  stop.onclick = () => {
    last.stop();
    stop.hidden = true;
    go.focus();
  };
  changed();
  return h(
    "div",
    { class: "stack" },
    h(
      "div",
      null,
      page.title(summary.replaceAll("`", ""), h("a", { href: to(["api"]) }, "All calls")),
      h("p", { class: "name" }, h("code", null, `${method} ${path}`)),
    ),
    form,
    answer,
  );
}

/** A field for each parameter, and for each member of the body. @param {Operation} operation @param {Schemas} schemas */
function fields(operation, schemas) {
  const { parameters, responses } = operation;
  const isSocket = "101" in responses;
  const one = (
    /** @type {string} */ place,
    /** @type {string} */ name,
    /** @type {Schema} */ given,
    needed = false,
  ) => {
    const schema = whole(given, schemas);
    return field(
      needed ? `${name} *` : name,
      input(`${place}:${name}`, schema, schemas, needed),
      schema.description && prose(schema.description),
    );
  };
  const named = parameters
    // A page cannot choose the headers of a WebSocket.
    .filter((parameter) => !(isSocket && parameter.in === "header"))
    .map(({ in: place, name, schema, description }) =>
      one(place, name, description ? { ...schema, description } : schema, place === "path"),
    );
  const members = membersOf(operation, schemas);
  const kinds = answerTypes(operation);
  return [
    named,
    members?.map(({ name, schema, needed }) => one("body", name, schema, needed)),
    operation.requestBody && !members && field("Body", h("textarea", { name: "raw", rows: 3, spellcheck: "false" })),
    kinds.length > 1 &&
      field(
        "Answer",
        choice(
          "accept",
          kinds.map((type) => [type, type]),
        ),
      ),
  ];
}

/** @param {string} name @param {Schema} schema @param {Schemas} schemas @param {boolean} needed */
function input(name, schema, schemas, needed) {
  const type = kind(schema);
  const options = type === "boolean" ? ["true", "false"] : words(schema);
  if (options.length > 0)
    return choice(name, [["", ""], ...options.map((one) => /** @type {[string, string]} */ ([one, one]))]);
  const plain = { name, required: needed, spellcheck: "false", autocomplete: "off" };
  if (!["array", "object", "any"].includes(type)) {
    return h("input", { ...plain, inputmode: type === "string" ? null : "numeric" });
  }
  const isList = name.startsWith("query:");
  const shown = type === "any" && !schema.anyOf ? "" : JSON.stringify(example(schema, schemas));
  return h("textarea", { ...plain, rows: 2, placeholder: isList ? "one a line" : shown }, needed && shown);
}

/**
 * The members of the document that a request takes, the needed ones first; undefined if it takes none, or any bytes.
 * @param {Operation} operation
 * @param {Schemas} schemas
 * @returns {Member[] | undefined}
 */
function membersOf({ requestBody }, schemas) {
  const document = requestBody?.content[JSON_TYPE];
  if (!document) return undefined;
  const { properties = {}, required = [] } = whole(document.schema, schemas);
  const members = Object.entries(properties).map(([name, schema]) => ({
    name,
    schema: whole(schema, schemas),
    needed: required.includes(name),
  }));
  return members.sort((a, b) => Number(b.needed) - Number(a.needed));
}

/** The forms in which a good answer may come. @param {Operation} operation */
function answerTypes({ responses }) {
  const good = Object.entries(responses).filter(([status]) => status.startsWith("2"));
  return [...new Set(good.flatMap(([, { content }]) => Object.keys(content ?? {})))];
}

/** @param {Operation} operation @param {Schemas} schemas @param {Record<string, string>} given @returns {Request} */
function requestOf(operation, schemas, given) {
  const { method, path, parameters } = operation;
  const search = new URLSearchParams();
  /** @type {[string, string][]} */
  const headers = [];
  for (const { in: place, name, schema } of parameters) {
    const value = given[`${place}:${name}`] ?? "";
    if (value === "") continue;
    if (place === "header") headers.push([name, value]);
    if (place !== "query") continue;
    for (const one of schema.type === "array" ? value.split("\n") : [value]) if (one !== "") search.append(name, one);
  }
  const place = path.replace(/\{(\w+)\}/g, (whole, name) => encodeURIComponent(given[`path:${name}`] ?? "") || whole);
  const url = `${ROOT}${place.slice(1)}${search.size > 0 ? `?${search}` : ""}`;
  if (given.accept && given.accept !== JSON_TYPE) headers.push(["accept", given.accept]);
  if (!operation.requestBody) return { method, url, headers };
  const members = membersOf(operation, schemas);
  headers.push(["content-type", members ? JSON_TYPE : "application/octet-stream"]);
  return { method, url, headers, body: members ? documentOf(members, given) : (given.raw ?? "") };
}

/**
 * The document as text: large numbers would change on their way through JavaScript's own.
 * @param {Member[]} members
 * @param {Record<string, string>} given
 */
function documentOf(members, given) {
  const written = members.flatMap(({ name, schema }) => {
    const text = given[`body:${name}`] ?? "";
    if (text === "") return [];
    const isText = kind(schema) === "string" || words(schema).length > 0 || !isJson(text);
    return [`${JSON.stringify(name)}:${isText ? JSON.stringify(text) : text.trim()}`];
  });
  return `{${written.join(",")}}`;
}

/** @param {string} text */
function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/** The request for a terminal. @param {Request} request */
function line({ method, url, headers, body }) {
  const isLive = headers.some(([, value]) => value === "text/event-stream");
  const parts = [...curlTo(), ...(isLive ? ["-N"] : []), ...(method === "GET" ? [] : ["-X", method]), word(url)];
  for (const [name, value] of headers) parts.push("-H", word(`${name}: ${value}`));
  // What begins with @ would be the name of a file.
  if (body !== undefined) parts.push(body.startsWith("@") ? "--data-raw" : "-d", word(body));
  return parts.join(" ");
}

/** @param {Request} request */
function socketUrl({ url }) {
  return url.replace(/^http/, "ws");
}

/** Sends a request, and shows the answer while it comes. @param {Request} request @param {AbortSignal} signal @param {Element} host */
async function send({ method, url, headers, body }, signal, host) {
  const begun = performance.now();
  const showing = (/** @type {Response} */ answer, /** @type {string} */ text, isWhole = false) => {
    const bytes = new TextEncoder().encode(text).length;
    const took = `${Math.round(performance.now() - begun)} ms, ${size(bytes)}`;
    const status = state(answer.ok ? "good" : "bad", `${answer.status} ${answer.statusText}`);
    const location = answer.headers.get("location");
    const json = isWhole ? pretty(text, bytes) : undefined;
    host.replaceChildren(
      h(
        "section",
        null,
        h("p", null, status, ` in ${took}`, location && `, now at ${location}`),
        text !== "" && (json?.() ?? h("pre", { tabindex: 0 }, text)),
      ),
    );
  };
  try {
    const answer = await fetch(url, { method, headers, body: body ?? null, signal, cache: "no-store" });
    say(`${answer.status} ${answer.statusText}`);
    const letters = answer.body?.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      showing(answer, text);
      const { value, done } = (await letters?.read()) ?? { done: true };
      if (done) break;
      text += value;
      if (text.length > MOST) {
        await letters?.cancel();
        showing(answer, text.slice(0, MOST));
        host.append(h("p", { class: "quiet" }, "The answer goes on; this is its beginning."));
        return;
      }
    }
    showing(answer, text, true);
  } catch (error) {
    if (!signal.aborted) host.replaceChildren(failure(error));
  }
}

/** Shows what comes over a WebSocket until it ends. @param {Request} request @param {AbortSignal} signal @param {Element} host */
function listen(request, signal, host) {
  const socket = new WebSocket(socketUrl(request));
  const heard = h("pre", { tabindex: 0 });
  const status = h("p", null, "Opening…");
  host.replaceChildren(status, heard);
  signal.addEventListener("abort", () => socket.close());
  socket.onopen = () => show(status, state("good", "Open"));
  socket.onmessage = ({ data }) => {
    heard.append(visible(`${data}\n`));
    if ((heard.textContent?.length ?? 0) > MOST) socket.close();
  };
  return new Promise((resolve) => {
    socket.onclose = ({ code, reason }) => {
      show(status, state("quiet", "Closed"), ` ${reason || `with code ${code}`}`);
      resolve(undefined);
    };
  });
}
