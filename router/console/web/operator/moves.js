// Moves of accounts, the copies that they leave behind, and drains of cells.

import { h } from "../lib/dom.js";
import { bytes, count, duration } from "../lib/format.js";
import { href } from "../lib/navigation.js";
import { badge, card, page, progress, timeAgo } from "../ui/layout.js";
import { empty, poll } from "../ui/states.js";
import { table } from "../ui/table.js";
import { cancelDrain } from "./actions/cells.js";
import { actionButton } from "./actions/dialog.js";
import { undoMove } from "./actions/transfers.js";
import { get } from "./api.js";
import { accountLink } from "./parts/accounts.js";
import { cellLink, stateBadge } from "./parts/cells.js";
import { Pager } from "./parts/lists.js";
import { damageWarning } from "./parts/problems.js";
import { detailed, message, milliseconds, words } from "./parts/text.js";

/** @import { FleetCell, KeptCopy, Move } from "./types.js" */

/** @type {Record<string, [label: string, tone: import("../ui/layout.js").Tone]>} */
const STATES = {
  copying: ["Copying", "info"],
  fencing: ["Cutting over", "info"],
  switched: ["Cutting over", "info"],
  resuming: ["Returning to source", "warn"],
  done: ["Moved", "good"],
  failed: ["Not moved", "bad"],
};

/** @param {import("../lib/navigation.js").Route} route */
export default function movesPage({ signal }) {
  const [movePager, copyPager] = [new Pager(), new Pager(10)];
  async function render() {
    const [{ moves, copies }, { cells }] = await Promise.all([get("moves", { signal }), get("fleet", { signal })]);
    const drains = cells.filter((cell) => cell.drain_running || cell.state === "draining");
    const description = "After a move, the source cell keeps a copy for a while so that the move can be undone.";
    return [
      card({ title: "Moves" }, movePager.show(moves, moveTable)),
      card({ title: "Drains" }, drainTable(drains)),
      copies.length > 0 && card({ title: "Kept copies", description }, copyPager.show(copies, copyTable)),
    ];
  }
  return page({ title: "Moves and drains" }, damageWarning(signal), poll(signal, render, 2000));
}

/** @param {Move[]} moves */
function moveTable(moves) {
  const action = h("a", { class: "button", href: href(["operator", "accounts"]) }, "Choose an account");
  return table(moves, {
    label: "Moves",
    empty: empty({ title: "No recent moves", text: "Start a move from an account's page.", icon: "move", action }),
    columns: [
      { title: "Account", kind: "text", cell: (move) => accountLink(move.account_id) },
      { title: "Cells", optional: true, cell: ({ from, to }) => [cellLink(from), " → ", to ? cellLink(to) : "none"] },
      { title: "State", cell: ({ state }) => badge(...(STATES[state] ?? [words(state)])) },
      { title: "Progress", kind: "text", cell: moveProgress },
      { title: "Since", optional: true, cell: ({ since }) => timeAgo(since) },
    ],
  });
}

/** @param {Move} move */
function moveProgress({ progress: copied, pause_ms: pause, why, is_failover: isFailover }) {
  const notes = [
    copied && `${bytes(copied.bytes_copied)} of ${bytes(copied.bytes)}`,
    copied && copied.seconds_left > 1 && `at least ${duration(copied.seconds_left)} left`,
    copied?.lag && `${count(copied.lag, "change")} behind`,
    pause !== null && `requests paused for up to ${milliseconds(pause)}`,
    isFailover && "failover: recent changes may be missing",
    why,
  ];
  const text = message(notes.filter(Boolean).join(" · "));
  return copied ? detailed(progress("Copied", copied.bytes_copied / copied.bytes), text) : text;
}

/** @param {FleetCell[]} cells */
function drainTable(cells) {
  /** @param {FleetCell} cell */
  const nextStep = (cell) => (cell.drain_running ? cell.next : `Remove it with \`bulkhead cell retire ${cell.cell}\``);
  /** @param {FleetCell} cell */
  const stop = (cell) => cell.drain_running && actionButton("Stop draining", () => cancelDrain(cell.cell));
  return table(cells, {
    label: "Drains",
    empty: empty({ title: "No drains", text: "Drain a cell from its page before you retire it.", icon: "server" }),
    columns: [
      { title: "Cell", cell: ({ cell }) => cellLink(cell) },
      { title: "Region", optional: true, cell: ({ region }) => region },
      { title: "State", cell: stateBadge },
      { title: "Next step", kind: "text", cell: (cell) => message(nextStep(cell)) },
      { title: "Actions", kind: "actions", cell: stop },
    ],
  });
}

/** @param {KeptCopy[]} copies */
function copyTable(copies) {
  /** @param {KeptCopy} copy */
  const undo = ({ account_id: id, follows, why }) =>
    detailed(follows ? actionButton("Undo move", () => undoMove(id)) : "Not possible", why);
  return table(copies, {
    label: "Kept copies",
    empty: undefined,
    columns: [
      { title: "Account", kind: "text", cell: (copy) => accountLink(copy.account_id) },
      { title: "Cell", cell: ({ cell }) => cellLink(cell) },
      { title: "Expires", optional: true, cell: ({ until }) => (until ? timeAgo(until) : "Being deleted") },
      { title: "Undo", kind: "text", cell: undo },
    ],
  });
}
