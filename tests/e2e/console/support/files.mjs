// Fills buckets, and observes the file browser and its requests.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { hex, sha256 } from "../../../../router/console/web/lib/hash.js";
import { signHeaders } from "../../../../router/console/web/lib/sigv4.js";
import { press, until } from "./console.mjs";

const BATCH_KEYS = 250;

/** Flags of `account create` that keep rate limits out of the way. */
export const HIGH_LIMITS = ["write", "delete", "list"].flatMap((kind) => [`--${kind}-requests`, "100000"]);

/** Creates objects of one byte with PutObjects, which docs/reference/archive-protocol.md describes. */
export async function fillBucket(identity, bucket, total, keyOf) {
  let next = 0;
  async function work() {
    while (next < total) {
      const keys = Array.from({ length: Math.min(BATCH_KEYS, total - next) }, () => keyOf(next++));
      await until("a batch to be stored", () => putObjects(identity, bucket, keys));
    }
  }
  await Promise.all([work(), work(), work()]);
}

const varint = (value) => (value < 128 ? [value] : [(value & 127) | 128, ...varint(value >> 7)]);
const sized = (text) => [...varint(Buffer.byteLength(text)), ...Buffer.from(text)];

async function putObjects(identity, bucket, keys) {
  const message = [...varint(keys.length), ...keys.flatMap((key) => [...sized(key), ...sized("x")])];
  const body = Buffer.concat([Buffer.alloc(9), Buffer.from(message)]);
  for (const offset of [1, 5]) body.writeUInt32BE(message.length, offset);
  const url = new URL(`/${bucket}?bulkhead-put=`, identity.fleet.s3Url);
  const request = { service: "s3", method: "POST", path: url.pathname, query: Object.fromEntries(url.searchParams) };
  const headers = signHeaders({ ...request, headers: { host: url.host }, payloadHash: hex(sha256(body)) }, identity);
  const outcomes = await (await fetch(url, { method: "POST", headers, body })).text();
  const etags = outcomes.match(/\0 [0-9a-f]{32}/g);
  assert.equal(etags?.length, keys.length, outcomes.slice(-300));
  return true;
}

export async function keysOf(identity, Bucket, Prefix) {
  const { Contents = [] } = await identity.s3.listObjectsV2({ Bucket, Prefix, EncodingType: "url" });
  return Contents.map(({ Key }) => decodeURIComponent(Key.replaceAll("+", " ")));
}

/** The query parameters of an S3 request that the console sent. */
export function queryOf(request) {
  return Object.fromEntries(new URLSearchParams(request.headers()["x-console-target"]?.split("?")[1]));
}

/** Waits until the list shows exactly these names. */
export function seeRows(page, names) {
  return until("the rows", async () => {
    assert.deepEqual(await page.locator("main .file-name").allTextContents(), names);
    return true;
  });
}

/** Presses a button, and returns the file that the browser saves. */
export async function download(page, name) {
  const event = page.waitForEvent("download");
  await press(page, name);
  // On a slow machine, the console asks for a second click.
  const again = page.getByRole("dialog", { name: "Your download is ready" });
  await page.locator("button[aria-busy]").waitFor({ state: "hidden" });
  if (await again.isVisible()) await press(again, "Download");
  const saved = await event;
  return { name: saved.suggestedFilename(), content: await readFile(await saved.path(), "utf8") };
}
