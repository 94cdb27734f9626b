// The operator's pages for the fleet, cells, accounts and the audit log.

import assert from "node:assert/strict";
import { mkdir, readFile } from "node:fs/promises";
import {
  MARKUP,
  checkPage,
  fleet,
  follow,
  journey,
  press,
  see,
  setUp,
  signInAsOperator,
  submit,
  until,
} from "./support/console.mjs";
import { certify, checkVisibleOnPhone, fillIn, rowsOf, shownCommand, writeTrace } from "./support/operator.mjs";

// All new accounts go to c1.
setUp({ prepare: () => fleet.run("cell", "close", "c2") });

journey("the certification report plots only the measurements behind the cell's certificate", async (page) => {
  await signInAsOperator(page, "operator/fleet/c1/certification");
  await see(page, "waives certification");
  await writeTrace(await certify("c1"));
  const replacement = await certify("c1");
  await page.reload();
  await see(page, "kept only on the machine that certified it");
  await see(page.getByRole("group", { name: "Criteria met" }), /^(\d+) of \1$/);
  await writeTrace(replacement);
  await press(page, "Try again");
  await page.getByRole("img", { name: "Requests. Highest value: 1,200/s." }).waitFor();
  await see(page, "The leader was killed");
  await page.locator("summary", { hasText: "Hold" }).click();
  await see(rowsOf(page, "Hold", "PUT p99"), /At most \d+ ms/);
  await checkPage(page, "operator-certification");
  await page.getByLabel("Phase").selectOption("Hold");
  await page.getByRole("img", { name: "Requests. Highest value: 300/s." }).waitFor();
});

journey("the fleet leads to a cell with its nodes, disks, noisiest accounts and jobs", async (page) => {
  const root = await fleet.account(`noisy ${MARKUP}`, "--bytes", "5GiB");
  await root.bucket("noise", { a: "a" });
  await signInAsOperator(page);
  await see(page.getByRole("article", { name: "Cell c1" }), "GiB of 20 GiB");
  await page.getByRole("img", { name: "c1-3: Ready" }).waitFor();
  await checkPage(page, "operator-fleet");
  await root.read("noise", "a");
  await mkdir(`${fleet.data}/added`);
  await fleet.run("disk", "add", "c1-2", `${fleet.data}/added`, "--shared-device");
  await follow(page, "c1");
  await see(rowsOf(page, "Noisiest accounts"), `noisy ${MARKUP}`);
  await see(rowsOf(page, "Nodes", "c1-2"), "az-b");
  await see(rowsOf(page, "Disks", "c1-2"), /[KMGT]iB/);
  await see(rowsOf(page, "Space", "c1-2"), /[KMGT]iB/);
  await see(rowsOf(page, "Each disk", "added/c1-2"), "Healthy");
  await checkPage(page, "operator-cell");
  await follow(page, "Jobs");
  await see(rowsOf(page, "Jobs", "c1-1"), "Scrub");
  await checkPage(page, "operator-jobs");
  await follow(page, "Error budgets");
  await see(rowsOf(page, "Error budgets", "c1"), /requests succeeded\. Objective: 99/);
  await checkPage(page, "operator-budgets");
});

journey.variant("among 500 cells, a silent one comes first, and no request is made per cell", async (page) => {
  const [report, [record]] = [await fleet.json("fleet"), await fleet.json("cell", "list")];
  const multiply = (one) => Array.from({ length: 500 }, (_, i) => ({ ...one, cell: `x${i + 1}` }));
  const cells = multiply({ ...report.cells[0], ready: 3, build: "1", down: null });
  Object.assign(cells[399], { build: null, ready: 0 });
  await page.route("**/v1/fleet", (route) => route.fulfill({ json: { ...report, cells } }));
  await page.route("**/v1/cells", (route) => route.fulfill({ json: multiply(record) }));
  const paths = new Set();
  page.on("request", (request) => request.url().includes("/v1/") && paths.add(request.url().split("/v1/")[1]));
  await signInAsOperator(page);
  await see(page, "499 of 500");
  assert.match(await page.getByRole("article").first().innerText(), /^x400.*Not reporting.*Storage\s+Unknown/s);
  await page.getByRole("img", { name: "x400-1: Unknown" }).waitFor();
  await press(page.getByRole("region", { name: "us-east-1" }), "Next");
  await see(page, "13–24 of 500");
  await page.getByLabel("Filter cells").fill("x123");
  await page.getByRole("article", { name: "Cell x123" }).waitFor();
  assert.deepEqual([...paths].sort(), ["cells", "fleet", "health", "hosts", "moves", "sessions"]);
});

journey("a new account matches the one that the displayed command creates", async (page) => {
  const name = `-it's ${MARKUP}`;
  await signInAsOperator(page, "operator/accounts");
  await press(page, "Create account");
  await fillIn(page, { Name: name, "Email address": "cli@example.org" });
  await fillIn(page, { "Storage quota": "1.5 GiB", "Object quota": "none" });
  const twin = await fleet.json(...(await shownCommand(page)));
  await checkPage(page, "operator-create-account");
  await press(page.getByRole("dialog"), "Create account");
  await see(page.getByRole("alert"), "email");
  await fillIn(page, { "Email address": "web@example.org" });
  await submit(page, "Create account");
  const [, secret] = /SECRET_ACCESS_KEY=(\S{20,})/.exec(await page.getByLabel("Access key").innerText());
  await see(page.getByLabel("Access key"), `export AWS_ENDPOINT_URL=${fleet.s3Url}`);
  // Browsers let a second Escape close a dialog that has only cancelled the first.
  await page.keyboard.press("Escape");
  await page.keyboard.press("Escape");
  const created = await fleet.json("account", "show", "web@example.org");
  assert.deepEqual([created.display_name, twin.display_name, created.quota], [name, name, twin.quota]);
  await press(page, "Go to the account");
  await page.getByRole("heading", { name }).waitFor();
  await see(page, created.endpoints[0]);
  const kept = await page.evaluate(() => JSON.stringify([sessionStorage, localStorage, document.body.textContent]));
  assert.ok(!kept.includes(secret));
});

journey.variant("submitting again after a lost response does not repeat the change", async (page) => {
  await signInAsOperator(page, "operator/accounts");
  await press(page, "Create account");
  await fillIn(page, { Name: "retried", "Email address": "retried@example.org" });
  await page.route("**/v1/accounts", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await press(page.getByRole("dialog"), "Create account");
  await see(page, "it may have been applied");
  await submit(page, "Create account");
  await see(page, `bulkhead key create ${(await fleet.json("account", "show", "retried")).account_id}`);
});

journey("quotas and limits change only where entered, and the audit log shows who changed what", async (page) => {
  const root = await fleet.account("research");
  await root.bucket("samples", { a: Buffer.alloc(3 << 20) });
  const { token } = await fleet.json("token", "create", "--name", "on-call", "--role", "operator");
  await signInAsOperator(page, `operator/accounts/${root.id}`, token);
  await see(page.getByRole("group", { name: "Storage" }), "3 MiB");
  await press(page, "Set quota");
  await fillIn(page, { Storage: "lots" });
  await see(page, 'instead of "lots"');
  await fillIn(page, { Storage: "5TB" });
  await see(page, "exceeds the capacity of cell c1");
  await fillIn(page, { Storage: "4MiB", Objects: "10k" });
  await fleet.run("account", "quota", root.id, "--buckets", 7);
  const quota = await shownCommand(page);
  await submit(page, "Set quota");
  await see(page, "Quota: 4 MiB");
  await press(page, "Set limits");
  await fillIn(page, { "Writes per second": "250" });
  const limits = await shownCommand(page);
  await submit(page, "Set limits");
  for (const command of [["account", "show", root.id], quota, limits]) {
    const account = await fleet.json(...command);
    assert.deepEqual(account.quota, { bytes: 4 << 20, objects: 10_000, buckets: 7 });
    assert.equal(account.limits.write_requests, 250);
  }
  await see(page.getByRole("region", { name: "Limits" }), "250");
  await see(page.getByRole("region", { name: "Limits" }), /^[\d,]+ \(cell default\)$/);
  await checkPage(page, "operator-account");

  await follow(page, "Show changes");
  await see(page, "Account create");
  await checkPage(page, "operator-audit");
  await checkVisibleOnPhone(page, "Action");
  await fillIn(page, { Who: "on-call", Action: "quota" });
  await press(page, "Filter");
  await until("the filtered log", async () => (await rowsOf(page, "Changes by operators").count()) === 1);
  await press(page, "Details");
  await see(rowsOf(page, "Changed fields", "Quota › bytes"), "4194304");
  await page.goto(`/#/operator/audit?by=tenants&account=research`);
  await see(rowsOf(page, "Changes by tenants", "CreateBucket"), "samples");
  await checkPage(page, "operator-audit-tenants");
  await checkVisibleOnPhone(page, "Action");
  await page.getByLabel("Before").fill("2020-01-01T00:00");
  await press(page, "Filter");
  await see(page, "No matching changes");
});

/** Returns the text of one column on all pages. */
async function allPages(page, table, column) {
  const texts = [];
  for (let number = 1; ; number++) {
    await see(page, `Page ${number}`);
    texts.push(...(await rowsOf(page, table).locator(`td:nth-child(${column})`).allInnerTexts()));
    if (await page.getByRole("button", { name: "Next" }).isDisabled()) return texts;
    await press(page, "Next");
  }
}

journey.variant("accounts and both audit logs are searched and paged without gaps", async (page) => {
  const root = await fleet.account();
  const names = Array.from({ length: 27 }, (_, i) => `Batch-${i}`);
  for (const name of names) {
    await fleet.run("account", "create", "--name", name, "--email", `${name}@example.org`);
    await root.iam.createUser({ UserName: name });
  }
  const namesIn = (texts) => texts.map((text) => /Batch-\d+/.exec(text)?.[0]);
  await signInAsOperator(page, "operator/accounts?search=absent");
  await see(page, "No matching accounts");
  await page.getByLabel("Search accounts").fill("bATCH");
  await page.keyboard.press("Enter");
  assert.deepEqual(namesIn(await allPages(page, "Accounts", 1)).sort(), names.toSorted());
  await see(rowsOf(page, "Accounts"), /^0 B of/);
  await checkPage(page, "operator-accounts");
  await page.goto("/#/operator/audit?by=tenants&what=CreateUser");
  assert.deepEqual(namesIn(await allPages(page, "Changes by tenants", 5)), names.toReversed());

  // Without names, the log shows account IDs as the command line does.
  await page.route("**/v1/accounts/*", (route) => route.abort());
  await page.goto("/#/operator/audit?what=PlaceAccount");
  await page.reload();
  const shown = await allPages(page, "Changes by operators", 4);
  const logged = await fleet.json("audit", "--what", "PlaceAccount");
  assert.deepEqual(
    shown.map((text) => text.toLowerCase()),
    logged.map(({ target }) => target.toLowerCase()).reverse(),
  );
});

journey("a read-only operator sees the actions disabled", async (page) => {
  const { token } = await fleet.json("token", "create", "--name", "viewer", "--role", "read-only");
  await signInAsOperator(page, "operator/fleet", token);
  const actions = {
    fleet: ["Stamp a cell"],
    "fleet/c1": ["Drain"],
    backups: ["Back up"],
    accounts: ["Create account"],
    "accounts/dev": ["Set quota", "Set limits", "Move", "Back up", "Suspend", "Delete account", "Create key"],
  };
  for (const [address, names] of Object.entries(actions)) {
    await page.goto(`/#/operator/${address}`);
    for (const name of names) assert.ok(await page.getByRole("button", { name }).isDisabled(), name);
  }
});

journey.variant("every runbook is shown in full and without Markdown syntax", async (page) => {
  const source = await readFile(new URL("../../../docs/operators/runbooks.md", import.meta.url), "utf8");
  const visible = source.replace(/<!--.*?-->|\]\(.*?\)|```\w*/gs, "");
  const letters = (text) => text.replace(/[^a-z]/gi, "");
  await page.goto("/");
  await page.getByRole("heading").first().waitFor();
  for (const section of visible.split(/^## /m).slice(1)) {
    const [kind, ...lines] = section.split("\n");
    await page.evaluate(async (name) => (await import("/assets/operator/parts/runbook.js")).openRunbook(name), kind);
    await see(page, "example names");
    const shown = await page.getByRole("dialog").evaluate((dialog) => {
      for (const addition of dialog.querySelectorAll("small, .notice, h2")) addition.remove();
      dialog.close();
      return dialog.textContent;
    });
    assert.equal(letters(shown), letters(lines.join("")), kind);
    assert.doesNotMatch(shown, /`|\*\*|\|--/, kind);
  }
});

journey("a stopped node and a stopped control plane are reported with their runbooks", async (page) => {
  await signInAsOperator(page);
  await fleet.run("node", "stop", "c1-2");
  await page.getByRole("img", { name: "c1-2: Node down" }).waitFor();
  await see(page, "Degraded");
  await see(page, "bulkhead node start c1-2");
  await checkPage(page, "operator-fleet-problem");
  await press(page, "Runbook for node c1-2");
  await see(page.getByRole("dialog"), "A node is not responding");
  await checkPage(page, "operator-runbook");
  await page.goto("/#/operator/fleet/c1");
  await see(page.getByRole("region", { name: "Disks" }), "c1-2 did not respond");
  await page.goto("/#/operator/audit?by=tenants");
  await see(page, "Some changes may be missing");

  await follow(page, "Fleet");
  await see(page, "Cells serving");
  await fleet.run("node", "stop", "control-plane-1");
  await see(page, "The fleet's health is unknown");
  await see(page, "The information below is from");
  await checkPage(page, "operator-fleet-outdated");
  await press(page, "Runbook");
  await see(page.getByRole("dialog"), "Resolved when");
  await page.keyboard.press("Escape");
  await fleet.run("node", "start", "control-plane-1", "c1-2");
  await see(page, "6 of 6 nodes ready");
  await page.getByText("The information below is from").waitFor({ state: "hidden" });
});
