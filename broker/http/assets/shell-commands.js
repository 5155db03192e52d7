// Lines for a terminal that do what the page does.

import { HIDDEN } from "./format.js";

/**
 * One word for bash or zsh. What holds characters that nobody sees is written with escapes: pasted as they are, a terminal
 * could take them for keys.
 * @param {string} text
 */
export function word(text) {
  if (/^[\w@%+:,./=-]+$/.test(text)) return text;
  if (text.search(HIDDEN) < 0) return `'${text.replaceAll("'", "'\\''")}'`;
  const escaped = text.replace(/[\\']/g, "\\$&").replace(HIDDEN, (letter) => {
    if (letter === "\n") return "\\n";
    if (letter === "\t") return "\\t";
    return `\\u${letter.charCodeAt(0).toString(16).padStart(4, "0")}`;
  });
  return `$'${escaped}'`;
}

/**
 * `altair-cli` with names, and options as pairs: `["--rf", 3]`, or `["--yes", true]` for one without a value. An option whose
 * value is empty is left out.
 * @param {string} verb for example `topic create`
 * @param {(string | [string, string | number | boolean | null | undefined])[]} words
 */
export function cli(verb, ...words) {
  const names = [];
  const options = [];
  for (const part of words) {
    if (typeof part === "string") {
      names.push(part);
      continue;
    }
    const [name, value] = part;
    if (value === undefined || value === null || value === "" || value === false) continue;
    if (value === true) options.push(name);
    // A value that begins with a minus would be read as an option.
    else if (String(value).startsWith("-")) options.push(`${name}=${word(String(value))}`);
    else options.push(name, word(String(value)));
  }
  const behind = names.some((name) => name.startsWith("-"));
  const shown = names.map(word);
  return ["altair-cli", verb, ...(behind ? [...options, "--", ...shown] : [...shown, ...options])].join(" ");
}

/** What `curl` needs beside an address, and the variables that the program reads. */
const needs = { isEncrypted: false, isSecured: false, address: "" };

/** Says how this broker is reached, for all lines from now on. @param {Partial<typeof needs>} said */
export function reachedBy(said) {
  Object.assign(needs, said);
}

const DEFAULT_ADDRESS = /^(?:127\.0\.0\.1|localhost):7400$/;
/** One shell word, with the quoting that {@link word} produces. */
const WORD = String.raw`(?:\$'(?:\\.|[^'\\])*'|'[^']*'|\\.|[^\s';])+`;
/** An `altair-cli` command up to the end of its options, or any other word, so that quoted text is skipped. */
const COMMAND = new RegExp(String.raw`(altair-cli(?: (?!(?:--|\||#|&&) )${WORD})+)|${WORD}`, "g");

/** Adds the options that reach this cluster to each `altair-cli` command in a line. @param {string} line */
export function withConnectionFlags(line) {
  const address = needs.address && !DEFAULT_ADDRESS.test(needs.address) ? ` --addr ${word(needs.address)}` : "";
  // With an empty ALTAIR_CA, --tls uses the certificate authorities of the machine.
  const flags = address + (needs.isEncrypted ? ' --tls --ca "$ALTAIR_CA"' : "");
  return line.replace(COMMAND, (text, command) => (command ? text + flags : text));
}

/** The variables with which the lines find a cluster, and are let in. @param {string} brokers */
export function variables(brokers) {
  return [
    `export ALTAIR_ADDR=${word(brokers)}`,
    needs.isEncrypted && "export ALTAIR_CA=ca.crt",
    needs.isSecured && "export ALTAIR_TOKEN=…",
  ].filter((line) => typeof line === "string");
}

/** The beginning of each call by `curl`: who signs for the broker, and who asks. */
export function curlTo() {
  return [
    "curl",
    ...(needs.isEncrypted ? ['--cacert "$ALTAIR_CA"'] : []),
    ...(needs.isSecured ? ['-H "authorization: Bearer $ALTAIR_TOKEN"'] : []),
  ];
}

/**
 * `curl` for a call to this broker.
 * @param {string} method
 * @param {string} url
 * @param {unknown} [body]
 * @param {Record<string, string>} [headers]
 */
export function curl(method, url, body, headers = {}) {
  const words = [...curlTo(), ...(method === "GET" ? [] : ["-X", method]), word(url)];
  for (const [name, value] of Object.entries(headers)) words.push("-H", word(`${name}: ${value}`));
  if (body !== undefined) words.push("-H", "'content-type: application/json'", "-d", word(JSON.stringify(body)));
  return words.join(" ");
}
