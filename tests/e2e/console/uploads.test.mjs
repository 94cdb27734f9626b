// Uploads: choosing files, conflicts, and resuming after each kind of interruption.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { dirname } from "node:path";
import {
  checkPage,
  fleet,
  follow,
  journey,
  MARKUP,
  press,
  see,
  setUp,
  signIn,
  submit,
  until,
} from "./support/console.mjs";
import { keysOf, queryOf, seeRows } from "./support/files.mjs";

setUp();

const PART_BYTES = 5 << 20;
const THREE_PARTS = randomBytes(2 * PART_BYTES + 1000);
const TWO_PARTS = THREE_PARTS.subarray(PART_BYTES);

const tray = (page) => page.getByRole("region", { name: "Uploads" });
const trayRow = (page, hasText) => tray(page).getByRole("listitem").filter({ hasText });
const unfinished = async (root, Bucket) => (await root.s3.listMultipartUploads({ Bucket })).Uploads ?? [];
const warnsOnLeaving = (page) => page.evaluate(() => !dispatchEvent(new Event("beforeunload", { cancelable: true })));

async function localFile(name, content) {
  const path = `${fleet.dir}/local/${name}`;
  await mkdir(dirname(path), { recursive: true });
  await writeFile(path, content);
  return path;
}

async function choose(page, paths, label = "Upload files") {
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), press(page, label)]);
  await chooser.setFiles(paths);
}

/** Records the parts that are sent. Requests for the part `failing` fail, and those for the part `held` hang. */
async function interceptParts(page, faults) {
  const network = { sent: [], ...faults };
  await page.route("**/api/s3", async (route) => {
    const part = Number(queryOf(route.request()).partNumber);
    if (part === network.held) return;
    if (part === network.failing) return route.abort();
    if (part) network.sent.push(part);
    await route.continue();
  });
  return network;
}

journey("a dropped folder is uploaded, and existing files are replaced only on request", async (page) => {
  const root = await fleet.account();
  await root.bucket("dropped", { "in/trip/keep.txt": "old", "in/trip/replace.txt": "old" });
  // Browsers return the entries of a directory 100 at a time.
  const photos = Array.from({ length: 101 }, (_, i) => `photos/${i}.jpg`);
  const names = ["keep.txt", "replace.txt", `${MARKUP} 1+1%?#ü`, ...photos];
  for (const name of names) await localFile(`trip/${name}`, name);
  await mkdir(`${fleet.dir}/local/trip/empty`);
  await signIn(page, root, "buckets/dropped?prefix=in/");
  await seeRows(page, ["trip"]);
  const devTools = await page.context().newCDPSession(page);
  const data = { items: [], files: [`${fleet.dir}/local/trip`, await localFile("map.pdf", "")], dragOperationsMask: 1 };
  const drag = (type) => devTools.send("Input.dispatchDragEvent", { type, x: 700, y: 400, data });
  await drag("dragEnter");
  await drag("dragOver");
  await see(page, "Drop to upload");
  await drag("drop");

  await see(page, "Uploads need your attention");
  await seeRows(page, ["trip", "map.pdf"]);
  assert.equal(await tray(page).getByRole("listitem").count(), 30);
  await checkPage(page, "uploads");
  await press(trayRow(page, "keep.txt"), "Skip");
  await see(page, "1 skipped");
  await press(trayRow(page, "replace.txt"), "Replace");
  await see(page, "Uploaded 105 files");
  const expected = [...names, "empty/"].map((name) => `in/trip/${name}`);
  assert.deepEqual(await keysOf(root, "dropped", "in/trip/"), expected.sort());
  assert.equal(String(await root.read("dropped", "in/trip/keep.txt")), "old");
  assert.equal(String(await root.read("dropped", "in/trip/replace.txt")), "replace.txt");

  await choose(page, dirname(await localFile(`picked/${MARKUP}.png`, "a")), "Upload folder");
  await see(trayRow(page, `${MARKUP}.png`), "Uploaded");
  const { ContentType } = await root.s3.headObject({ Bucket: "dropped", Key: `in/picked/${MARKUP}.png` });
  assert.equal(ContentType, "image/png");
});

journey("an upload resumes after a network failure and an expired session", async (page) => {
  const root = await fleet.account();
  await root.bucket("resumed");
  const colleague = await root.user("colleague", { Effect: "Allow", Action: "s3:*", Resource: "*" });
  const expireSession = () =>
    page.evaluate(() => (sessionStorage.tenant = JSON.stringify({ ...JSON.parse(sessionStorage.tenant), expires: 1 })));
  const network = await interceptParts(page, { failing: 3 });
  await signIn(page, root, "buckets/resumed");
  await choose(page, await localFile("backup.tar", THREE_PARTS));
  await follow(page, "Buckets");
  await see(page, "The server cannot be reached");
  await checkPage(page, "uploads-interrupted");
  assert.ok(await warnsOnLeaving(page));

  network.failing = undefined;
  await expireSession();
  await press(page, "Resume");
  await see(page, "Sign in as the same user to resume");
  await signIn(page, colleague, "buckets/resumed");
  await see(page, "This bucket is empty");
  assert.equal(await tray(page).getByRole("listitem").count(), 0);
  assert.deepEqual(network.sent.toSorted(), [1, 2]);

  await expireSession();
  await signIn(page, root);
  await see(page, "Uploaded 1 file");
  assert.deepEqual(network.sent.toSorted(), [1, 2, 3]);
  assert.ok(THREE_PARTS.equals(await root.read("resumed", "backup.tar")));
  assert.ok(!(await warnsOnLeaving(page)));
});

journey.variant("after a reload only matching parts of the user's own upload are reused", async (page) => {
  const root = await fleet.account();
  await root.bucket("reloaded");
  const other = await root.s3.createMultipartUpload({
    Bucket: "reloaded",
    Key: "disk.iso",
    ChecksumAlgorithm: "SHA256",
  });
  const network = await interceptParts(page, { held: 3 });
  await signIn(page, root, "buckets/reloaded");
  await choose(page, await localFile("disk.iso", THREE_PARTS));
  await see(tray(page), "10 MiB of");
  page.once("dialog", (warning) => warning.accept());
  await page.reload();

  const changed = Buffer.from(THREE_PARTS);
  changed[PART_BYTES + 7] ^= 1;
  Object.assign(network, { held: undefined, sent: [] });
  await press(page, "Review");
  await checkPage(page, "uploads-unfinished");
  await choose(page, await localFile("disk.iso", changed), "Resume");
  await see(page, "Uploaded 1 file");
  assert.ok(changed.equals(await root.read("reloaded", "disk.iso")));
  assert.deepEqual(network.sent.toSorted(), [2, 3]);
  assert.equal((await unfinished(root, "reloaded"))[0].UploadId, other.UploadId);

  await press(page, "Review");
  await press(page, "Discard");
  await see(page, "Another user or client started this upload");
  await submit(page, "Discard upload");
  await see(page, "No unfinished uploads");
  assert.deepEqual(await unfinished(root, "reloaded"), []);
});

journey.variant("a user who may only write can upload, pause and cancel over plain HTTP", async (page) => {
  const root = await fleet.account();
  await root.bucket("inbox", { "taken.bin": "old" });
  const sender = await root.user("sender", { Effect: "Allow", Action: "s3:PutObject", Resource: "arn:aws:s3:::*.bin" });
  const network = await interceptParts(page, { held: 2 });
  await page.goto(`${fleet.consoleUrl.replace("127.0.0.1", "console.test")}/#/buckets/inbox`);
  await page.getByLabel("Access key ID").fill(sender.accessKeyId);
  await page.getByLabel("Secret access key").fill(sender.secretAccessKey);
  await page.keyboard.press("Enter");

  await choose(page, await localFile("unwanted.bin", TWO_PARTS));
  await see(tray(page), "5 MiB of");
  await press(page, "Cancel unwanted.bin");
  await see(page, "1 cancelled");
  await until("the parts to be discarded", async () => (await unfinished(root, "inbox")).length === 0);

  network.sent = [];
  await choose(page, await localFile("taken.bin", TWO_PARTS));
  await see(tray(page), "5 MiB of");
  await press(page, "Pause");
  await see(tray(page), "Waiting");
  network.held = undefined;
  await press(page, "Resume");
  await see(page, "Already exists");
  assert.equal(String(await root.read("inbox", "taken.bin")), "old");
  await press(page, "Replace");
  await see(page, "Uploaded 1 file");
  assert.deepEqual(network.sent, [1, 2]);
  assert.ok(TWO_PARTS.equals(await root.read("inbox", "taken.bin")));

  await choose(page, await localFile("denied.txt", Buffer.alloc(PART_BYTES)));
  await see(trayRow(page, "denied.txt"), "s3:PutObject: no statement allows it");
  assert.deepEqual(await keysOf(root, "inbox"), ["taken.bin"]);
});

journey.variant("an upload whose response is lost is not mistaken for a conflict", async (page) => {
  const root = await fleet.account();
  await root.bucket("lossy", { "other.txt": "old" });
  await signIn(page, root, "buckets/lossy");
  await page.evaluate(() => {
    const [send, lost] = [window.fetch, new Set()];
    window.fetch = async (url, init) => {
      const response = await send(url, init);
      const target = init.headers["x-console-target"];
      if (!init.headers["if-none-match"] || lost.has(target)) return response;
      lost.add(target);
      throw new TypeError("the connection was closed");
    };
  });
  const files = Object.entries({ "small.txt": "new", "large.bin": TWO_PARTS, "other.txt": "new" });
  await choose(page, await Promise.all(files.map((file) => localFile(...file))));
  await see(trayRow(page, "small.txt"), "Uploaded");
  await see(trayRow(page, "large.bin"), "Uploaded");
  await see(trayRow(page, "other.txt"), "Already exists");
});
