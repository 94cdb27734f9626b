// Sorting, copying, moving and renaming files, and downloading a selection.

import assert from "node:assert/strict";
import { checkPage, fleet, follow, journey, press, see, setUp, signIn, submit } from "./support/console.mjs";
import { download, fillBucket, HIGH_LIMITS, keysOf, seeRows } from "./support/files.mjs";
import { open, readText } from "./support/objects.mjs";

setUp();

async function select(page, ...names) {
  for (const name of names) await page.getByLabel(`Select ${name}`, { exact: true }).check();
}

async function rename(page, name, newName) {
  await press(page, `Rename ${name}`);
  await page.getByLabel("New name").fill(newName);
  await submit(page, "Rename");
}

function failure(page, key) {
  return page.getByRole("list", { name: "Failures" }).getByRole("listitem").filter({ hasText: key });
}

journey("a folder is sorted across its pages, and the keyboard reaches the next page", async (page) => {
  const root = await fleet.account(undefined, ...HIGH_LIMITS);
  const files = Array.from({ length: 130 }, (_, i) => `f${String(i).padStart(3, "0")}`);
  await root.bucket("sorted", { "zebra/a": "" });
  await fillBucket(root, "sorted", files.length, (i) => files[i]);
  await root.s3.putObject({ Bucket: "sorted", Key: "last ", Body: "the largest" });

  await signIn(page, root, "buckets/sorted");
  await seeRows(page, ["zebra", ...files.slice(0, 49)]);
  const next = page.getByRole("button", { name: "Next" }).first();
  for (let presses = 0; !(await next.evaluate((element) => element.matches(":focus"))); presses++) {
    assert.ok(presses < 25, "the Tab key does not reach Next");
    await page.keyboard.press("Tab");
  }
  await page.keyboard.press("Enter");
  await seeRows(page, files.slice(49, 99));

  await page.getByLabel("Sort by").selectOption("Largest first");
  await seeRows(page, ["zebra", "last␣", ...files.slice(0, 48)]);
  await page.reload();
  await seeRows(page, ["zebra", "last␣", ...files.slice(0, 48)]);
  await page.getByLabel("Sort by").selectOption("Name, Z to A");
  await seeRows(page, ["zebra", "last␣", ...files.slice(-48).reverse()]);

  await page.getByLabel("Select f100").press("Space");
  await page.keyboard.press("Enter");
  assert.equal(await page.locator(":focus").textContent(), "Download");
  await checkPage(page, "files-sorted");
});

journey("a renamed folder keeps its unusual keys and their properties", async (page) => {
  const root = await fleet.account();
  const Bucket = "renamed";
  const names = ["", "..", "../up", "/slash", "100% a+b?c#d", "größe-日本 ", "line\r\nbreak"];
  await root.bucket(Bucket, Object.fromEntries(names.map((name) => [`old/${name}`, name])));

  // Objects above 5 GiB are copied in parts, as this one is.
  const properties = { ContentType: "text/csv", Metadata: { owner: "ada" }, ServerSideEncryption: "AES256" };
  const upload = { Bucket, Key: "old/parts" };
  const { UploadId } = await root.s3.createMultipartUpload({ ...upload, ...properties, Tagging: "team=a" });
  const { ETag } = await root.s3.uploadPart({ ...upload, UploadId, PartNumber: 1, Body: "parts" });
  await root.s3.completeMultipartUpload({ ...upload, UploadId, MultipartUpload: { Parts: [{ PartNumber: 1, ETag }] } });
  await root.s3.putObject({ Bucket, Key: "old/whole", Body: "whole", ...properties, Tagging: "team=a" });

  await signIn(page, root, `buckets/${Bucket}`);
  await press(page, "Rename old");
  for (const [name, problem] of Object.entries({
    old: "same as the source",
    "old/sub": "inside old",
    "..": "cannot",
  })) {
    await page.getByLabel("New name").fill(name);
    await page.keyboard.press("Enter");
    await see(page.getByRole("alert"), problem);
  }
  await page.getByLabel("New name").fill("new +%ü");
  await submit(page, "Rename");
  await see(page, "Renamed 9 objects.");
  await seeRows(page, ["new +%ü"]);

  const expected = [...names, "parts", "whole"].map((name) => `new +%ü/${name}`);
  assert.deepEqual(await keysOf(root, Bucket), expected);
  for (const Key of expected.slice(-2)) {
    const { ContentType, Metadata, ServerSideEncryption } = await root.s3.headObject({ Bucket, Key });
    assert.deepEqual({ ContentType, Metadata, ServerSideEncryption }, properties);
    assert.deepEqual((await root.s3.getObjectTagging({ Bucket, Key })).TagSet, [{ Key: "team", Value: "a" }]);
  }
});

journey("a move replaces no file, and keeps an original that has changed", async (page) => {
  const root = await fleet.account();
  await root.bucket("inbox", { changed: "first", free: "free", taken: "mine" });
  await root.bucket("filed", { "2026/taken": "theirs" });
  await signIn(page, root, "buckets/inbox");
  await page.route("**/api/s3", async (route) => {
    const request = route.request();
    if (request.method() === "DELETE" && request.headers()["x-console-target"] === "/inbox/changed") {
      await root.s3.putObject({ Bucket: "inbox", Key: "changed", Body: "second" });
    }
    await route.continue();
  });

  await select(page, "changed", "free", "taken");
  await press(page, "Move");
  await page.getByLabel("Destination bucket").fill("filed");
  await page.getByLabel("Destination folder").fill("2026");
  await checkPage(page, "files-move");
  await submit(page, "Move");
  await see(page, "Moved 1 object; 2 failed.");
  await see(failure(page, "taken"), "2026/taken already exists");
  await see(failure(page, "changed"), "was kept");
  await checkPage(page, "files-move-failures");
  await submit(page, "Done");

  await seeRows(page, ["changed", "taken"]);
  assert.equal(await readText(root, "inbox", "changed"), "second");
  assert.equal(await readText(root, "filed", "2026/taken"), "theirs");
  assert.equal(await readText(root, "filed", "2026/free"), "free");

  await rename(page, "taken", "changed");
  await see(failure(page, "taken"), "already exists");
  assert.equal(await readText(root, "inbox", "taken"), "mine");
});

journey("a selection is downloaded as one zip file, and copied", async (page) => {
  const root = await fleet.account();
  const selected = { "d/%41+\n": "[first]", "d/sub/x": "[second]" };
  await root.bucket("chosen", { ...selected, "d/%41+\n.bak": "[other]", "d/sub-2/y": "[other]" });
  await signIn(page, root, "buckets/chosen?prefix=d/");
  await select(page, "%41+\\u000a", "sub");

  const zip = await download(page, "Download");
  assert.equal(zip.name, "d.zip");
  assert.match(zip.content, /^PK.*\[first\].*sub\/x.*\[second\]/s);
  assert.doesNotMatch(zip.content, /\[other\]/);

  await press(page, "Copy");
  await page.getByLabel("Destination folder").fill("e/");
  await submit(page, "Copy");
  await see(page, "Copied 2 objects.");
  assert.deepEqual(await keysOf(root, "chosen", "e/"), ["e/%41+\n", "e/sub/x"]);
  assert.equal((await keysOf(root, "chosen", "d/")).length, 4);
});

journey("a user with access from the bucket policy template sees the list of buckets", async (page) => {
  const root = await fleet.account();
  await root.bucket("granted", { "notes.txt": "text" });
  const reader = await root.user("reader");

  await signIn(page, root);
  await open(page, "buckets/granted/settings/policy");
  await press(page, "Add statement");
  await page.getByLabel("User", { exact: true }).selectOption({ label: "reader" });
  await submit(page, "Save policy");
  await root.catchUp();

  await Promise.all([page.waitForEvent("load"), press(page, "Sign out")]);
  await signIn(page, reader);
  await follow(page, "granted");
  await seeRows(page, ["notes.txt"]);
});
