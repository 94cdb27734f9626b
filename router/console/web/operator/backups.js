// The backup schedule, and the latest backup of each account.

import { h } from "../lib/dom.js";
import { unlessAbsent } from "../lib/errors.js";
import { bytes, count, number } from "../lib/format.js";
import { now } from "../lib/http.js";
import { codeBlock } from "../ui/buttons.js";
import { badge, card, facts, page, progress, timeAgo } from "../ui/layout.js";
import { empty, poll } from "../ui/states.js";
import { table } from "../ui/table.js";
import { actionButton } from "./actions/dialog.js";
import { backUp } from "./actions/transfers.js";
import { get } from "./api.js";
import { accountLink } from "./parts/accounts.js";
import { Pager } from "./parts/lists.js";
import { damageWarning } from "./parts/problems.js";
import { detailed, message } from "./parts/text.js";

/** @import { AccountBackup, Responses } from "./types.js" */
/** @typedef {AccountBackup & {running?: Responses["accounts/{id}/backups/progress"]}} Row */

/** Progress takes one request per account, so it is requested only for the backups that have been due longest. */
const PROGRESS_REQUESTS_MAX = 8;
/** A backup that was just requested must count as due even if the clocks differ. */
const CLOCK_MARGIN = 60_000;
const READ_BACK_NOTE = " (read back and verified, but not restored)";

/** @param {import("../lib/navigation.js").Route} route */
export default function backups({ signal }) {
  const pager = new Pager();
  const content = poll(signal, async () => {
    const { target, scopes, accounts, last_good_drill: drill } = await get("backups", { signal });
    if (!target) {
      const action = codeBlock("bulkhead backup target /mnt/backups --key-file backup.key", "Command");
      const text = "Backups need a directory or an S3 bucket, and an encryption key.";
      return card({}, empty({ title: "No backup target is set", text, icon: "archive", action }));
    }
    accounts.sort((a, b) => Number(Boolean(b.why)) - Number(Boolean(a.why)) || a.due - b.due);
    const rows = await withProgress(accounts, signal);
    const cells = scopes.flatMap((scope) => (scope === "all" ? [] : `cell ${scope.cell}`));
    const included = scopes.includes("all") ? ["all cells"] : cells;
    const schedule = facts({
      Target: h("code", {}, target.to),
      Frequency: `Every ${count(target.every_hours, "hour")}, in full every ${count(target.full_days, "day")}`,
      Retention: `At least ${count(target.keep_days, "day")}`,
      "New accounts": included.length > 0 ? `Included in ${included.join(", ")}` : "Not included",
      "Last successful drill": drill ? [timeAgo(drill.began), !drill.what.drill.to && READ_BACK_NOTE] : "None",
    });
    const heading = { title: "Accounts", description: "Accounts that are not listed have no scheduled backups." };
    return [card({ title: "Schedule" }, schedule), card(heading, pager.show(rows, backupTable))];
  });
  const actions = actionButton("Back up", () => backUp(), { icon: "archive", kind: "primary" });
  return page({ title: "Backups", actions }, damageWarning(signal), content);
}

/** @param {AccountBackup} backup */
function isDue({ last, due }) {
  return !last || due <= now() + CLOCK_MARGIN;
}

/**
 * @param {AccountBackup[]} accounts
 * @param {AbortSignal} signal
 * @returns {Promise<Row[]>}
 */
function withProgress(accounts, signal) {
  const asked = accounts.filter((backup) => !backup.why && isDue(backup)).slice(0, PROGRESS_REQUESTS_MAX);
  const rows = accounts.map(async (backup) => {
    if (!asked.includes(backup)) return backup;
    const request = get("accounts/{id}/backups/progress", { id: backup.account_id, signal });
    return { ...backup, running: await unlessAbsent(request, "not_found", "unavailable") };
  });
  return Promise.all(rows);
}

/** @param {Row[]} rows */
function backupTable(rows) {
  return table(rows, {
    label: "Backups",
    empty: empty({ title: "No accounts are backed up", text: "Select Back up to start.", icon: "archive" }),
    columns: [
      { title: "Account", kind: "text", cell: (backup) => accountLink(backup.account_id) },
      { title: "State", kind: "text", cell: state },
      { title: "Last backup", cell: ({ last }) => (last ? timeAgo(last.at) : "Never") },
      { title: "Objects", kind: "number", optional: true, cell: ({ last }) => last && number(last.objects) },
      { title: "Size", kind: "number", optional: true, cell: ({ last }) => last && bytes(last.bytes) },
      { title: "Next due", kind: "number", optional: true, cell: ({ due }) => timeAgo(due) },
    ],
  });
}

/** @param {Row} backup */
function state(backup) {
  if (backup.why) return detailed(badge("Failed", "bad"), message(backup.why));
  if (!backup.running) return isDue(backup) ? badge("Waiting or running", "info") : badge("Backed up", "good");
  const { copied_bytes: copied, total_bytes: total } = backup.running;
  return detailed(total ? progress("Copied", copied / total) : badge("Running", "info"), `${bytes(copied)} copied`);
}
