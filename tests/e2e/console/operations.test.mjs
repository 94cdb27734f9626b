// The operator's long-running actions: rollouts, backups, stamping, moves, standbys and drains.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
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
import { fillIn, rowsOf, secondBuild, shownCommand } from "./support/operator.mjs";

let root;

setUp({
  async prepare() {
    await fleet.run("cell", "close", "c2");
    root = await fleet.account(MARKUP);
    await root.bucket("reports", { a: "first", b: "second" });
  },
});

/** Submits the dialog and waits for the result. The displayed command is then run too, which is safe to repeat. */
async function perform(page, button, result, ...flags) {
  const command = await shownCommand(page);
  await submit(page, button);
  await see(page, result);
  await fleet.run(...command, ...flags);
  return command.join(" ");
}

journey("a rollout is followed, paused, resumed and rolled back", async (page) => {
  await signInAsOperator(page, "operator/rollout");
  await see(page, "No rollout has been started");
  // The first wave outlasts the test.
  const pace = ["--no-new-cell", "--bake-seconds", 3600, "--requests", 1, "--wait", 0];
  const { build } = (await fleet.json("rollout", "start", "--build", await secondBuild(), ...pace)).rollout;
  await see(page, "This build runs in 1 of 9 running processes");
  await press(page, "Pause");
  assert.equal(await perform(page, "Pause", /^Paused$/), "rollout pause");
  await checkPage(page, "operator-rollout");
  await press(page, "Resume");
  assert.equal(await perform(page, "Resume", /^Running$/), "rollout resume");
  await press(page, "Roll back");
  await page.getByLabel("to confirm").fill(build);
  assert.equal(await perform(page, "Roll back", /^Rolled back$/), "rollout rollback");
  await see(page, "This build runs in 0 of 9 running processes");
});

journey("an account, a cell and the whole fleet are backed up", async (page) => {
  await signInAsOperator(page, "operator/backups");
  await see(page, "No backup target is set");
  await mkdir(`${fleet.dir}/backups`);
  await writeFile(`${fleet.dir}/backup.key`, randomBytes(32).toString("hex"));
  await fleet.run("backup", "target", "backups", "--key-file", "backup.key", "--drill-days", 0);
  await page.goto(`/#/operator/accounts/${root.id}`);
  await see(page, "Set quota");
  await press(page, "Back up");
  await see(page, `will be backed up to ${fleet.dir}/backups`);
  assert.equal(await perform(page, "Start backup", /^Backed up$/), `backup start ${root.id}`);
  await see(rowsOf(page, "Backups", MARKUP), "11 B");
  await press(page, "Back up");
  await page.getByRole("combobox").selectOption("c1");
  assert.equal(await perform(page, "Start backup", "Included in cell c1"), "backup start --cell c1");
  await press(page, "Back up");
  assert.equal(await perform(page, "Start backup", "Included in all cells"), "backup start --all");
  await checkPage(page, "operator-backups");
  await fleet.run("backup", "stop", "--all");
});

journey.variant("a drain needs the typed name, and is not reported as done while accounts remain", async (page) => {
  await signInAsOperator(page, "operator/fleet/c1");
  await press(page, "Drain");
  await see(page, "No other cell in us-east-1 accepts accounts");
  await page.getByLabel("to confirm").fill("c2");
  await press(page, "Drain cell");
  await see(page, 'Type "c1" exactly');
  assert.equal((await fleet.json("cell", "show", "c1")).state, "active");
  await checkPage(page, "operator-drain");
  await page.getByLabel("to confirm").fill("c1");
  assert.equal(await perform(page, "Drain cell", /^Draining$/, "--yes", "--wait", 0), "cell drain c1");
  await see(rowsOf(page, "Moves", MARKUP), "Not moved");
  await press(page, "Stop draining");
  assert.equal(await perform(page, "Reopen cell", "No drains"), "cell open c1");
});

journey("an account moves after a dry run, and a drain moves it back", async (page) => {
  await signInAsOperator(page, `operator/accounts/${root.id}`);
  await press(page, "Move");
  await page.getByLabel("Destination").selectOption("c2");
  await see(page.getByRole("dialog").getByRole("alert"), "closed");
  await fleet.run("cell", "open", "c2");
  await press(page, "Try again");
  await see(page, "would move from c1 to c2 (2 objects, 11 B)");
  const planned = await fleet.json(...(await shownCommand(page)), "--dry-run");
  assert.deepEqual([planned.from, planned.to], ["c1", "c2"]);
  await checkPage(page, "operator-move");

  // A real move of this size ends too soon for its progress to be seen reliably.
  const copying = { ...planned, state: "copying", progress: { ...planned.progress, bytes_copied: 5 } };
  await page.route("**/v1/moves", (route) => route.fulfill({ json: { moves: [copying], copies: [] } }));
  await page.route("**/v1/damaged-objects", (route) => route.fulfill({ json: [{ account_id: root.id }] }));
  await submit(page, "Start move");
  await see(rowsOf(page, "Moves", "Copying"), "5 B of 11 B");
  await see(page, "1 damaged object cannot be copied");
  await page.unroute("**/v1/moves");
  await see(rowsOf(page, "Moves", MARKUP), /^Moved$/);
  assert.equal((await fleet.json("account", "show", root.id)).cell, "c2");
  await checkPage(page, "operator-moves");

  await follow(page, "c2");
  await press(page, "Drain");
  await page.getByLabel("to confirm").fill("c2");
  await submit(page, "Drain cell");
  await see(rowsOf(page, "Drains", "c2"), /^Drained$/);
  assert.equal(String(await root.read("reports", "b")), "second");
});

journey("a cell is stamped for a standby, whose lag is unknown once that cell is down", async (page) => {
  await signInAsOperator(page);
  await press(page, "Stamp a cell");
  await fillIn(page, { Name: "c1", Region: "eu-north" });
  await press(page, "Stamp cell");
  await see(page, "Cell c1 already exists");
  await fillIn(page, { Name: "c3" });
  await perform(page, "Stamp cell", /^Accept new accounts$/);
  await follow(page, "Standbys");
  await see(page, "No standbys");
  await fleet.run("account", "regions", root.id, "us-east-1", "eu-north");
  await fleet.run("account", "standby", "add", root.id, "--in", "eu-north");
  const row = rowsOf(page, "Standbys", MARKUP);
  await see(row, /^Following$/);
  await checkPage(page, "operator-standbys");
  await fleet.run("node", "kill", "c3-1", "c3-2", "c3-3");
  await until("an unknown lag", async () => /Not confirmed in sync.*Unknown/s.test(await row.innerText()));
  await follow(page, "Fleet");
  await see(page.getByRole("article", { name: "Cell c3" }), /^Down$/);
  await see(page, "without 1 silent cell");
  await checkPage(page, "operator-fleet-outage");
});
