// The operator's actions on an account: root keys, suspension, deletion, undoing a move and exporting usage.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import {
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
import { rowsOf, shownCommand } from "./support/operator.mjs";

// All new accounts go to c1.
setUp({ prepare: () => fleet.run("cell", "close", "c2") });

/** Checks the dialog's command, types the confirmation if there is one, and submits the dialog. */
async function perform(page, button, command, confirmation) {
  await see(page.getByRole("dialog"), "What will happen");
  assert.equal((await shownCommand(page)).join(" "), command);
  if (confirmation) await page.getByLabel("to confirm").fill(confirmation);
  await submit(page, button);
}

journey("root keys are created, disabled, enabled and deleted", async (page) => {
  const { id, accessKeyId: first } = await fleet.account();
  const keys = async () => (await fleet.json("key", "list", id)).map((key) => [key.access_key_id, key.disabled]);
  await signInAsOperator(page, `operator/accounts/${id}`);

  await press(page, `Disable key ${first}`);
  await perform(page, "Disable key", `key disable ${id} ${first}`);
  assert.deepEqual(await keys(), [[first, true]]);
  await see(rowsOf(page, "Root keys", first), "Disabled");
  await checkPage(page, "operator-root-keys");

  await press(page, `Enable key ${first}`);
  await perform(page, "Enable key", `key enable ${id} ${first}`);
  assert.deepEqual(await keys(), [[first, false]]);

  await press(page, "Create key");
  await perform(page, "Create key", `key create ${id}`);
  await page.keyboard.press("Escape");
  await page.keyboard.press("Escape");
  await checkPage(page, "operator-new-root-key");
  const [, second] = /AWS_ACCESS_KEY_ID=(\w+)/.exec(await page.getByLabel("Access key").innerText());
  await submit(page, "Done");
  await see(rowsOf(page, "Root keys", second), "Enabled");

  await press(page, `Delete key ${first}`);
  await perform(page, "Delete key", `key delete ${id} ${first}`, first);
  assert.deepEqual(await keys(), [[second, false]]);
});

journey("an account is suspended, resumed and deleted, but only an admin deletes its data", async (page) => {
  const root = await fleet.account("leaving");
  const { id } = root;
  const state = async () => (await fleet.json("account", "show", id)).state;
  await root.bucket("leftovers");
  const { token } = await fleet.json("token", "create", "--name", "on-call", "--role", "operator");
  await signInAsOperator(page, `operator/accounts/${id}`, token);

  await press(page, "Suspend");
  await perform(page, "Suspend account", `account suspend ${id}`, id);
  assert.equal(await state(), "suspended");
  await press(page, "Resume");
  await perform(page, "Resume account", `account resume ${id}`);
  await see(page, /^Active$/);

  await press(page, "Delete account");
  await see(page, "can be deleted only together with its data");
  await page.getByLabel("Also delete").check();
  await see(page, "Requires the admin role. Your role is operator.");
  assert.deepEqual(await shownCommand(page), ["account", "delete", id, "--purge"]);
  await checkPage(page, "operator-delete-account");
  await page.getByLabel("to confirm").fill(id);
  await press(page.getByRole("dialog"), "Delete account");
  await see(page.getByRole("alert"), "Access denied");
  assert.equal(await state(), "active");

  await until("the bucket's deletion", () => root.s3.deleteBucket({ Bucket: "leftovers" }));
  await until("an empty account", async () => (await fleet.json("account", "show", id)).buckets === 0);
  await page.getByLabel("Also delete").uncheck();
  await perform(page, "Delete account", `account delete ${id}`, id);
  await see(page, "Deleted leaving.");
  await assert.rejects(state);
});

journey.variant("an admin deletes an account with its data, and undeletes it", async (page) => {
  const root = await fleet.account();
  await root.bucket("undeleted", { a: "first" });
  await signInAsOperator(page, `operator/accounts/${root.id}`);
  await press(page, "Delete account");
  await page.getByLabel("Also delete").check();
  await see(page, "You can undelete the account for");
  await perform(page, "Delete account", `account delete ${root.id} --purge`, root.id);

  await page.goto(`/#/operator/accounts/${root.id}`);
  await press(page, "Undelete");
  await perform(page, "Undelete account", `account undelete ${root.id}`);
  await until("the data", async () => String(await root.read("undeleted", "a")) === "first");
});

journey("the exported usage has the format of the displayed command", async (page) => {
  const root = await fleet.account('=1+1, "two"');
  await root.bucket("billed", { a: "first" });
  // Times and request counts change between the two exports.
  const stableFields = (csv) => {
    const [header, ...lines] = csv.split("\n");
    const line = lines.find((one) => one.includes(root.id));
    return [
      header,
      /^[\d-]+T[\d:]+Z,[\d-]+T[\d:]+Z,(".*"),\d+,(\d+,\d+),(?:\d+,){9}(\d{12},".*")$/.exec(line).slice(1),
    ];
  };
  await signInAsOperator(page, "operator/accounts");

  for (const address of ["accounts", `accounts/${root.id}`]) {
    await page.goto(`/#/operator/${address}`);
    await see(page, address === "accounts" ? "Create account" : "Set quota");
    await press(page, "Export usage");
    await page.getByLabel("One row for").selectOption("month");
    await checkPage(page, "operator-export-usage");
    const expected = await fleet.run(...(await shownCommand(page)));
    const [download] = await Promise.all([page.waitForEvent("download"), submit(page, "Download CSV")]);
    assert.deepEqual(stableFields(await readFile(await download.path(), "utf8")), stableFields(expected));
  }
});

journey("the fleet's totals leave out the copy that a move keeps, and the move is undone", async (page) => {
  const root = await fleet.account("moving");
  await root.bucket("cargo", { a: "first", b: "second" });
  const accounts = (await fleet.json("account", "list")).length;
  await fleet.run("cell", "open", "c2");
  await fleet.run("account", "move", root.id, "--to", "c2");

  // The real counts include the objects of probes, which come and go.
  const report = await fleet.json("fleet");
  for (const { cell, dimensions } of report.cells) {
    dimensions.find(({ dimension }) => dimension === "objects").used = cell === "c1" ? 12 : 2;
  }
  await page.route("**/v1/fleet", (route) => route.fulfill({ json: report }));
  await signInAsOperator(page);
  await see(page.getByRole("group", { name: "Accounts" }), RegExp(`^${accounts}$`));
  await see(page.getByRole("group", { name: "Objects" }), /^12$/);

  await follow(page, "Moves and drains");
  await press(rowsOf(page, "Kept copies", "moving"), "Undo move");
  await see(page, "moves back from c2 to c1");
  await perform(page, "Move back", `account moves undo ${root.id}`);
  await until("the move back", async () => (await fleet.json("account", "show", root.id)).cell === "c1");
  assert.equal(String(await root.read("cargo", "b")), "second");
});
