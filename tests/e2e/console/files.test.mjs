// The bucket list and the file browser.

import assert from "node:assert/strict";
import { checkPage, fleet, follow, journey, MARKUP, press, see, setUp, signIn, submit } from "./support/console.mjs";
import { download, fillBucket, HIGH_LIMITS, keysOf, queryOf, seeRows } from "./support/files.mjs";

setUp();

const numbered = (i) => String(i).padStart(5, "0");
const range = (from, to) => Array.from({ length: to - from }, (_, i) => numbered(from + i));

async function search(page, mode, text) {
  await page.getByLabel("Match").selectOption(mode);
  await page.getByRole("searchbox").fill(text);
}

async function deleteFolder(page, name) {
  await press(page, `Delete ${name}`);
  await page.getByLabel("to confirm").fill(name);
  await submit(page, "Delete");
}

journey("buckets are created, filtered and deleted", async (page) => {
  const root = await fleet.account();
  await signIn(page, root);
  await see(page, "No buckets yet");
  for (const [Bucket, option] of Object.entries({ drafts: "Versioning", contracts: "Object lock" })) {
    await press(page, "Create bucket");
    await page.getByLabel("Bucket name").fill(Bucket);
    await page.getByLabel(option).check();
    await submit(page, "Create bucket");
    await see(page, "This bucket is empty");
    assert.equal((await root.s3.getBucketVersioning({ Bucket })).Status, "Enabled");
    for (const Body of ["first", "second"]) await root.s3.putObject({ Bucket, Key: "a +.txt", Body });
    await follow(page, "Buckets");
  }
  await root.s3.putObjectLegalHold({ Bucket: "contracts", Key: "a +.txt", LegalHold: { Status: "ON" } });
  await root.s3.deleteObject({ Bucket: "drafts", Key: "a +.txt" });
  await see(page.getByRole("row", { name: "contracts" }), "11 B");
  await checkPage(page, "buckets");

  await press(page, "Create bucket");
  await page.getByLabel("Bucket name").fill("drafts");
  await page.keyboard.press("Enter");
  await see(page.getByRole("alert"), "already");
  await checkPage(page, "bucket-create");
  await submit(page, "Cancel");

  await page.getByLabel("Filter buckets").fill("RAF");
  await seeRows(page, ["drafts"]);
  await press(page, "Delete drafts");
  await page.getByLabel("to confirm").fill("drafts");
  await press(page, "Delete bucket");
  await see(page.getByRole("alert"), "not empty");
  await page.getByLabel("Also delete all files").check();
  await submit(page, "Delete bucket");
  await seeRows(page, ["contracts"]);
  await assert.rejects(root.s3.headBucket({ Bucket: "drafts" }), { name: "NotFound" });
});

journey.variant("a partly failed or repeated bucket creation is not reported as a success", async (page) => {
  const root = await fleet.account();
  await signIn(page, await root.user("creator", { Effect: "Allow", Action: "s3:CreateBucket", Resource: "*" }));
  for (const outcome of ["was created, but enabling versioning failed", "already has a bucket named"]) {
    await follow(page, "Buckets");
    await press(page, "Create bucket");
    await page.getByLabel("Bucket name").fill("partial");
    await page.getByLabel("Versioning").check();
    await page.keyboard.press("Enter");
    await see(page, outcome);
  }
});

journey("files are browsed, downloaded and deleted", async (page) => {
  const root = await fleet.account();
  const files = ["brand-guide.pdf", "cover.png", "launch.mp4", "press-kit.zip", "visits.parquet"];
  const bodies = Object.fromEntries(files.map((name, i) => [`site/${name}`, "x".repeat(i * 71_234)]));
  const folders = { "site/logs/a": "a", "site/logs/kept/b": "b", "site/logs-old/c": "c", "site/photos/d": "d" };
  await root.bucket("marketing", { ...bodies, ...folders });
  const Resource = ["arn:aws:s3:::marketing", "arn:aws:s3:::marketing/site/logs/kept/*"];
  const deny = { Sid: "KeepLogs", Effect: "Deny", Action: ["s3:Delete*", "s3:GetObject"], Resource };
  await signIn(page, await root.user("editor", { Effect: "Allow", Action: "s3:*", Resource: "*" }, deny));

  await press(page, "Delete marketing");
  await page.getByLabel("Also delete all files").check();
  await page.getByLabel("to confirm").fill("marketing");
  await press(page, "Delete bucket");
  await see(page, "KeepLogs");
  await submit(page, "Cancel");
  await follow(page, "marketing");
  await follow(page, "site");
  await seeRows(page, ["logs-old", "logs", "photos", ...files]);
  assert.deepEqual(await download(page, "Download brand-guide.pdf"), { name: "brand-guide.pdf", content: "" });

  for (const name of ["logs", "cover.png"]) await page.getByLabel(`Select ${name}`, { exact: true }).check();
  await checkPage(page, "files");
  await press(page, "Delete");
  await see(page, "Versioning is off");
  await page.getByLabel("to confirm").fill("logs");
  await checkPage(page, "files-delete");
  await submit(page, "Delete");
  await see(page, "Deleted 2 objects; 1 failed.");
  await see(page.getByRole("listitem").filter({ hasText: "site/logs/kept/b" }), "KeepLogs");
  await checkPage(page, "files-delete-failures");
  await submit(page, "Done");
  assert.deepEqual(await keysOf(root, "marketing", "site/logs"), ["site/logs-old/c", "site/logs/kept/b"]);

  await press(page, "Download logs as a zip");
  await see(page.getByRole("alert"), "s3:GetObject: statement KeepLogs");
});

journey("unusual keys are shown as text, downloaded and deleted", async (page) => {
  const root = await fleet.account();
  const plain = [MARKUP, "../up", "./here", "/double//slash", "100% a+b?c#d&e=%2F", "größe-日本-🙂"];
  const escaped = {
    " padded ": "␣padded␣",
    "ctl\x01\r\n": "ctl\\u0001\\u000d\\u000a",
    "a\u202etxt.exe": "a\\u202etxt.exe",
  };
  const names = { ...Object.fromEntries(plain.map((name) => [name, name])), ...escaped };
  await root.bucket("unusual", Object.fromEntries(Object.keys(names).map((name) => [`odd/${name}`, name])));
  for (const Key of ["up", ".."]) await root.s3.putObject({ Bucket: "unusual", Key, Body: "outside" });
  await signIn(page, root, "buckets/unusual?contains=odd");
  for (const [name, shown] of Object.entries(names)) {
    assert.equal((await download(page, `Download odd/${shown}`)).content, name);
  }
  await see(page, MARKUP);
  await follow(page, "unusual");
  for (const name of ["odd", "(no name)", "double", "(no name)"]) await follow(page.getByRole("table"), name);
  await seeRows(page, ["slash"]);
  await follow(page, "unusual");
  await deleteFolder(page, "odd");
  await see(page, "Deleted 9 objects.");
  assert.deepEqual(await keysOf(root, "unusual"), ["..", "up"]);
  await press(page, "Download ..");
  await see(page, 'A browser cannot request the key ".."');
});

journey.variant("a user who may read one prefix can use it", async (page) => {
  const root = await fleet.account();
  await root.bucket("shared", { "reports/2026/Sales.txt": "rising", "reports/notes.txt": "", "private/x": "secret" });
  const Condition = { StringLike: { "s3:prefix": "reports/*" } };
  const analyst = await root.user(
    "analyst",
    { Effect: "Allow", Action: "s3:ListBucket", Resource: "arn:aws:s3:::shared", Condition },
    { Effect: "Allow", Action: "s3:GetObject", Resource: "arn:aws:s3:::shared/reports/*" },
  );
  async function assertNoErrors() {
    await page.locator("[aria-busy=true]").first().waitFor({ state: "hidden" });
    assert.deepEqual(await page.getByRole("alert").allTextContents(), []);
  }
  await signIn(page, analyst);
  await see(page, "s3:ListAllMyBuckets");
  await checkPage(page, "buckets-restricted");
  await page.getByLabel("Location").fill("shared");
  await press(page, "Open");
  await see(page, "You cannot list this location");
  await page.getByLabel("Location").fill("s3://shared/reports/");
  await press(page, "Open");
  await seeRows(page, ["2026", "notes.txt"]);
  const zip = await download(page, "Download this folder as a zip");
  assert.equal(zip.name, "reports.zip");
  assert.match(zip.content, /^PK.*2026\/Sales\.txt.*rising.*notes\.txt/s);
  await search(page, "Starts with", "no");
  await seeRows(page, ["notes.txt"]);
  await search(page, "Contains", "sales");
  await seeRows(page, ["2026/Sales.txt"]);
  assert.deepEqual(await download(page, "Download 2026/Sales.txt"), { name: "Sales.txt", content: "rising" });
  await assertNoErrors();
  await follow(page, "2026/Sales.txt");
  await see(page, "rising");
  await assertNoErrors();
  await page.goBack();
  await seeRows(page, ["2026/Sales.txt"]);
});

journey.variant("a large folder is listed, searched and deleted in bounded steps", async (page) => {
  const root = await fleet.account(undefined, ...HIGH_LIMITS);
  await root.bucket("large");
  await fillBucket(root, "large", 10_050, (i) => `runs/${numbered(i)}/out`);
  const limits = [];
  page.on("request", (request) => queryOf(request)["list-type"] && limits.push(queryOf(request)["max-keys"]));
  await signIn(page, root, "buckets/large?prefix=runs/");
  await seeRows(page, range(0, 50));
  assert.deepEqual(limits, ["1000"]);
  await see(page, "Only entries 1 to 1,000 by name are loaded and sorted.");
  await page.getByLabel("Select all on this page").check();
  await see(page, "50 selected");
  await press(page, "Next");
  await seeRows(page, range(50, 100));
  assert.equal(await page.getByText("selected").count(), 0);
  await page.getByLabel("Sort by").selectOption("Name, Z to A");
  await see(page, "Only entries 1 to 10,000 by name are loaded and sorted.");
  await seeRows(page, range(9950, 10_000).reverse());
  await page.getByLabel("Sort by").selectOption("Name, A to Z");

  await search(page, "Contains", "OUT");
  await see(page, "Checked the first 50 objects");
  await press(page, "Next");
  await see(page, "Checked the first 100 objects, up to 00099/out");
  await search(page, "Contains", "0049/");
  await see(page, "Checked the first 10,000 objects, up to 09999/out");
  await seeRows(page, ["00049/out"]);
  await checkPage(page, "files-search");
  await press(page, "Next");
  await see(page, "Search complete. Checked 10,050 objects");
  await seeRows(page, ["10049/out"]);

  let batches = 0;
  await page.route("**/api/s3", async (route) => {
    if ("delete" in queryOf(route.request()) && ++batches === 2) await press(page, "Stop");
    await route.continue();
  });
  await follow(page, "large");
  await deleteFolder(page, "runs");
  await see(page, "Stopped.");
  await see(page, "Deleted 2,000 objects.");
  assert.equal((await keysOf(root, "large"))[0], "runs/02000/out");

  await submit(page, "Done");
  await page.route("**/api/s3", (route) => route.abort());
  await press(page, "Refresh");
  await see(page.getByRole("alert"), "No response arrived");
});

journey.variant("files are managed with the keyboard alone", async (page) => {
  const root = await fleet.account();
  await root.bucket("keyboard");
  async function activate(role, name, key = "Enter") {
    const target = page.getByRole(role, { name, exact: true }).last();
    for (let presses = 0; !(await target.evaluate((element) => element.matches(":focus"))); presses++) {
      assert.ok(presses < 60, `the Tab key does not reach ${name}`);
      await page.keyboard.press("Tab");
    }
    await page.keyboard.press(key);
  }
  await signIn(page, root);
  await activate("link", "keyboard");
  await activate("button", "New folder");
  await page.getByRole("dialog").waitFor();
  await page.keyboard.type("notes\n");
  await see(page, "This folder is empty");
  const [chooser] = await Promise.all([page.waitForEvent("filechooser"), activate("button", "Upload files")]);
  await chooser.setFiles({ name: "todo.txt", mimeType: "text/plain", buffer: Buffer.from("plan") });
  await activate("button", "Close uploads");
  await activate("checkbox", "Select todo.txt", "Space");
  await activate("button", "Delete");
  await page.getByRole("dialog").waitFor();
  await activate("button", "Delete");
  await see(page, "Deleted 1 object.");
  assert.deepEqual(await keysOf(root, "keyboard"), ["notes/"]);
});
