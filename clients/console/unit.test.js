// What the console offers to be copied into a terminal, and how it shows foreign text: no browser is needed for these.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { exactSize, exactSpan, readSize, readSpan, size, span, visible } from "../../broker/http/assets/format.js";
import { read, to } from "../../broker/http/assets/hash-routes.js";
import { pace } from "../../broker/http/assets/lag-trend.js";
import { fieldsOf, messageOf } from "../../broker/http/assets/record-form.js";
import { fieldIn, typedIn, wanted } from "../../broker/http/assets/search-query.js";
import { cli, curl, reachedBy, withConnectionFlags, word } from "../../broker/http/assets/shell-commands.js";

test("a shell gives back every text as it was", () => {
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
  const printed = execFileSync("bash", ["-c", texts.map((text) => `printf '%s|' ${word(text)}`).join(";")], {
    env: { ...process.env, LC_ALL: "C.UTF-8" },
  });
  assert.equal(printed.toString(), texts.map((text) => `${text}|`).join(""));
});

test("no line holds a control character: a terminal could take it for a key", () => {
  const all = Array.from({ length: 0xa0 }, (_, code) => String.fromCharCode(code)).join("");
  for (const line of [
    cli("produce", "orders", all, ["--key", all]),
    curl("POST", "http://localhost", { value: all }),
  ]) {
    assert.match(line, /^[^\p{Cc}]+$/u);
  }
});

test("a line for a secured cluster names who signs for it, and who asks", () => {
  const url = "https://broker:8080/api/v1/topics";
  reachedBy({ isEncrypted: true, isSecured: true });
  assert.equal(curl("GET", url), `curl --cacert "$ALTAIR_CA" -H "authorization: Bearer $ALTAIR_TOKEN" ${url}`);
  reachedBy({ isEncrypted: false, isSecured: false });
  assert.equal(curl("GET", url), `curl ${url}`);
});

test("a command for copying names the broker and its certificate authority", () => {
  const flags = '--addr broker:7401 --tls --ca "$ALTAIR_CA"';
  reachedBy({ address: "broker:7401", isEncrypted: true });
  assert.deepEqual(
    [
      cli("produce", "orders", "it's -- altair-cli x"),
      cli("produce", "orders", "-5"),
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
  reachedBy({ address: "127.0.0.1:7400", isEncrypted: false });
  assert.equal(withConnectionFlags("altair-cli topic list"), "altair-cli topic list");
});

test("what is typed is a text, unless it names a field", () => {
  for (const text of ["4711", "two coffees", "value", "a = b", "keynote"])
    assert.deepEqual(wanted(` ${text} `), { text });
  for (const filter of ["value.order = 4711", "key=7", "not header.via ~ web*", "header.test", "(key = 7 or key = 8)"])
    assert.deepEqual(wanted(filter), { filter });
  // The broker rejects these, which is better than a text search that finds nothing.
  for (const filter of ["value.total > 290", "header.n>=5", "key <7"]) assert.deepEqual(wanted(filter), { filter });
  assert.deepEqual(["order = 4711", "customer:Ann B", "4711"].map(fieldIn), [
    "value.order = 4711",
    'value.customer = "Ann B"',
    "",
  ]);
  const old = new URLSearchParams({ key: "k3", header: "via:the web", contains: "order 1" });
  assert.equal(typedIn(old), 'key = k3 and header.via = "the web" and value ~ "*order 1*"');
});

test("where a lag goes is said in words", () => {
  assert.deepEqual(
    [pace(0, 0), pace(1000, 0), pace(1000, 212), pace(1000, -4)],
    ["", "stays as it is", "grows by 212 a second", "caught up in 4 minutes"],
  );
});

test("what begins with a minus is no option", () => {
  assert.equal(
    cli("produce", "orders", "-5", ["--key", "-a"], ["--partition", 0]),
    "altair-cli produce --key=-a --partition 0 -- orders -5",
  );
  assert.equal(cli("consume", "orders", ["--from", ""], ["--follow", true]), "altair-cli consume orders --follow");
});

test("foreign text hides nothing", () => {
  assert.equal(visible("a\u001b[31m\u202eb\tc\n"), "a⟨1B⟩[31m⟨202E⟩b\tc\n");
  assert.equal(visible("b\tc\n", { inLine: true }), "b⇥c⏎");
});

test("sizes and times are read as they are written", () => {
  for (const text of ["7d", "90m", "1500ms", "12h"]) assert.equal(exactSpan(readSpan(text) ?? 0), text);
  for (const text of ["1GiB", "1500", "64KiB"]) assert.equal(exactSize(readSize(text) ?? 0), text);
  assert.deepEqual([readSpan("soon"), readSize("much"), readSpan("")], [undefined, undefined, undefined]);
  assert.deepEqual([size(1536), size(0), span(59_999), span(90_000)], ["1.5 KiB", "0 B", "59 seconds", "1 minute"]);
});

test("an address leads back to what it was made from", () => {
  const { name, parts, query } = read(to(["topics", "a/b ä?#"], { from: "@-15m", key: "a&b", empty: "" }));
  assert.deepEqual(
    [name, parts, [...query]],
    [
      "topics",
      ["a/b ä?#"],
      [
        ["from", "@-15m"],
        ["key", "a&b"],
      ],
    ],
  );
  assert.deepEqual(read("#/topics/%").parts, ["%"]);
});

test("a message that is written again is the same, also where it is no text", () => {
  const bytes = "/wA=";
  const headers = [
    { key: "via", value: " web " },
    { key: "sign", value_base64: bytes },
    { key: "lines", value: "a\r\nb" },
    { key: "a:b", value: "c" },
    { key: "none", value: "" },
  ];
  for (const message of [
    { topic: "orders", key_base64: bytes, value: "a\r\ncake", headers },
    { topic: "orders", key: "7", value_base64: bytes },
    { topic: "orders", key: "7", value: null },
    { topic: "orders", value: "" },
  ]) {
    const fields = fieldsOf(message);
    // As the fields of a page give it back.
    const back = Object.fromEntries(Object.entries(fields).map(([name, text]) => [name, text.replace(/\r\n?/g, "\n")]));
    assert.deepEqual(messageOf(back, message), message);
  }
  const again = (/** @type {string} */ key) => messageOf(fieldsOf({ topic: "orders", key, value: "" }), {}).key_base64;
  assert.deepEqual([again(""), again("a\nb")], ["", btoa("a\nb")]);
  const changed = { ...fieldsOf({ topic: "orders", value: "x", headers }), headers: "sign:: AAE=\nvia: :app\nalone" };
  assert.deepEqual(messageOf(changed, { headers }).headers, [
    { key: "sign", value_base64: "AAE=" },
    { key: "via", value: ":app" },
    { key: "alone", value: "" },
  ]);
});
