// Builds the `altair-cli` and `curl` commands that the console shows as the equivalent of each action.

import { INVISIBLE_CHARS } from "./format.js";

/**
 * Quotes a text as one argument for bash or zsh. Invisible characters are written as escape sequences, because a
 * terminal could interpret them as keystrokes when the command is pasted.
 * @param {string} text
 */
export function shellQuote(text) {
  if (/^[\w@%+:,./=-]+$/.test(text)) return text;
  if (text.search(INVISIBLE_CHARS) < 0) return `'${text.replaceAll("'", "'\\''")}'`;
  const escaped = text.replace(/[\\']/g, "\\$&").replace(INVISIBLE_CHARS, (char) => {
    if (char === "\n") return "\\n";
    if (char === "\t") return "\\t";
    return `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
  return `$'${escaped}'`;
}

/**
 * Builds an `altair-cli` command. A string in `args` is a positional argument. A pair is an option, such as
 * `["--rf", 3]`, or a flag without a value, such as `["--yes", true]`. Options with an empty value are omitted.
 * @param {string} subcommand for example `topic create`
 * @param {(string | [string, string | number | boolean | null | undefined])[]} args
 */
export function cliCommand(subcommand, ...args) {
  const positionals = [];
  const options = [];
  for (const arg of args) {
    if (typeof arg === "string") {
      positionals.push(arg);
      continue;
    }
    const [name, value] = arg;
    if (value === undefined || value === null || value === "" || value === false) continue;
    if (value === true) options.push(name);
    // As a separate argument, a value that starts with a dash would be parsed as an option.
    else if (String(value).startsWith("-")) options.push(`${name}=${shellQuote(String(value))}`);
    else options.push(name, shellQuote(String(value)));
  }
  const needsSeparator = positionals.some((arg) => arg.startsWith("-"));
  const quoted = positionals.map(shellQuote);
  return ["altair-cli", subcommand, ...(needsSeparator ? [...options, "--", ...quoted] : [...quoted, ...options])].join(
    " ",
  );
}

/** How clients connect to this cluster. Determines the address, TLS and authentication options of the commands. */
const connection = { usesTls: false, requiresAuth: false, address: "" };

/**
 * Updates the connection details for all commands that are built from now on.
 * @param {Partial<typeof connection>} info
 */
export function setConnectionInfo(info) {
  Object.assign(connection, info);
}

const DEFAULT_ADDRESS = /^(?:127\.0\.0\.1|localhost):7400$/;
/** Matches one shell word, with the quoting that {@link shellQuote} produces. */
const SHELL_WORD = String.raw`(?:\$'(?:\\.|[^'\\])*'|'[^']*'|\\.|[^\s';])+`;
/** Matches an `altair-cli` command up to the end of its options, or any other word, so that quoted text is skipped. */
const CLI_COMMAND_OR_WORD = new RegExp(
  String.raw`(altair-cli(?: (?!(?:--|\||#|&&) )${SHELL_WORD})+)|${SHELL_WORD}`,
  "g",
);

/**
 * Adds the options for connecting to this cluster to each `altair-cli` command in a command line.
 * @param {string} commandLine
 */
export function withConnectionFlags(commandLine) {
  const addressFlag =
    connection.address && !DEFAULT_ADDRESS.test(connection.address) ? ` --addr ${shellQuote(connection.address)}` : "";
  // If ALTAIR_CA is empty, --tls uses the system's certificate authorities.
  const flags = addressFlag + (connection.usesTls ? ' --tls --ca "$ALTAIR_CA"' : "");
  return commandLine.replace(CLI_COMMAND_OR_WORD, (match, command) => (command ? match + flags : match));
}

/**
 * Returns the `export` commands for the environment variables that clients need to connect and authenticate.
 * @param {string} brokerAddresses separated by commas
 */
export function environmentExports(brokerAddresses) {
  return [
    `export ALTAIR_ADDR=${shellQuote(brokerAddresses)}`,
    connection.usesTls && "export ALTAIR_CA=ca.crt",
    connection.requiresAuth && "export ALTAIR_TOKEN=…",
  ].filter((command) => typeof command === "string");
}

/** Returns the start of every `curl` command, including the CA certificate and the API token if they are needed. */
export function curlPrefix() {
  return [
    "curl",
    ...(connection.usesTls ? ['--cacert "$ALTAIR_CA"'] : []),
    ...(connection.requiresAuth ? ['-H "authorization: Bearer $ALTAIR_TOKEN"'] : []),
  ];
}

/**
 * Builds the `curl` command for a request to this broker.
 * @param {string} method
 * @param {string} url
 * @param {unknown} [body] sent as JSON
 * @param {Record<string, string>} [headers]
 */
export function curlCommand(method, url, body, headers = {}) {
  const args = [...curlPrefix(), ...(method === "GET" ? [] : ["-X", method]), shellQuote(url)];
  for (const [name, value] of Object.entries(headers)) args.push("-H", shellQuote(`${name}: ${value}`));
  if (body !== undefined) args.push("-H", "'content-type: application/json'", "-d", shellQuote(JSON.stringify(body)));
  return args.join(" ");
}
