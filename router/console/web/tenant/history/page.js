// The History tab: a folder as it was at a chosen time, compared with its present state.

import { fill, h } from "../../lib/dom.js";
import { hasCode } from "../../lib/errors.js";
import { bytes, dateTime } from "../../lib/format.js";
import { href } from "../../lib/navigation.js";
import { button, iconButton } from "../../ui/buttons.js";
import { badge, card, links } from "../../ui/layout.js";
import { empty, load, loading } from "../../ui/states.js";
import { pagedTable } from "../../ui/table.js";
import { bucketPage, folderLinks } from "../bucket-page.js";
import { isFolderMarker, ROWS_PER_PAGE } from "../files/listing.js";
import { nameCell } from "../files/names.js";
import { download, objectHref, requestedTime } from "../objects/address.js";
import { restoreEarlier } from "../objects/restore.js";
import { compare } from "./compare.js";
import { planFolder } from "./plan.js";
import { restoreFolderDialog } from "./restore-folder.js";
import { timeSlider } from "./slider.js";
import { noUndoLog, readPeriod } from "./undo-log.js";

/** @import { Place } from "../files/listing.js" */
/** @import { Change, Difference } from "./compare.js" */

/** The folder is listed when the slider has rested for this long. */
const SETTLE_MILLISECONDS = 200;
/** @type {Record<Change, [label: string, tone?: import("../../ui/layout.js").Tone]>} */
const CHANGES = {
  deleted: ["Deleted", "bad"],
  changed: ["Changed", "warn"],
  added: ["Added later", "good"],
  rewritten: ["Same content"],
  unchanged: ["Unchanged"],
  folder: ["Open to compare"],
};

/** @type {(bucket: string, prefix: string, at: number) => string} */
const historyHref = (bucket, prefix, at) => href(["buckets", bucket, "history"], { prefix, at });

/** @param {import("../../lib/navigation.js").Route} route */
export default function historyPage({ params: { bucket }, query, signal }) {
  const prefix = query.get("prefix") ?? "";
  const place = { bucket, prefix, signal };
  const folder = h("div", { class: "slot" });
  let timer = 0;
  /** @param {number} at */
  function choose(at) {
    fill(folder, card({}, loading()));
    clearTimeout(timer);
    timer = setTimeout(() => {
      if (signal.aborted) return;
      // Rendering the whole page again would take the focus from the slider.
      history.replaceState(null, "", historyHref(bucket, prefix, at));
      fill(folder, folderCard(place, at));
    }, SETTLE_MILLISECONDS);
  }
  const content = load(async () => {
    const period = await readPeriod(place);
    if (!period) return card({}, noUndoLog());
    const at = requestedTime(query) ?? period.latest;
    return [timeSlider(period, at, choose), fill(folder, folderCard(place, at))];
  });
  return bucketPage({ bucket, prefix, tab: "History" }, content);
}

/**
 * @param {Place} place
 * @param {number} at
 */
function folderCard(place, at) {
  const { bucket, prefix } = place;
  const reload = () => void files.reload();
  /** @param {Difference} row */
  const wasFile = (row) => !row.isFolder && row.change !== "added";
  /** @param {Difference} row */
  function name({ key, isFolder, change }) {
    const link = isFolder ? historyHref(bucket, key, at) : objectHref({ bucket, key, at });
    return nameCell(key, prefix, change === "added" ? undefined : link);
  }
  /** @param {Difference} row */
  const actions = ({ key, change }) => [
    change !== "unchanged" && iconButton("restore", "Restore", () => restoreEarlier({ bucket, key, at }, reload)),
    iconButton("download", "Download", () => download({ bucket, key, at })),
  ];
  const files = pagedTable((after) => comparePage(place, at, after), {
    label: "Files at the chosen time",
    hasPagerAbove: true,
    columns: [
      { title: "Name", kind: "text", cell: name },
      { title: "Since then", cell: changeCell },
      { title: "Size", kind: "number", optional: true, cell: (row) => wasFile(row) && bytes(row.size) },
      { title: "Modified", kind: "number", optional: true, cell: (row) => wasFile(row) && dateTime(row.modified) },
      { title: "Actions", kind: "actions", cell: (row) => wasFile(row) && actions(row) },
    ],
    empty: empty({ icon: "folder", title: "This folder was empty or did not exist", text: "Choose another time." }),
  });
  const restore = button("Restore this folder", () => restoreFolderDialog(planFolder(place, at), reload), {
    icon: "restore",
  });
  const path = folderLinks(bucket, prefix, (parent) => historyHref(bucket, parent, at));
  return card({}, h("div", { class: "heading" }, links("crumbs", "Folder", path), restore), files);
}

/** @param {Difference} row */
function changeCell({ change }) {
  const [label, tone] = CHANGES[change];
  return tone ? badge(label, tone) : h("span", { class: "muted" }, label);
}

/**
 * @param {Place} place
 * @param {number} at
 * @param {string} [after]
 */
async function comparePage(place, at, after) {
  const rows = [];
  let next;
  try {
    for await (const row of compare({ ...place, after, delimiter: "/", limit: ROWS_PER_PAGE + 1 }, at)) {
      if (rows.length === ROWS_PER_PAGE) {
        next = rows[rows.length - 1].key;
        break;
      }
      if (!isFolderMarker(row)) rows.push(row);
    }
  } catch (error) {
    // The undo log can reach back to before the bucket was created.
    if (after || rows.length > 0 || !hasCode(error, "NoSuchBucket")) throw error;
  }
  return { rows: rows.sort((a, b) => Number(b.isFolder) - Number(a.isFolder)), next };
}
