// Deleted files, the time slider, and restores.

import assert from "node:assert/strict";
import { checkPage, follow, journey, MARKUP, press, see, setUp, signIn, submit, until } from "./support/console.mjs";
import { accountWithUndoLog, markTime, open, readText, rowWith } from "./support/objects.mjs";

setUp();

async function putInParts(root, object, bodies) {
  const { Bucket, Key, UploadId } = await root.s3.createMultipartUpload(object);
  const Parts = [];
  for (const [i, Body] of bodies.entries()) {
    const { ETag } = await root.s3.uploadPart({ Bucket, Key, UploadId, PartNumber: i + 1, Body });
    Parts.push({ ETag, PartNumber: i + 1 });
  }
  await root.s3.completeMultipartUpload({ Bucket, Key, UploadId, MultipartUpload: { Parts } });
}

journey("a deleted file is restored but never replaces a newer one", async (page) => {
  const root = await accountWithUndoLog();
  const Bucket = "inbox";
  const name = `${MARKUP} +%é.txt`;
  const files = { [name]: "first draft", "whole.txt": "old", "scans/a.txt": "a", "scans/2026/b.txt": "b" };
  await root.bucket(Bucket, files);
  await putInParts(root, { Bucket, Key: "parts.txt" }, ["old"]);
  await signIn(page, root, "buckets/inbox/deleted");
  await see(page, "No deleted files");
  for (const Key of [...Object.keys(files), "parts.txt"]) await root.s3.deleteObject({ Bucket, Key });
  await page.reload();
  await follow(page, name);
  await see(page, "first draft");
  await page.goBack();
  await see(page, "whole.txt");
  await checkPage(page, "deleted");

  for (const Key of ["whole.txt", "parts.txt"]) {
    await root.s3.putObject({ Bucket, Key, Body: "newer" });
    await press(rowWith(page, Key), "Restore");
    await press(page.getByRole("dialog"), "Restore");
    await see(page, "A newer file with this name exists");
    await submit(page, "Cancel");
    assert.equal(await readText(root, Bucket, Key), "newer");
  }
  assert.equal((await root.s3.listMultipartUploads({ Bucket })).Uploads, undefined);
  await press(rowWith(page, name), "Restore");
  await submit(page, "Restore");
  assert.equal(await readText(root, Bucket, name), "first draft");
  await press(page, "Restore all");
  await press(page, "Restore 2 files");
  await see(page, "Restored 2 of 2 files");
  assert.equal(await readText(root, Bucket, "scans/2026/b.txt"), "b");
});

journey.variant("a file behind delete markers is restored without an undo log", async (page) => {
  const root = await accountWithUndoLog();
  const file = { Bucket: "versioned", Key: "old/notes.txt" };
  await root.bucket("versioned", { [file.Key]: "first", "kept.txt": "kept" });
  await root.s3.putBucketVersioning({ Bucket: "versioned", VersioningConfiguration: { Status: "Enabled" } });
  await root.s3.putObject({ ...file, Body: "last" });
  await root.s3.deleteObject(file);
  await root.s3.deleteObject(file);
  await root.fleet.run("account", "undo-log", root.id, "--days", "0", "--yes");
  await until("the end of the log", async () => !(await root.fleet.json("account", "undo-log", root.id)).days);
  await signIn(page, root, "buckets/versioned/history");
  await see(page, "This bucket has no undo log");
  await follow(page, "Deleted files");
  await follow(page, "Delete markers");
  await press(rowWith(page, file.Key), "Restore");
  await submit(page, "Restore");
  await see(page, "No delete markers");
  assert.equal(await readText(root, "versioned", file.Key), "last");
});

journey("a folder is compared with its past and restored", async (page) => {
  const root = await accountWithUndoLog();
  const Bucket = "projects";
  const put = (Key, Body) => root.s3.putObject({ Bucket, Key, Body });
  const names = ["budget.csv", "index.html", "notes.md", "readme.txt", "styles.css", "images/logo.svg"];
  await root.bucket(Bucket, { "site.txt": "old" });
  for (const name of names) await put(`site/${name}`, "old");
  const at = await markTime();
  for (const name of ["budget.csv", "index.html", "styles.css", "launch.txt"]) await put(`site/${name}`, "changed");
  for (const Key of ["site/notes.md", "site/images/logo.svg", "site.txt"]) await root.s3.deleteObject({ Bucket, Key });
  const editor = await root.user(
    "editor",
    { Effect: "Allow", Action: ["s3:Get*", "s3:PutObject"], Resource: "arn:aws:s3:::projects/site/*" },
    { Effect: "Allow", Action: "s3:List*", Resource: "*", Condition: { StringLike: { "s3:prefix": "site/*" } } },
    { Effect: "Allow", Action: "admin:ReadUndoLog", Resource: "arn:aws:s3:::projects" },
    { Effect: "Deny", Action: "s3:PutObject", Resource: "arn:aws:s3:::projects/site/notes.md" },
  );
  await signIn(page, editor, "buckets/projects/history?prefix=site/");
  await see(rowWith(page, "launch.txt"), "Unchanged");
  await page.getByRole("slider").press("Home");
  await see(page, /did not exist|Added later/);
  const local = new Date(at).toLocaleString("sv").replace(" ", "T").replace(/:00$/, "");
  await page.getByLabel("Exact time").fill(local);
  await page.keyboard.press("Enter");
  const expected = { budget: "Changed", notes: "Deleted", images: "Deleted", launch: "Added", readme: "Unchanged" };
  for (const [name, change] of Object.entries(expected)) await see(rowWith(page, name), new RegExp(`^${change}`));
  assert.ok(page.url().includes(`at=${at}`));
  await checkPage(page, "history");

  await press(rowWith(page, "notes.md"), "Restore");
  await see(page.getByRole("dialog"), "Nothing");
  await submit(page, "Cancel");
  await press(rowWith(page, "budget.csv"), "Restore");
  await submit(page, "Replace and restore");
  await see(rowWith(page, "budget.csv"), "Same content");
  await press(page, "Restore this folder");
  const dialog = page.getByRole("dialog");
  await see(dialog, "2 current files will be replaced");
  await checkPage(page, "history-restore");
  await put("site/styles.css", "newest");
  await page.getByLabel("to confirm").fill("site");
  await press(dialog, "Restore 4 files");
  await see(dialog, "Restored 2 of 4 files. 2 failed.");
  await see(rowWith(dialog, "styles.css"), "A newer file");
  await see(rowWith(dialog, "notes.md"), "s3:PutObject");
  await checkPage(page, "history-result");
  const contents = { "index.html": "old", "images/logo.svg": "old", "styles.css": "newest", "launch.txt": "changed" };
  for (const [name, text] of Object.entries(contents)) assert.equal(await readText(root, Bucket, `site/${name}`), text);
  await open(page, "buckets/projects/history?prefix=site/&at=1000");
  await see(page, "outside the undo log");
});

journey.variant("a long folder is compared page by page and its restore can be stopped", async (page) => {
  const root = await accountWithUndoLog();
  const Bucket = "many";
  // JavaScript and S3 sort the last two keys in opposite orders.
  const deleted = [...Array.from({ length: 49 }, (_, i) => `file-${i}`), "folder/a", "\uff21"];
  await root.bucket(Bucket, Object.fromEntries([...deleted, "\u{1f600}"].map((key) => [key, "old"])));
  const at = await markTime();
  await root.s3.deleteObjects({ Bucket, Delete: { Objects: deleted.map((Key) => ({ Key })) } });
  await signIn(page, root, `buckets/many/history?at=${at}`);
  await press(page, "Next");
  await see(rowWith(page, "\u{1f600}"), "Unchanged");
  assert.equal(await page.locator("tbody tr").count(), 2);

  const held = [];
  await page.route("**/api/s3", (route, request) => (request.method() === "PUT" ? held.push(route) : route.fallback()));
  await press(page, "Restore this folder");
  await press(page, "Restore 51 files");
  await until("the first copies", () => held.length === 4);
  await press(page, "Stop");
  for (const route of held) await route.continue();
  await see(page, "Restored 4 of 51 files. Stopped with 47 remaining.");
  assert.equal((await root.s3.listObjectsV2({ Bucket })).KeyCount, 5);

  const stops = await page.evaluate(async (week) => {
    const { sliderStops } = await import("/assets/tenant/history/slider.js");
    return sliderStops({ days: 7, earliest: -week, latest: 0 });
  }, 7 * 86_400_000);
  for (let minutes = 1; minutes <= 30; minutes++) assert.ok(stops.includes(-minutes * 60_000));
  assert.ok(stops.length < 150 && stops[0] > -7 * 86_400_000);
});

journey.variant("whole and multipart restores keep the properties of a file", async (page) => {
  const root = await accountWithUndoLog();
  const Bucket = "vault";
  await root.bucket(Bucket);
  await signIn(page, root);
  const key = await page.evaluate(async () => (await import("/assets/lib/aws.js")).jsonApi("kms", "CreateKey"));
  const properties = {
    CacheControl: "max-age=60",
    ContentDisposition: 'attachment; filename="export.csv"',
    ContentEncoding: "gzip",
    ContentLanguage: "de",
    ContentType: "text/csv",
    Metadata: { note: MARKUP },
    ServerSideEncryption: "aws:kms",
    SSEKMSKeyId: key.KeyMetadata.Arn,
    StorageClass: "STANDARD_IA",
    WebsiteRedirectLocation: "/moved",
  };
  const parts = [Buffer.alloc(5 << 20, "abc"), Buffer.from("the last part")];
  await root.s3.putObject({ Bucket, Key: "whole", Body: parts[1], Tagging: "a%20b=c%2Bd", ...properties });
  await putInParts(root, { Bucket, Key: "parts", Tagging: "a%20b=c%2Bd", ...properties }, parts);
  for (const Key of ["whole", "parts"]) await root.s3.deleteObject({ Bucket, Key });
  await open(page, "buckets/vault/deleted");
  await press(page, "Restore all");
  await press(page, "Restore 2 files");
  await see(page, "Restored 2 of 2 files");
  for (const [Key, body] of Object.entries({ whole: parts[1], parts: Buffer.concat(parts) })) {
    const head = await root.s3.headObject({ Bucket, Key });
    for (const [name, value] of Object.entries(properties)) assert.deepEqual(head[name], value, `${name} of ${Key}`);
    assert.equal(head.ETag.endsWith('-2"'), Key === "parts");
    assert.deepEqual((await root.s3.getObjectTagging({ Bucket, Key })).TagSet, [{ Key: "a b", Value: "c+d" }]);
    assert.ok(body.equals(await root.read(Bucket, Key)));
  }
});
