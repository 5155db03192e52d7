// The API pages, where a user can try any REST operation. The list and the forms are generated from the broker's
// OpenAPI document.

import { API_BASE_URL, apiRequest } from "./api.js";
import {
  announce,
  commandBlock,
  dataTable,
  emptyState,
  errorBox,
  formField,
  formValues,
  selectInput,
  statusBadge,
} from "./components.js";
import { h, setChildren } from "./dom.js";
import { escapeInvisible, formatBytes } from "./format.js";
import { pageUrl } from "./hash-routes.js";
import { enumValues, exampleValue, resolveSchema, schemaType } from "./json-schema.js";
import { jsonRenderer } from "./record-view.js";
import { curlPrefix, shellQuote } from "./shell-commands.js";

/** @typedef {import("./json-schema.js").Schema} Schema */
/** @typedef {import("./json-schema.js").Schemas} Schemas */
/** @typedef {{ name: string, in: "path" | "query" | "header", description?: string, schema: Schema }} Parameter */
/** @typedef {Record<string, { schema: Schema }>} ContentByMediaType */
/**
 * @typedef {object} Operation
 * @property {string} method
 * @property {string} path
 * @property {string} operationId
 * @property {string} summary
 * @property {string[]} tags
 * @property {Parameter[]} parameters
 * @property {{ content: ContentByMediaType }} [requestBody]
 * @property {Record<string, { content?: ContentByMediaType }>} responses
 */
/**
 * @typedef {object} OpenApiDocument
 * @property {{ name: string }[]} tags
 * @property {Record<string, Record<string, Operation>>} paths
 * @property {{ schemas: Schemas }} components
 */
/** @typedef {{ name: string, schema: Schema, isRequired: boolean }} BodyProperty */
/** @typedef {{ method: string, url: string, headers: [string, string][], body?: string }} HttpRequest */

const OPENAPI_URL = new URL("openapi.json", API_BASE_URL).href;
/** The URL that the paths in the OpenAPI document are relative to. */
const SERVER_URL = new URL("..", API_BASE_URL).href;
const JSON_MEDIA_TYPE = "application/json";
/** The OpenAPI document changes only when the broker is upgraded. */
const POLL_INTERVAL_MS = 3_600_000;
/** Responses are truncated to this length, because a streaming response never ends. */
const MAX_RESPONSE_CHARS = 200_000;

/**
 * @param {AbortSignal} signal
 * @returns {Promise<OpenApiDocument>}
 */
async function fetchOpenApi(signal) {
  return withoutDeprecated(await apiRequest("GET", OPENAPI_URL, { signal }));
}

/**
 * Removes the deprecated operations, parameters and properties from a part of the OpenAPI document.
 * @param {any} node
 * @returns {any}
 */
function withoutDeprecated(node) {
  if (node === null || typeof node !== "object") return node;
  if (Array.isArray(node)) return node.filter((item) => !item?.deprecated).map(withoutDeprecated);
  const entries = Object.entries(node).filter(([, value]) => !value?.deprecated);
  return Object.fromEntries(entries.map(([name, value]) => [name, withoutDeprecated(value)]));
}

/** @param {OpenApiDocument} openApi */
function listOperations({ paths }) {
  return Object.entries(paths).flatMap(([path, methods]) =>
    Object.entries(methods).map(([method, operation]) => ({ ...operation, path, method: method.toUpperCase() })),
  );
}

/** @param {import("./page.js").Page} page */
export function operationListPage(page) {
  const list = h("div", { class: "stack" });
  setChildren(page.container, page.title("API"), list);
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: list,
    load: fetchOpenApi,
    render: (/** @type {OpenApiDocument} */ openApi) => [
      h(
        "p",
        null,
        "Everything in this console is also available through the REST API. Select an operation to try it. The OpenAPI document is at ",
        h("a", { href: OPENAPI_URL }, "openapi.json"),
        ".",
      ),
      openApi.tags.map(({ name }) => tagSection(name, listOperations(openApi))),
    ],
  });
}

/**
 * Lists the operations that have the given OpenAPI tag.
 * @param {string} tag
 * @param {Operation[]} operations
 */
function tagSection(tag, operations) {
  const rows = operations
    .filter(({ tags }) => tags.includes(tag))
    .map(({ operationId: id, method, path, summary }) => ({
      key: id,
      cells: [h("a", { href: pageUrl(["api", id]) }, withInlineCode(summary)), h("code", null, `${method} ${path}`)],
    }));
  const columns = [
    { title: "Operation", className: "wrap half-width" },
    { title: "Method and path", className: "wrap" },
  ];
  return h("section", { "data-key": tag }, h("h2", null, tag), dataTable(tag, columns, rows));
}

/**
 * Renders the parts of a text that are enclosed in backticks as `<code>` elements.
 * @param {string} text
 */
function withInlineCode(text) {
  return text.split("`").map((part, index) => (index % 2 === 1 ? h("code", null, part) : part));
}

/** @param {import("./page.js").Page} page */
export function operationPage(page) {
  const body = h("div", { class: "stack" });
  setChildren(page.container, body);
  /**
   * Built only once, so that reloading the OpenAPI document does not clear the user's input.
   * @type {HTMLElement | undefined}
   */
  let view;
  page.poll({
    intervalMs: POLL_INTERVAL_MS,
    container: body,
    load: fetchOpenApi,
    render: (/** @type {OpenApiDocument} */ openApi) => {
      const operation = listOperations(openApi).find(({ operationId }) => operationId === page.path[0]);
      if (!operation)
        return emptyState("Operation not found", h("p", null, h("a", { href: pageUrl(["api"]) }, "All operations")));
      view ??= operationView(page, operation, openApi.components.schemas);
      return view;
    },
  });
}

/**
 * Builds the request form of an operation, and the area that shows the response.
 * @param {import("./page.js").Page} page
 * @param {Operation} operation
 * @param {Schemas} schemas
 */
function operationView(page, operation, schemas) {
  const { method, path, summary, responses } = operation;
  const isWebSocket = "101" in responses;
  const commandPreview = h("section");
  const responseView = h("section", { class: "payload" });
  const sendButton = h(
    "button",
    { type: "submit", class: method === "DELETE" ? "danger" : "primary" },
    isWebSocket ? "Connect" : "Send",
  );
  const stopButton = h("button", { type: "button", hidden: true }, "Stop");
  const form = h(
    "form",
    { class: "stack" },
    h("div", { class: "field-grid" }, operationFields(operation, schemas)),
    h("div", { class: "actions" }, sendButton, stopButton),
    commandPreview,
  );
  const currentRequest = () => buildRequest(operation, schemas, formValues(form));
  const updatePreview = () =>
    setChildren(
      commandPreview,
      isWebSocket
        ? [h("p", { class: "muted" }, "WebSocket URL:"), commandBlock(webSocketUrl(currentRequest()))]
        : [h("p", { class: "muted" }, "Equivalent command:"), commandBlock(toCurlCommand(currentRequest()))],
    );
  const lastRequest = { abort: () => {} };
  form.oninput = updatePreview;
  form.onkeydown = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) form.requestSubmit();
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    lastRequest.abort();
    const controller = new AbortController();
    lastRequest.abort = () => controller.abort();
    stopButton.hidden = false;
    const signal = AbortSignal.any([controller.signal, page.signal]);
    await (isWebSocket
      ? openWebSocket(currentRequest(), signal, responseView)
      : sendRequest(currentRequest(), signal, responseView));
    if (!controller.signal.aborted) stopButton.hidden = true;
  };
  stopButton.onclick = () => {
    lastRequest.abort();
    stopButton.hidden = true;
    sendButton.focus();
  };
  updatePreview();
  return h(
    "div",
    { class: "stack" },
    h(
      "div",
      null,
      page.title(summary.replaceAll("`", ""), h("a", { href: pageUrl(["api"]) }, "All operations")),
      h("p", { class: "wrap" }, h("code", null, `${method} ${path}`)),
    ),
    form,
    responseView,
  );
}

/**
 * Builds a form field for each parameter and for each property of the request body. The inputs are named
 * `LOCATION:NAME`, for example `query:limit` or `body:topic`.
 * @param {Operation} operation
 * @param {Schemas} schemas
 */
function operationFields(operation, schemas) {
  const { parameters, responses } = operation;
  const isWebSocket = "101" in responses;
  const schemaField = (
    /** @type {string} */ location,
    /** @type {string} */ name,
    /** @type {Schema} */ unresolved,
    isRequired = false,
  ) => {
    const schema = resolveSchema(unresolved, schemas);
    return formField(
      isRequired ? `${name} *` : name,
      schemaInput(`${location}:${name}`, schema, schemas, isRequired),
      schema.description && withInlineCode(schema.description),
    );
  };
  const parameterFields = parameters
    // Browsers do not allow custom headers on a WebSocket request.
    .filter((parameter) => !(isWebSocket && parameter.in === "header"))
    .map(({ in: location, name, schema, description }) =>
      schemaField(location, name, description ? { ...schema, description } : schema, location === "path"),
    );
  const properties = bodyProperties(operation, schemas);
  const mediaTypes = responseMediaTypes(operation);
  return [
    parameterFields,
    properties?.map(({ name, schema, isRequired }) => schemaField("body", name, schema, isRequired)),
    operation.requestBody &&
      !properties &&
      formField("Body", h("textarea", { name: "raw", rows: 3, spellcheck: "false" })),
    mediaTypes.length > 1 &&
      formField(
        "Response type",
        selectInput(
          "accept",
          mediaTypes.map((type) => [type, type]),
        ),
      ),
  ];
}

/**
 * Builds the kind of input that suits a schema: a select, a single-line input or a text area.
 * @param {string} name
 * @param {Schema} schema
 * @param {Schemas} schemas
 * @param {boolean} isRequired
 */
function schemaInput(name, schema, schemas, isRequired) {
  const type = schemaType(schema);
  const options = type === "boolean" ? ["true", "false"] : enumValues(schema);
  if (options.length > 0)
    return selectInput(name, [
      ["", ""],
      ...options.map((option) => /** @type {[string, string]} */ ([option, option])),
    ]);
  const attributes = { name, required: isRequired, spellcheck: "false", autocomplete: "off" };
  if (!["array", "object", "any"].includes(type)) {
    return h("input", { ...attributes, inputmode: type === "string" ? null : "numeric" });
  }
  const isRepeatedParameter = name.startsWith("query:");
  const example = type === "any" && !schema.anyOf ? "" : JSON.stringify(exampleValue(schema, schemas));
  return h(
    "textarea",
    { ...attributes, rows: 2, placeholder: isRepeatedParameter ? "One value per line" : example },
    isRequired && example,
  );
}

/**
 * Returns the properties of the JSON request body, required ones first. Returns undefined if the operation has no body,
 * or if its body is raw bytes.
 * @param {Operation} operation
 * @param {Schemas} schemas
 * @returns {BodyProperty[] | undefined}
 */
function bodyProperties({ requestBody }, schemas) {
  const jsonBody = requestBody?.content[JSON_MEDIA_TYPE];
  if (!jsonBody) return undefined;
  const { properties = {}, required = [] } = resolveSchema(jsonBody.schema, schemas);
  const resolved = Object.entries(properties).map(([name, schema]) => ({
    name,
    schema: resolveSchema(schema, schemas),
    isRequired: required.includes(name),
  }));
  return resolved.sort((a, b) => Number(b.isRequired) - Number(a.isRequired));
}

/**
 * Returns the media types of the operation's 2xx responses.
 * @param {Operation} operation
 */
function responseMediaTypes({ responses }) {
  const successes = Object.entries(responses).filter(([status]) => status.startsWith("2"));
  return [...new Set(successes.flatMap(([, { content }]) => Object.keys(content ?? {})))];
}

/**
 * @param {Operation} operation
 * @param {Schemas} schemas
 * @param {Record<string, string>} values
 * @returns {HttpRequest}
 */
function buildRequest(operation, schemas, values) {
  const { method, path, parameters } = operation;
  const search = new URLSearchParams();
  /** @type {[string, string][]} */
  const headers = [];
  for (const { in: location, name, schema } of parameters) {
    const value = values[`${location}:${name}`] ?? "";
    if (value === "") continue;
    if (location === "header") headers.push([name, value]);
    if (location !== "query") continue;
    for (const item of schema.type === "array" ? value.split("\n") : [value])
      if (item !== "") search.append(name, item);
  }
  const filledPath = path.replace(
    /\{(\w+)\}/g,
    (placeholder, name) => encodeURIComponent(values[`path:${name}`] ?? "") || placeholder,
  );
  const url = `${SERVER_URL}${filledPath.slice(1)}${search.size > 0 ? `?${search}` : ""}`;
  if (values.accept && values.accept !== JSON_MEDIA_TYPE) headers.push(["accept", values.accept]);
  if (!operation.requestBody) return { method, url, headers };
  const properties = bodyProperties(operation, schemas);
  headers.push(["content-type", properties ? JSON_MEDIA_TYPE : "application/octet-stream"]);
  return { method, url, headers, body: properties ? buildJsonBody(properties, values) : (values.raw ?? "") };
}

/**
 * Builds the JSON body by concatenating text, because large integers would lose precision as JavaScript numbers.
 * @param {BodyProperty[]} properties
 * @param {Record<string, string>} values
 */
function buildJsonBody(properties, values) {
  const entries = properties.flatMap(({ name, schema }) => {
    const text = values[`body:${name}`] ?? "";
    if (text === "") return [];
    const isString = schemaType(schema) === "string" || enumValues(schema).length > 0 || !isJson(text);
    return [`${JSON.stringify(name)}:${isString ? JSON.stringify(text) : text.trim()}`];
  });
  return `{${entries.join(",")}}`;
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

/** @param {HttpRequest} request */
function toCurlCommand({ method, url, headers, body }) {
  const isEventStream = headers.some(([, value]) => value === "text/event-stream");
  const args = [
    ...curlPrefix(),
    ...(isEventStream ? ["-N"] : []),
    ...(method === "GET" ? [] : ["-X", method]),
    shellQuote(url),
  ];
  for (const [name, value] of headers) args.push("-H", shellQuote(`${name}: ${value}`));
  // With -d, curl would treat a body that starts with @ as a file name.
  if (body !== undefined) args.push(body.startsWith("@") ? "--data-raw" : "-d", shellQuote(body));
  return args.join(" ");
}

/** @param {HttpRequest} request */
function webSocketUrl({ url }) {
  return url.replace(/^http/, "ws");
}

/**
 * Sends a request and displays the response as it arrives.
 * @param {HttpRequest} request
 * @param {AbortSignal} signal
 * @param {Element} container
 */
async function sendRequest({ method, url, headers, body }, signal, container) {
  const startedAt = performance.now();
  const renderResponse = (/** @type {Response} */ response, /** @type {string} */ text, isComplete = false) => {
    const byteLength = new TextEncoder().encode(text).length;
    const timeAndSize = `${Math.round(performance.now() - startedAt)} ms, ${formatBytes(byteLength)}`;
    const status = statusBadge(response.ok ? "good" : "bad", `${response.status} ${response.statusText}`);
    const location = response.headers.get("location");
    const renderJson = isComplete ? jsonRenderer(text, byteLength) : undefined;
    container.replaceChildren(
      h(
        "section",
        null,
        h("p", null, status, ` in ${timeAndSize}`, location && `, Location: ${location}`),
        text !== "" && (renderJson?.() ?? h("pre", { tabindex: 0 }, text)),
      ),
    );
  };
  try {
    const response = await fetch(url, { method, headers, body: body ?? null, signal, cache: "no-store" });
    announce(`${response.status} ${response.statusText}`);
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
      renderResponse(response, text);
      const { value, done } = (await reader?.read()) ?? { done: true };
      if (done) break;
      text += value;
      if (text.length > MAX_RESPONSE_CHARS) {
        await reader?.cancel();
        renderResponse(response, text.slice(0, MAX_RESPONSE_CHARS));
        container.append(h("p", { class: "muted" }, "The response was truncated."));
        return;
      }
    }
    renderResponse(response, text, true);
  } catch (error) {
    if (!signal.aborted) container.replaceChildren(errorBox(error));
  }
}

/**
 * Opens a WebSocket and displays the incoming frames. Resolves when the socket closes.
 * @param {HttpRequest} request
 * @param {AbortSignal} signal
 * @param {Element} container
 */
function openWebSocket(request, signal, container) {
  const socket = new WebSocket(webSocketUrl(request));
  const output = h("pre", { tabindex: 0 });
  const status = h("p", null, "Connecting…");
  container.replaceChildren(status, output);
  signal.addEventListener("abort", () => socket.close());
  socket.onopen = () => setChildren(status, statusBadge("good", "Connected"));
  socket.onmessage = ({ data }) => {
    output.append(escapeInvisible(`${data}\n`));
    if ((output.textContent?.length ?? 0) > MAX_RESPONSE_CHARS) socket.close();
  };
  return new Promise((resolve) => {
    socket.onclose = ({ code, reason }) => {
      setChildren(status, statusBadge("muted", "Closed"), ` ${reason || `with code ${code}`}`);
      resolve(undefined);
    };
  });
}
