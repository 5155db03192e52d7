// Unit tests for the console modules that do not need a browser: shell commands, formatting, URLs and form conversion.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import {
  escapeInvisible,
  formatBytes,
  formatDuration,
  formatExactBytes,
  formatExactDuration,
  parseBytes,
  parseDuration,
} from "../../broker/http/assets/format.js";
import { pageUrl, parsePageUrl } from "../../broker/http/assets/hash-routes.js";
import { indentJson, tokenizeJson } from "../../broker/http/assets/json-fields.js";
import { describeLagTrend } from "../../broker/http/assets/lag-trend.js";
import { diffLines, MAX_EDITS } from "../../broker/http/assets/line-diff.js";
import { formToRecord, recordToForm, schemaFields } from "../../broker/http/assets/record-form.js";
import {
  parseSearchText,
  searchedKey,
  searchTextFromUrl,
  suggestFieldFilter,
} from "../../broker/http/assets/search-query.js";
import {
  cliCommand,
  curlCommand,
  setConnectionInfo,
  shellQuote,
  withConnectionFlags,
} from "../../broker/http/assets/shell-commands.js";

test("shellQuote round-trips any text through bash", () => {
  const texts = [
    "",
    "plain",
    "it's",
    "$(id) `id` $HOME",
    "a\nb\tc",
    "\u001b[31m\u0015\u007f",
    "back\\slash'\n",
    "é 日本 \u0085",
    "!x",
    "~",
    "-n",
  ];
  const printed = execFileSync("bash", ["-c", texts.map((text) => `printf '%s|' ${shellQuote(text)}`).join(";")], {
    env: { ...process.env, LC_ALL: "C.UTF-8" },
  });
  assert.equal(printed.toString(), texts.map((text) => `${text}|`).join(""));
});

test("commands contain no control characters, which a terminal could interpret as keystrokes", () => {
  const controlChars = Array.from({ length: 0xa0 }, (_, code) => String.fromCharCode(code)).join("");
  for (const command of [
    cliCommand("produce", "orders", controlChars, ["--key", controlChars]),
    curlCommand("POST", "http://localhost", { value: controlChars }),
  ]) {
    assert.match(command, /^[^\p{Cc}]+$/u);
  }
});

test("curl commands for a secured cluster include the CA certificate and the API token", () => {
  const url = "https://broker:8080/api/v1/topics";
  setConnectionInfo({ usesTls: true, requiresAuth: true });
  assert.equal(curlCommand("GET", url), `curl --cacert "$ALTAIR_CA" -H "authorization: Bearer $ALTAIR_TOKEN" ${url}`);
  setConnectionInfo({ usesTls: false, requiresAuth: false });
  assert.equal(curlCommand("GET", url), `curl ${url}`);
});

test("CLI commands include the broker address and the TLS options", () => {
  const flags = '--addr broker:7401 --tls --ca "$ALTAIR_CA"';
  setConnectionInfo({ address: "broker:7401", usesTls: true });
  assert.deepEqual(
    [
      cliCommand("produce", "orders", "it's -- altair-cli x"),
      cliCommand("produce", "orders", "-5"),
      "altair-cli queue receive q | altair-cli queue ack q -",
      "curl -d 'altair-cli x'",
    ].map(withConnectionFlags),
    [
      `altair-cli produce orders 'it'\\''s -- altair-cli x' ${flags}`,
      `altair-cli produce ${flags} -- orders -5`,
      `altair-cli queue receive q ${flags} | altair-cli queue ack q - ${flags}`,
      "curl -d 'altair-cli x'",
    ],
  );
  setConnectionInfo({ address: "127.0.0.1:7400", usesTls: false });
  assert.equal(withConnectionFlags("altair-cli topic list"), "altair-cli topic list");
});

test("search input is plain text unless it refers to a field", () => {
  for (const text of ["4711", "two coffees", "value", "a = b", "keynote"])
    assert.deepEqual(parseSearchText(` ${text} `), { text });
  for (const filter of ["value.order = 4711", "key=7", "not header.via ~ web*", "header.test", "(key = 7 or key = 8)"])
    assert.deepEqual(parseSearchText(filter), { filter });
  // The broker rejects these, which is better than a text search that finds nothing.
  for (const filter of ["value.total > 290", "header.n>=5", "key <7"])
    assert.deepEqual(parseSearchText(filter), { filter });
  assert.deepEqual(["order = 4711", "customer:Ann B", "4711"].map(suggestFieldFilter), [
    "value.order = 4711",
    'value.customer = "Ann B"',
    "",
  ]);
  const legacyQuery = new URLSearchParams({ key: "k3", header: "via:the web", contains: "order 1" });
  assert.equal(searchTextFromUrl(legacyQuery), 'key = k3 and header.via = "the web" and value ~ "*order 1*"');
});

test("lag trends are described as steady, growing or catching up", () => {
  assert.deepEqual(
    [describeLagTrend(0, 0), describeLagTrend(1000, 0), describeLagTrend(1000, 212), describeLagTrend(1000, -4)],
    ["", "steady", "growing by 212 per second", "catching up in 4 minutes"],
  );
});

test("arguments that start with a dash are not mistaken for options", () => {
  assert.equal(
    cliCommand("produce", "orders", "-5", ["--key", "-a"], ["--partition", 0]),
    "altair-cli produce --key=-a --partition 0 -- orders -5",
  );
  assert.equal(
    cliCommand("consume", "orders", ["--from", ""], ["--follow", true]),
    "altair-cli consume orders --follow",
  );
});

test("invisible characters are escaped", () => {
  assert.equal(escapeInvisible("a\u001b[31m\u202eb\tc\n"), "a⟨1B⟩[31m⟨202E⟩b\tc\n");
  assert.equal(escapeInvisible("b\tc\n", { singleLine: true }), "b⇥c⏎");
});

test("sizes and durations round-trip through parsing and formatting", () => {
  for (const text of ["7d", "90m", "1500ms", "12h"]) assert.equal(formatExactDuration(parseDuration(text) ?? 0), text);
  for (const text of ["1GiB", "1500", "64KiB"]) assert.equal(formatExactBytes(parseBytes(text) ?? 0), text);
  assert.deepEqual([parseDuration("soon"), parseBytes("much"), parseDuration("")], [undefined, undefined, undefined]);
  assert.deepEqual(
    [formatBytes(1536), formatBytes(0), formatDuration(59_999), formatDuration(90_000)],
    ["1.5 KiB", "0 B", "59 seconds", "1 minute"],
  );
});

test("page URLs round-trip through building and parsing", () => {
  const { route, segments, query } = parsePageUrl(
    pageUrl(["topics", "a/b ä?#"], { from: "@-15m", key: "a&b", empty: "" }),
  );
  assert.deepEqual(
    [route, segments, [...query]],
    [
      "topics",
      ["a/b ä?#"],
      [
        ["from", "@-15m"],
        ["key", "a&b"],
      ],
    ],
  );
  assert.deepEqual(parsePageUrl("#/topics/%").segments, ["%"]);
});

test("a record round-trips through the produce form, including binary data", () => {
  const base64 = "/wA=";
  const headers = [
    { key: "via", value: " web " },
    { key: "sign", value_base64: base64 },
    { key: "lines", value: "a\r\nb" },
    { key: "a:b", value: "c" },
    { key: "none", value: "" },
  ];
  for (const record of [
    { topic: "orders", key_base64: base64, value: "a\r\ncake", headers },
    { topic: "orders", key: "7", value_base64: base64 },
    { topic: "orders", key: "7", value: null },
    { topic: "orders", value: "" },
  ]) {
    const fields = recordToForm(record);
    // Normalize line endings, as a browser's form fields do.
    const submitted = Object.fromEntries(
      Object.entries(fields).map(([name, text]) => [name, text.replace(/\r\n?/g, "\n")]),
    );
    assert.deepEqual(formToRecord(submitted, record), record);
  }
  const encodedKey = (/** @type {string} */ key) =>
    formToRecord(recordToForm({ topic: "orders", key, value: "" }), {}).key_base64;
  assert.deepEqual([encodedKey(""), encodedKey("a\nb")], ["", btoa("a\nb")]);
  const edited = {
    ...recordToForm({ topic: "orders", value: "x", headers }),
    headers: "sign:: AAE=\nvia: :app\nalone",
  };
  assert.deepEqual(formToRecord(edited, { headers }).headers, [
    { key: "sign", value_base64: "AAE=" },
    { key: "via", value: ":app" },
    { key: "alone", value: "" },
  ]);
});

test("only plain text or a single key condition is looked up as a key", () => {
  for (const [text, key] of [
    ["milk", "milk"],
    ["key = milk", "milk"],
    ['KEY="oat \\"milk\\""', 'oat "milk"'],
    ["key = 'a = \"b'", 'a = "b'],
    ["key != milk", undefined],
    ['key = "a" or key = "b"', undefined],
    ["key = milk and header.test", undefined],
    ["", undefined],
  ])
    assert.equal(searchedKey(parseSearchText(String(text))), key, text);
});

test("a schema needs JSON text, and does not apply to a tombstone or a missing key", () => {
  const values = { schema: "v", keySchema: "k", key: '"7"', value: '{"id":7}' };
  assert.deepEqual(schemaFields(values), { key_schema: "k", key: "7", schema: "v", value: { id: 7 } });
  assert.deepEqual(schemaFields({ ...values, key: "", valueFormat: "none" }), {});
  assert.throws(() => schemaFields({ ...values, value: "tea" }), /the value must be JSON/);
  assert.throws(() => schemaFields({ ...values, keyFormat: "base64" }), /the key format is binary/);
});

test("indentJson has the layout of JSON.stringify", () => {
  const value = { a: [], b: [{}, [1, null], { "{": '",:]' }], c: { d: "" } };
  const parts = [...indentJson(tokenizeJson(JSON.stringify(value)) ?? [])];
  assert.equal(parts.map(({ space, token }) => space + token).join(""), JSON.stringify(value, null, 2));
});

test("diffLines finds a shortest diff between all short texts, and stops at its limit", () => {
  const texts = Array.from({ length: 63 }, (_, index) => (index + 1).toString(2).slice(1));
  /** @type {(a: string, b: string) => number} */
  const shortestLength = (a, b) => {
    if (!a || !b) return a.length + b.length;
    if (a[0] === b[0]) return 1 + shortestLength(a.slice(1), b.slice(1));
    return 1 + Math.min(shortestLength(a.slice(1), b), shortestLength(a, b.slice(1)));
  };
  for (const before of texts)
    for (const after of texts) {
      const lines = diffLines([...before], [...after]) ?? [];
      const sides = ["added", "removed"].map((omitted) =>
        lines.map(({ kind, text }) => (kind === omitted ? "" : text)).join(""),
      );
      assert.deepEqual([...sides, lines.length], [before, after, shortestLength(before, after)]);
    }
  assert.equal(diffLines([], Array(MAX_EDITS).fill("a"))?.length, MAX_EDITS);
  assert.equal(diffLines(["b"], Array(MAX_EDITS).fill("a")), undefined);
});
