// Confirms a deletion, and reports its progress and result.

import { s3Xml } from "../../lib/aws.js";
import { fill, h } from "../../lib/dom.js";
import { isAbort } from "../../lib/errors.js";
import { count, number } from "../../lib/format.js";
import { button } from "../../ui/buttons.js";
import { dialog, formDialog } from "../../ui/dialog.js";
import { errorBox, load, notice, showError, toast } from "../../ui/states.js";
import { deleteAll, withContents } from "./deletion.js";
import { displayName, nameCell } from "./names.js";

const NAMES_SHOWN = 5;
const FAILURES_SHOWN = 50;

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
  const typed = folders.length === 1 ? displayName(folders[0].key, folder) : count(folders.length, "folder");
  // The label collapses white space, and keyboards produce composed characters.
  const confirmName = folders.length > 0 ? typed.replace(/\s+/g, " ").normalize() : undefined;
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
export async function runDeletion(bucket, batches, finish) {
  const stop = new AbortController();
  const status = h("p", { role: "status" }, "Deleting…");
  const problem = h("div", { class: "slot" }, h("small", {}, "Keep this dialog open until the deletion finishes."));
  const failures = h("ul", { class: "key-list", tabindex: 0, "aria-label": "Failures" });
  const actions = h(
    "div",
    { class: "row submit" },
    button("Stop", () => stop.abort()),
  );
  const element = dialog({ title: `Delete from ${bucket}` }, status, problem, failures, actions);
  element.addEventListener("close", () => stop.abort());
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal: stop.signal });
  let [deleted, failed] = [0, 0];
  const summary = () => `Deleted ${count(deleted, "object")}${failed ? `; ${number(failed)} failed` : ""}.`;
  try {
    for await (const outcome of deleteAll(bucket, batches, stop.signal)) {
      deleted += outcome.deleted;
      failed += outcome.failures.length;
      for (const { key, message } of outcome.failures.slice(0, FAILURES_SHOWN - failures.children.length)) {
        failures.append(h("li", {}, nameCell(key, ""), h("small", {}, message)));
      }
      fill(status, summary());
    }
    if (failed > 0) {
      const shown = failed > FAILURES_SHOWN ? ` The first ${FAILURES_SHOWN} are listed.` : "";
      throw new Error(`Some objects could not be deleted.${shown}`);
    }
    if (finish) {
      stop.signal.throwIfAborted();
      await finish();
    }
    element.close();
    toast(summary());
  } catch (error) {
    if (!element.open) return showError(new Error(`The deletion in ${bucket} did not finish. ${summary()}`));
    fill(status, summary());
    fill(problem, isAbort(error) ? notice("warn", "Stopped. The rest was not deleted.") : errorBox(error));
    const done = button("Done", () => element.close());
    fill(actions, done);
    done.focus();
  } finally {
    stop.abort();
  }
}
