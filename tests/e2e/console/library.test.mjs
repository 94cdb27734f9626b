// Tests of the modules that need no browser.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash, createHmac } from "node:crypto";
import { test } from "node:test";
import { shellCommand } from "../../../router/console/web/lib/format.js";
import { hex, hmac, sha256 } from "../../../router/console/web/lib/hash.js";
import { parseXml, toXml } from "../../../router/console/web/lib/xml.js";

const ODD = ["<a>&amp;\"'", " padded ", "line\r\nbreak", "\u0001", "ü🙂", "$(false) `false` *", ""];

test("hashes agree with Node.js at every padding length", () => {
  for (let length = 0; length < 300; length++) {
    const data = Uint8Array.from({ length }, (_, i) => i * 131 + length);
    assert.equal(hex(sha256(data)), createHash("sha256").update(data).digest("hex"));
    assert.equal(hex(hmac(data, "ü")), createHmac("sha256", data).update("ü").digest("hex"));
  }
});

test("XML keeps every character and rejects cut-off documents", () => {
  const document = toXml("List", { Item: ODD.map((Key) => ({ Key })) });
  const parsed = parseXml(`<?xml version="1.0"?>\n${document}`);
  assert.deepEqual(parsed.texts("Item/Key"), ODD);
  assert.equal(toXml("List", parsed), document);
  assert.equal(parseXml('<a xmlns="http://x/"><b/><c>&#x41;&#066;&lt;</c></a>').text("c"), "AB<");
  for (let end = 0; end < document.length; end++) assert.throws(() => parseXml(document.slice(0, end)), /incomplete/);
});

test("a shell reads displayed commands word for word", () => {
  const printed = execFileSync("sh", ["-c", shellCommand(["printf", "%s|", ...ODD])], { encoding: "utf8" });
  assert.deepEqual(printed.split("|").slice(0, -1), ODD);
});
