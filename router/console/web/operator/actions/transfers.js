// Starts and undoes moves, and starts backups.

import { controlPlane } from "../../lib/control-plane.js";
import { bytes, count, duration } from "../../lib/format.js";
import { href, navigate, refresh } from "../../lib/navigation.js";
import { field, select } from "../../ui/forms.js";
import { notice, toast } from "../../ui/states.js";
import { get } from "../api.js";
import { isInService } from "../parts/cells.js";
import { message } from "../parts/text.js";
import { actionDialog, flags } from "./dialog.js";

/** @import { Account, Backups, Move } from "../types.js" */

/** @param {Account} account */
export async function moveAccount({ account_id: id, display_name: name }) {
  const [account, cells] = await Promise.all([get("accounts/{id}", { id }), get("cells")]);
  const others = cells.filter((cell) => isInService(cell) && cell.cell !== account.cell);
  /** @type {[string, string][]} */
  const choices = others.map(({ cell, region }) => [cell, `${cell} (${region})`]);
  const destination = select([["", "The cell with the most room"], ...choices]);
  async function dryRun() {
    const body = { to: destination.value || null, dry_run: true };
    /** @type {Move} */
    const { from, to, progress } = await controlPlane("POST", `/v1/accounts/${id}/move`, { body });
    const size = progress ? ` (${count(progress.objects, "object")}, ${bytes(progress.bytes)})` : "";
    return [
      `The account would move from ${from} to ${to}${size}. `,
      progress && progress.seconds_left > 1 && `Copying takes at least ${duration(progress.seconds_left)}. `,
      "The account stays available, and its requests pause briefly at the cutover.",
    ];
  }
  actionDialog(
    {
      title: `Move ${name}`,
      submit: "Start move",
      effect: dryRun,
      command: () => ["account", "move", id, ...flags({ to: destination.value })],
      async run(send) {
        /** @type {Move} */
        const move = await send("POST", `accounts/${id}/move`, { to: destination.value || null });
        if (move.state === "failed") throw new Error(`The move failed: ${move.why}`);
        toast(`Started moving ${name} to ${move.to}.`);
        navigate(href(["operator", "moves"]));
      },
    },
    field("Destination", destination),
  );
}

/** @param {string} id */
export async function undoMove(id) {
  const [account, { copies }] = await Promise.all([get("accounts/{id}", { id }), get("moves")]);
  const copy = copies.find((one) => one.account_id === id && one.follows);
  if (!copy) throw new Error("The move cannot be undone, because no cell has an up-to-date copy of the account.");

  actionDialog({
    title: `Undo the move of ${account.display_name}`,
    submit: "Move back",
    effect: () => [
      `The account moves back from ${account.cell} to ${copy.cell}, and keeps the changes made since the move. `,
      "It stays available, and its requests pause briefly at the cutover.",
    ],
    command: () => ["account", "moves", "undo", id],
    async run(send) {
      /** @type {Move} */
      const move = await send("POST", `accounts/${id}/move/undo`);
      if (move.state === "failed") throw new Error(`The move failed: ${move.why}`);
      toast(`Started moving ${account.display_name} back to ${move.to}.`);
      refresh();
    },
  });
}

/** @param {Account} [account] Without an account, the operator selects a cell or the whole fleet. */
export async function backUp(account) {
  const [{ target }, cells] = await Promise.all([get("backups"), get("cells")]);
  /** @type {[string, string][]} */
  const choices = cells.filter(isInService).map(({ cell }) => [cell, `Accounts in cell ${cell}`]);
  const scope = select([["", "All accounts"], ...choices]);
  function selection() {
    const [id, cell, all] = [account?.account_id, scope.value, "All current and future accounts"];
    if (id) return { body: { account: id }, words: [id], subject: "The account" };
    if (cell) return { body: { cell }, words: ["--cell", cell], subject: `${all} of cell ${cell}` };
    return { body: "all", words: ["--all"], subject: all };
  }
  function effect() {
    if (!target) return notice("warn", message("No backup target is set. Set one with `bulkhead backup target`."));
    const interval = count(target.every_hours, "hour");
    return `${selection().subject} will be backed up to ${target.to} now, and then every ${interval}.`;
  }
  actionDialog(
    {
      title: `Back up ${account?.display_name ?? "accounts"}`,
      submit: "Start backup",
      effect,
      command: () => ["backup", "start", ...selection().words],
      async run(send) {
        /** @type {Backups} */
        const { accounts } = await send("POST", "backups/start", selection().body);
        toast(`Requested a backup of ${count(accounts.length, "account")}.`);
        navigate(href(["operator", "backups"]));
      },
    },
    ...(account ? [] : [field("Accounts", scope)]),
  );
}
