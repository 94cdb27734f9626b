// The Deleted files tab. Recent deletions come from the undo log; a bucket with versioning also keeps older ones.

import { fill, h } from "../../lib/dom.js";
import { bytes, count, dateTime } from "../../lib/format.js";
import { href } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { card, links, row, timeAgo } from "../../ui/layout.js";
import { empty, load } from "../../ui/states.js";
import { pagedTable } from "../../ui/table.js";
import { bucketPage, folderLinks } from "../bucket-page.js";
import { ROWS_PER_PAGE } from "../files/listing.js";
import { nameCell } from "../files/names.js";
import { objectHref } from "../objects/address.js";
import { listVersions, versionsOf } from "../objects/read.js";
import { restoreDeleted } from "../objects/restore.js";
import { planDeleted } from "./plan.js";
import { restoreFolderDialog } from "./restore-folder.js";
import { listDeleted, noUndoLog, readPeriod } from "./undo-log.js";

/** @import { Place } from "../files/listing.js" */
/** @import { Address } from "../objects/address.js" */

const REQUESTS_PER_PAGE_MAX = 20;

/** @type {(bucket: string, prefix: string, view?: string) => string} */
const deletedHref = (bucket, prefix, view) => href(["buckets", bucket, "deleted"], { prefix, view });

/** @param {import("../../lib/navigation.js").Route} route */
export default function deletedPage({ params: { bucket }, query, signal }) {
  const prefix = query.get("prefix") ?? "";
  const view = query.get("view") === "markers" ? "markers" : undefined;
  const place = { bucket, prefix, signal };
  const views = links("segmented", "Kind of deletion", [
    { label: "Recently deleted", href: deletedHref(bucket, prefix), current: !view },
    { label: "Delete markers", href: deletedHref(bucket, prefix, "markers"), current: view === "markers" },
  ]);
  const path = folderLinks(bucket, prefix, (parent) => deletedHref(bucket, parent, view));
  const actions = h("div", { class: "slot" });
  const toolbar = h("div", { class: "heading" }, links("crumbs", "Folder", path), row(actions, views));
  const content = view ? deleteMarkers(place) : load(() => recentlyDeleted(place, actions));
  return bucketPage({ bucket, prefix, tab: "Deleted files" }, card({}, toolbar, content));
}

/**
 * @param {Place} place
 * @param {HTMLElement} actions
 */
async function recentlyDeleted(place, actions) {
  const { bucket, prefix } = place;
  const period = await readPeriod(place);
  if (!period) return noUndoLog();
  const reload = () => void files.reload();
  /** @param {Address} file */
  const restore = (file) => button("Restore", () => restoreDeleted(file, reload));
  /** @param {Address & {isFolder: boolean}} entry */
  const link = (entry) => (entry.isFolder ? deletedHref(bucket, entry.key) : objectHref(entry));
  /** @param {string} [cursor] */
  const fetchPage = (cursor) => listDeleted({ ...place, cursor, delimiter: "/", limit: ROWS_PER_PAGE });
  const files = pagedTable((cursor) => fillPage(fetchPage, cursor), {
    label: "Deleted files",
    hasPagerAbove: true,
    columns: [
      { title: "Name", kind: "text", cell: (entry) => nameCell(entry.key, prefix, link(entry)) },
      { title: "Size", kind: "number", optional: true, cell: (entry) => !entry.isFolder && bytes(entry.size) },
      { title: "Deleted", kind: "number", cell: (entry) => !entry.isFolder && timeAgo(entry.deleted) },
      { title: "Actions", kind: "actions", cell: (entry) => !entry.isFolder && restore(entry) },
    ],
    empty: empty({ icon: "trash", title: "No deleted files", text: "To recover an overwritten file, open History." }),
  });
  const restoreAll = button("Restore all", () => restoreFolderDialog(planDeleted(place), reload), { icon: "restore" });
  fill(actions, restoreAll);
  const kept = `The undo log keeps them for up to ${count(period.days, "day")}.`;
  return [h("p", { class: "muted" }, `Files deleted since ${dateTime(period.earliest)}. ${kept}`), files];
}

/** @param {Place} place */
function deleteMarkers(place) {
  const { bucket, prefix, signal } = place;
  /** @param {string} [cursor] */
  async function fetchPage(cursor) {
    const { rows, next } = await listVersions({ ...place, cursor, limit: 1000 });
    return { rows: rows.filter((entry) => entry.isMarker && entry.isCurrent), next };
  }
  /** @param {Address} marker */
  async function restore(marker) {
    const { rows, next } = await versionsOf(marker, { limit: 1000, signal });
    const newest = rows.find((entry) => !entry.isMarker);
    if (!newest && next) throw new Error("The file has many delete markers. Open it and choose a version to restore.");
    if (!newest) throw new Error("The file cannot be restored from here, because none of its versions remain.");
    await restoreDeleted(newest, files.reload);
  }
  const files = pagedTable((cursor) => fillPage(fetchPage, cursor), {
    label: "Delete markers",
    hasPagerAbove: true,
    columns: [
      { title: "Name", kind: "text", cell: ({ key }) => nameCell(key, prefix, objectHref({ bucket, key })) },
      { title: "Deleted", kind: "number", cell: (marker) => timeAgo(marker.modified) },
      { title: "Actions", kind: "actions", cell: (marker) => button("Restore", () => restore(marker)) },
    ],
    empty: empty({ icon: "trash", title: "No delete markers", text: "This folder and its subfolders have none." }),
  });
  const text =
    "With versioning, a deleted file is hidden by a marker and can be restored as long as a version remains.";
  return [h("p", { class: "muted" }, text), files];
}

/**
 * Joins responses into one page, because each of them may contain few deleted files or none.
 * @template Row
 * @param {(cursor?: string) => Promise<{rows: Row[], next?: string}>} fetchPage
 * @param {string} [cursor]
 */
async function fillPage(fetchPage, cursor) {
  const rows = [];
  for (let requests = 0; requests < REQUESTS_PER_PAGE_MAX && rows.length < ROWS_PER_PAGE; requests++) {
    const page = await fetchPage(cursor);
    rows.push(...page.rows);
    cursor = page.next;
    if (!cursor) break;
  }
  return { rows, next: cursor };
}
