// The object page: details, tags, versions, locks, deletion and share links.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { checkPage, fleet, journey, MARKUP, press, see, setUp, signIn, submit, until } from "./support/console.mjs";
import { objectPage, open, readText, rowWith } from "./support/objects.mjs";

setUp();

async function downloaded(page, scope) {
  // On a slow machine, the click would expire and the console would ask for another.
  await page.evaluate(() => Object.defineProperty(UserActivation.prototype, "isActive", { value: true }));
  const [download] = await Promise.all([page.waitForEvent("download"), press(scope, "Download")]);
  return readFile(await download.path(), "utf8");
}

async function createLink(page, label) {
  await press(page, "Share");
  await page.getByLabel("Valid for").selectOption({ label });
  await press(page, "Create link");
  return page.getByRole("group", { name: "Share link" }).textContent();
}

journey("a file with markup is shown as text, tagged, downloaded and deleted", async (page) => {
  const root = await fleet.account();
  const name = `${MARKUP} +%é?#.txt`;
  const file = { Bucket: "notes", Key: `drafts/${name}` };
  await root.bucket("notes");
  const Metadata = { note: MARKUP, city: "=?UTF-8?B?WsO8cmljaA==?=" };
  await root.s3.putObject({ ...file, Body: MARKUP, ContentType: MARKUP, Metadata, Tagging: "old=1&team=finance" });
  await signIn(page, root, objectPage("notes", file.Key));
  const card = (name) => page.getByRole("region", { name, exact: true });
  await page.getByRole("heading", { name, exact: true }).waitFor();
  for (const title of ["Preview", "Details", "Metadata"]) await see(card(title), MARKUP);
  await see(card("Metadata"), "Zürich");
  assert.equal(await downloaded(page, page), MARKUP);

  await press(page, "Edit tags");
  await press(page, "Remove tag");
  await press(page, "Add tag");
  await page.getByLabel("Tag key").last().fill("year");
  await page.getByLabel("Tag value").last().fill(MARKUP);
  await press(page, "Save");
  await see(page.getByRole("alert"), "<img src=x");
  await checkPage(page, "object-tags");
  await page.getByLabel("Tag value").last().fill("2026");
  await submit(page, "Save");
  await see(card("Tags"), "2026");
  const { TagSet } = await root.s3.getObjectTagging(file);
  assert.equal(TagSet.map(({ Key, Value }) => `${Key}=${Value}`).join(), "team=finance,year=2026");

  await root.s3.putObject({ ...file, Body: "newer" });
  await press(page, "Delete");
  await page.getByLabel("to confirm").fill(name);
  await page.keyboard.press("Enter");
  await see(page, "because it has changed");
  assert.equal(await readText(root, "notes", file.Key), "newer");

  // The server rejects markup in tags, so only a mock response can contain it.
  const escaped = MARKUP.replace("<", "&lt;");
  const body = `<Tagging><TagSet><Tag><Key>${escaped}</Key><Value>${escaped}</Value></Tag></TagSet></Tagging>`;
  await page.route("**/api/s3", (route, request) =>
    request.headers()["x-console-target"].includes("?tagging") ? route.fulfill({ body }) : route.fallback(),
  );
  await page.reload();
  for (const part of ["dt", "dd"]) assert.equal(await card("Tags").locator(part).textContent(), MARKUP);
  assert.equal(await page.locator("main img").count(), 0);
  await press(page, "Delete");
  await page.getByLabel("to confirm").fill(name);
  await submit(page, "Delete");
  await open(page, objectPage("notes", file.Key));
  await see(page, "File not found");
  await assert.rejects(root.s3.headObject(file), { name: "NotFound" });
});

journey("versions of exactly one key are viewed, shared, restored and deleted", async (page) => {
  const root = await fleet.account();
  const file = { Bucket: "reports", Key: "2026/sales.csv", ContentType: "text/csv" };
  const original = "region,quarter,revenue\nnorth,Q1,18200\nsouth,Q1,16450\neast,Q1,20975\nwest,Q1,14300\n";
  await root.bucket("reports", { "2026/sales.csv.bak": "another key" });
  await root.s3.putBucketVersioning({ Bucket: "reports", VersioningConfiguration: { Status: "Enabled" } });
  const first = await root.s3.putObject({ ...file, Body: original, Tagging: "team=finance", Metadata: { by: "etl" } });
  const second = await root.s3.putObject({ ...file, Body: "garbage" });
  await signIn(page, root, objectPage("reports", file.Key));
  assert.equal(await downloaded(page, rowWith(page, first.VersionId)), original);
  assert.equal(await page.locator("tbody tr").count(), 2);
  await rowWith(page, first.VersionId).getByRole("link").click();
  await see(page, "north,Q1");
  assert.equal(await (await fetch(await createLink(page, "1 hour"))).text(), original);
  await page.keyboard.press("Escape");

  await press(rowWith(page, first.VersionId), "Restore");
  await submit(page, "Replace and restore");
  const restored = await root.s3.headObject(file);
  assert.deepEqual([restored.ETag, restored.Metadata], [first.ETag, { by: "etl" }]);
  await see(rowWith(page, restored.VersionId), "Current");
  await checkPage(page, "object");

  await press(rowWith(page, second.VersionId), "Delete permanently");
  await page.getByLabel("to confirm").fill("sales");
  await page.keyboard.press("Enter");
  await see(page, "exactly to continue");
  await page.getByLabel("to confirm").fill("sales.csv");
  await submit(page, "Delete permanently");
  const { Versions } = await root.s3.listObjectVersions({ Bucket: "reports" });
  const remaining = Versions.map(({ VersionId }) => VersionId);
  assert.deepEqual(remaining, [restored.VersionId, first.VersionId, "null"]);

  // While versioning is suspended, each upload replaces the version "null".
  const setVersioning = (Status) =>
    root.s3.putBucketVersioning({ Bucket: "reports", VersioningConfiguration: { Status } });
  await setVersioning("Suspended");
  await root.s3.putObject({ ...file, Body: "listed" });
  await page.reload();
  await press(rowWith(page, "null"), "Delete permanently");
  await root.s3.putObject({ ...file, Body: "uploaded in the meantime" });
  await page.getByLabel("to confirm").fill("sales.csv");
  await page.keyboard.press("Enter");
  await see(page, "because it has changed");
  await setVersioning("Enabled");
  await root.s3.putObject({ ...file, Body: "current" });
  await page.reload();
  await press(rowWith(page, "null"), "Delete permanently");
  await page.getByLabel("to confirm").fill("sales.csv");
  await submit(page, "Delete permanently");
  await assert.rejects(root.s3.headObject({ ...file, VersionId: "null" }), { name: "NotFound" });
});

journey("locks apply to the version shown and compliance mode needs the name", async (page) => {
  const root = await fleet.account();
  const file = { Bucket: "records", Key: "ledger.txt" };
  await root.s3.createBucket({ Bucket: "records", ObjectLockEnabledForBucket: true });
  const shown = { ...file, VersionId: (await root.s3.putObject({ ...file, Body: "balance" })).VersionId };
  await signIn(page, root, objectPage("records", file.Key));
  await press(page, "Place hold");
  await root.s3.putObject({ ...file, Body: "uploaded in the meantime" });
  await submit(page, "Place hold");
  assert.equal((await root.s3.getObjectLegalHold(shown)).LegalHold.Status, "ON");
  await press(page, "Remove hold");
  await submit(page, "Remove hold");
  assert.equal((await root.s3.getObjectLegalHold(shown)).LegalHold.Status, "OFF");

  await press(page, "Edit retention");
  await submit(page, "Save");
  await see(page, "Governance until");
  await press(page, "Edit retention");
  await page.getByLabel("Mode").selectOption("No retention");
  await press(page, "Save");
  await see(page, "Access denied");
  await page.getByLabel("Bypass governance").check();
  await checkPage(page, "object-retention");
  await submit(page, "Save");
  await page.getByText("Governance until").waitFor({ state: "hidden" });

  await press(page, "Edit retention");
  await page.getByLabel("Mode").selectOption("Compliance");
  await page.getByLabel("Retain until").fill("2099-01-02T03:04:05");
  await submit(page, "Save");
  await page.getByLabel("to confirm").fill("ledger.txt");
  assert.equal((await root.s3.headObject(shown)).ObjectLockMode, undefined);
  await submit(page, "Lock");
  const { Retention } = await root.s3.getObjectRetention(shown);
  assert.deepEqual(Retention, { Mode: "COMPLIANCE", RetainUntilDate: new Date("2099-01-02T03:04:05") });
  assert.equal((await root.s3.headObject(file)).ObjectLockMode, undefined);
});

journey("a reader of one prefix opens a file and shares it beyond the session", async (page) => {
  const root = await fleet.account();
  await root.s3.createBucket({ Bucket: "shared", ObjectLockEnabledForBucket: true });
  for (const Key of ["team-a/plan.txt", "team-a/other.txt", "team-b/plan.txt"]) {
    await root.s3.putObject({ Bucket: "shared", Key, Body: `Content of ${Key}` });
  }
  const Condition = { StringLike: { "s3:prefix": "team-a/*" } };
  const reader = await root.user(
    "analyst",
    { Effect: "Allow", Action: "s3:GetObject", Resource: "arn:aws:s3:::shared/team-a/*" },
    { Effect: "Allow", Action: "s3:ListBucket", Resource: "arn:aws:s3:::shared", Condition },
  );
  await signIn(page, reader, objectPage("shared", "team-b/plan.txt"));
  await see(page.getByRole("alert"), "s3:GetObject");
  await open(page, objectPage("shared", "team-a/plan.txt"));
  await see(page, "Content of team-a/plan.txt");
  await checkPage(page, "object-reader");
  assert.equal(await page.getByRole("alert").count(), 0);
  await page.getByText("permission to view tags").click();
  await see(page, "s3:GetObjectTagging");
  assert.equal(await downloaded(page, page), "Content of team-a/plan.txt");

  const link = await createLink(page, "7 days");
  await checkPage(page, "object-share");
  const session = await page.evaluate(() => JSON.parse(sessionStorage.tenant));
  const expires = Date.parse(await page.locator("dialog time").getAttribute("datetime"));
  assert.ok(expires > session.expires + 6 * 86_400_000);
  assert.equal(new URL(link).searchParams.get("X-Amz-Expires"), "604800");
  assert.notEqual(new URL(link).searchParams.get("X-Amz-Security-Token"), session.sessionToken);
  await page.keyboard.press("Escape");
  await press(page, "Sign out");
  await page.getByLabel("Access key ID").waitFor();
  assert.equal(await (await fetch(link)).text(), "Content of team-a/plan.txt");
  assert.equal((await fetch(link.replace("plan.txt", "other.txt"))).status, 403);
  await root.iam.updateAccessKey({ UserName: "analyst", AccessKeyId: reader.accessKeyId, Status: "Inactive" });
  await until("the end of the link", async () => [400, 403].includes((await fetch(link)).status));
});

journey.variant("removing a delete marker spares a file that has taken its version ID", async (page) => {
  const root = await fleet.account();
  const [Bucket, Key] = ["suspended", "notes.txt"];
  const setVersioning = (Status) => root.s3.putBucketVersioning({ Bucket, VersioningConfiguration: { Status } });
  await root.bucket(Bucket, { [Key]: "old" });
  await setVersioning("Suspended");
  await root.s3.deleteObject({ Bucket, Key });
  await signIn(page, root, objectPage(Bucket, Key));
  await press(page, "Delete permanently");
  await page.getByLabel("to confirm").fill(Key);
  await root.s3.putObject({ Bucket, Key, Body: "new" });
  for (const refusal of ["Enable versioning first", "A file has replaced"]) {
    await press(page.getByRole("dialog"), "Delete permanently");
    await see(page, refusal);
    await setVersioning("Enabled");
  }
  assert.equal(await readText(root, Bucket, Key), "new");
  await setVersioning("Suspended");
  await root.s3.deleteObject({ Bucket, Key });
  await setVersioning("Enabled");
  await submit(page, "Delete permanently");
  assert.equal((await root.s3.listObjectVersions({ Bucket })).DeleteMarkers, undefined);
});
