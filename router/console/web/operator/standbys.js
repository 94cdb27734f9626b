// Standbys of accounts in other regions, and how far they lag.

import { count } from "../lib/format.js";
import { now } from "../lib/http.js";
import { codeBlock } from "../ui/buttons.js";
import { badge, card, page, timeAgo } from "../ui/layout.js";
import { empty, poll } from "../ui/states.js";
import { table } from "../ui/table.js";
import { get } from "./api.js";
import { accountLink } from "./parts/accounts.js";
import { cellLink } from "./parts/cells.js";
import { Pager } from "./parts/lists.js";
import { detailed, message, milliseconds, unknown, words } from "./parts/text.js";

/** @import { Standby } from "./types.js" */

/** The health report uses the same limit. */
const IN_SYNC_AGE_MAX = 5 * 60_000;

/** @param {import("../lib/navigation.js").Route} route */
export default function standbys({ signal }) {
  const pager = new Pager();
  const list = poll(signal, async () => {
    const all = await get("standbys", { signal });
    all.sort((a, b) => Number(isHealthy(a)) - Number(isHealthy(b)));
    return pager.show(all, standbyTable);
  });
  const description = "A standby is a live copy of an account in another region, to which the account can fail over.";
  return page({ title: "Standbys", description }, card({}, list));
}

/** @param {Standby} standby */
function isHealthy({ state, why, lag_changes: lag, in_sync: inSync }) {
  return state === "following" && !why && lag !== null && inSync !== null && now() - inSync.at < IN_SYNC_AGE_MAX;
}

/** @param {Standby[]} rows */
function standbyTable(rows) {
  const action = codeBlock("bulkhead account standby add ACCOUNT --in REGION", "Command");
  return table(rows, {
    label: "Standbys",
    empty: empty({ title: "No standbys", text: "Add one from the command line.", icon: "copy", action }),
    columns: [
      { title: "Account", kind: "text", cell: (standby) => accountLink(standby.account_id) },
      { title: "State", kind: "text", cell: (one) => detailed(stateBadge(one), one.why && message(one.why)) },
      { title: "Served by", optional: true, cell: ({ home }) => (home ? cellLink(home) : unknown()) },
      { title: "Standby in", cell: ({ cell, region }) => [cellLink(cell), ` (${region})`] },
      { title: "Lag", cell: lag },
      { title: "Last in sync", cell: ({ in_sync: inSync }) => (inSync ? timeAgo(inSync.at) : "Never") },
    ],
  });
}

/** @param {Standby} standby */
function stateBadge(standby) {
  if (isHealthy(standby)) return badge("Following", "good");
  if (standby.state === "following") return badge("Not confirmed in sync", "warn");
  if (standby.state === "deposed") return badge("Silent since failover", "warn");
  return badge(words(standby.state), standby.why ? "warn" : "info");
}

/** @param {Standby} standby */
function lag({ state, lag_changes: changes, lag_ms: age }) {
  if (state === "copying") return "First copy incomplete";
  if (changes === null) return unknown();
  return changes === 0 ? "None" : detailed(count(changes, "change"), age !== null && milliseconds(age));
}
