// The dialog that restores one file.

import { fill, h } from "../../lib/dom.js";
import { isAbort } from "../../lib/errors.js";
import { bytes, dateTime } from "../../lib/format.js";
import { formDialog } from "../../ui/dialog.js";
import { facts, progress } from "../../ui/layout.js";
import { notice, toast } from "../../ui/states.js";
import { listObjects } from "../files/listing.js";
import { fileName } from "./address.js";
import { restoreObject } from "./copy.js";
import { headObject } from "./read.js";

/** @import { Entry } from "../files/listing.js" */
/** @import { Address } from "./address.js" */
/** @import { Head } from "./read.js" */

export const PROPERTIES_KEPT =
  "A restored file keeps its metadata, tags, storage class and encryption key, but not its locks or ACL.";

/**
 * Offers to replace the current file, if there is one.
 * @param {Address} source
 * @param {() => unknown} onRestored
 */
export async function restoreEarlier(source, onRestored) {
  // Unlike HEAD, a listing also describes a file that is encrypted with a customer-provided key.
  const { rows } = await listObjects({ bucket: source.bucket, prefix: source.key, delimiter: "/", limit: 1 });
  const current = rows.find(({ key }) => key === source.key);
  restoreDialog(source, await headObject(source), current, onRestored);
}

/**
 * Never replaces a file.
 * @param {Address} source
 * @param {() => unknown} onRestored
 */
export async function restoreDeleted(source, onRestored) {
  restoreDialog(source, await headObject(source), undefined, onRestored);
}

/**
 * @param {Address} source
 * @param {Head} earlier
 * @param {Entry | undefined} current
 * @param {() => unknown} onRestored
 */
function restoreDialog(source, earlier, current, onRestored) {
  const name = fileName(source.key);
  const status = h("div", { class: "slot" });
  const closed = new AbortController();
  /** @param {number} fraction */
  const onProgress = (fraction) => fill(status, progress("Restoring", fraction));
  async function onSubmit() {
    try {
      const restore = { source, replaces: current?.etag };
      await keepTabOpen(restoreObject(restore, { signal: closed.signal, onProgress }));
    } catch (error) {
      fill(status);
      throw isAbort(error) ? new Error(`${name} was not restored, because the dialog was closed.`) : error;
    }
    toast(`Restored ${name}.`);
    if (!closed.signal.aborted) onRestored();
  }
  /** @param {Head | Entry} file */
  const describe = ({ size, modified }) => `${bytes(size)}, modified ${dateTime(modified)}`;
  formDialog(
    { title: `Restore ${name}`, submit: current ? "Replace and restore" : "Restore", onSubmit },
    facts({ Restores: describe(earlier), Replaces: current ? describe(current) : "Nothing" }),
    current && notice("warn", "Unless versioning is enabled, the replaced file is kept only in the undo log."),
    h("p", { class: "muted" }, PROPERTIES_KEPT),
    status,
  ).addEventListener("close", () => closed.abort());
}

/**
 * Makes the browser ask before it closes the tab, until the work has finished.
 * @param {Promise<unknown>} work
 */
export async function keepTabOpen(work) {
  const finished = new AbortController();
  addEventListener("beforeunload", (event) => event.preventDefault(), { signal: finished.signal });
  await work.finally(() => finished.abort());
}
