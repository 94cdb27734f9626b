// Confirms a deletion, and reports its progress and result.

import { s3Xml } from "../../lib/aws.js";
import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { formDialog } from "../../ui/dialog.js";
import { load, notice } from "../../ui/states.js";
import { deleteAll, withContents } from "./deletion.js";
import { nameCell, nameToType } from "./names.js";
import { runWithProgress } from "./progress.js";

const NAMES_SHOWN = 5;
const WORDING = { noun: "deletion", verb: "Delete", ongoing: "Deleting", past: "Deleted" };

/**
 * @param {{bucket: string, folder: string}} place
 * @param {import("./listing.js").Entry[]} entries
 * @param {() => unknown} onChange
 */
export function confirmDeletion({ bucket, folder }, entries, onChange) {
  const folders = entries.filter(({ isFolder }) => isFolder);
  const files = entries.length - folders.length;
  const amounts = [folders.length && count(folders.length, "folder"), files && count(files, "file")];
  const subject = amounts.filter(Boolean).join(" and ");
  const typed = folders.length === 1 ? nameToType(folders[0].key) : count(folders.length, "folder");
  const confirmName = folders.length > 0 ? typed : undefined;
  const names = entries.slice(0, NAMES_SHOWN).map(({ key }) => h("li", {}, nameCell(key, folder)));
  const others = entries.length - names.length;
  const onSubmit = () => void runDeletion(bucket, withContents(bucket, entries)).then(onChange);
  formDialog(
    { title: `Delete ${subject}`, submit: "Delete", danger: true, confirmName, onSubmit },
    h("ul", { class: "key-list" }, names, others > 0 && h("li", { class: "muted" }, `and ${others} more`)),
    folders.length > 0 && h("p", {}, "Deleting a folder deletes all files and subfolders in it."),
    load(() => consequences(bucket)),
  );
}

/** @param {string} bucket */
async function consequences(bucket) {
  const undo = "can be restored only while the account's undo log, if it has one, still covers them.";
  return s3Xml({ bucket, query: { versioning: "" } }).then(
    (result) =>
      result.text("Status") === "Enabled"
        ? notice("info", "Versioning is on. The files get delete markers, and their versions are kept.")
        : notice("warn", `Versioning is off. Deleted files ${undo}`),
    () => notice("warn", `The versioning setting could not be read. Without versioning, deleted files ${undo}`),
  );
}

/**
 * Deletes objects while a dialog shows the progress. Closing the dialog stops the deletion.
 * @param {string} bucket
 * @param {AsyncIterable<import("./deletion.js").Target[]>} batches
 * @param {() => Promise<void>} [finish] Runs only if all objects were deleted.
 */
export function runDeletion(bucket, batches, finish) {
  return runWithProgress({ bucket, wording: WORDING, run: ({ signal }) => deleteAll(bucket, batches, signal), finish });
}
