// Where the disk space of each node is, and how far back an account can be rewound.

import { bytes, count, duration } from "../../lib/format.js";
import { notice } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { sum } from "./lists.js";
import { noNodes } from "./nodes.js";
import { unknown } from "./text.js";

/** @import { NodeStorage, SpaceBreakdown, UndoLogReach } from "../types.js" */

/** @type {[string, keyof SpaceBreakdown][]} */
const PARTS = [
  ["Objects", "object_bytes"],
  ["Undo log", "undo_log_bytes"],
  ["Garbage", "garbage_bytes"],
  ["Index", "index_bytes"],
  ["Spare", "spare_bytes"],
  ["Reserve", "reserve_bytes"],
  ["Other files", "other_bytes"],
  ["Free", "free_bytes"],
];

/**
 * @param {string} title
 * @param {(space: SpaceBreakdown) => number} size
 */
function sizeColumn(title, size) {
  /** @param {NodeStorage} node */
  function cell({ storage }) {
    return storage?.space ? bytes(size(storage.space)) : unknown();
  }
  return { title, kind: /** @type {const} */ ("number"), cell };
}

/**
 * @param {string} cell
 * @param {NodeStorage[]} nodes
 */
export function spaceTable(cell, nodes) {
  const shortened = nodes.map(({ storage }) => storage?.shortened_undo_logs).find(Boolean);
  const warning =
    shortened &&
    notice(
      "info",
      `The undo log of ${count(shortened.accounts, "account")} was shortened to make room, ` +
        `to as little as ${duration(shortened.shortest_seconds)}.`,
    );
  const sizes = table(nodes, {
    label: "Space",
    empty: noNodes(),
    columns: [
      { title: "Node", cell: ({ node }) => `${cell}-${node}` },
      ...PARTS.map(([title, key]) => sizeColumn(title, (space) => space[key])),
      sizeColumn("Total", (space) => sum(PARTS.map(([, key]) => space[key]))),
    ],
  });
  return [warning, sizes];
}

/** @param {UndoLogReach} log */
export function undoLogFigure({ days, seconds, is_shortened, bytes: size }) {
  const note = is_shortened ? ", shortened for lack of space" : "";
  return { label: "Can rewind", value: duration(seconds), detail: `Of ${count(days, "day")}${note} · ${bytes(size)}` };
}
