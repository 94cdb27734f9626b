// The dialogs that delete a file or one of its versions.

import { s3, s3Xml } from "../../lib/aws.js";
import { h } from "../../lib/dom.js";
import { hasCode, unlessAbsent } from "../../lib/errors.js";
import { bytes, dateTime } from "../../lib/format.js";
import { formDialog } from "../../ui/dialog.js";
import { facts } from "../../ui/layout.js";
import { notice, toast } from "../../ui/states.js";
import { nameToType } from "../files/names.js";
import { fileName, locate } from "./address.js";

/**
 * @param {import("./address.js").Address} address
 * @param {import("./read.js").Head | undefined} head Unknown for a file with a customer-provided key.
 * @param {() => unknown} onDeleted
 */
export function deleteFile({ bucket, key }, head, onDeleted) {
  async function onSubmit() {
    await s3({ method: "DELETE", bucket, key, headers: head && { "if-match": head.etag } }).catch(explain);
    toast(`Deleted ${fileName(key)}.`);
    onDeleted();
  }
  const isKept = (head?.version ?? "null") !== "null";
  const effect = isKept
    ? "This version is kept, and you can restore it from Deleted files."
    : "Unless versioning is enabled, the file can be restored only while it is in the account's undo log.";
  const confirmName = isKept ? undefined : nameToType(key);
  const options = { title: `Delete ${fileName(key)}`, submit: "Delete", danger: true, confirmName, onSubmit };
  formDialog(options, h("p", {}, effect));
}

/**
 * @param {import("./read.js").Version} entry
 * @param {() => unknown} onDeleted
 */
export function deleteVersion(entry, onDeleted) {
  const { key, version, modified, size, isMarker, isCurrent } = entry;
  async function onSubmit() {
    // An upload can reuse the version ID "null", but no other.
    if (version === "null" && isMarker) await requireMarker(entry);
    const headers = version === "null" && !isMarker ? { "if-match": entry.etag } : undefined;
    await s3({ ...locate(entry), method: "DELETE", headers }).catch(explain);
    toast(isMarker ? "Removed the delete marker." : "Deleted the version.");
    onDeleted();
  }
  const title = isMarker ? "Remove the delete marker" : "Delete this version";
  formDialog(
    { title, submit: "Delete permanently", confirmName: nameToType(key), onSubmit },
    facts({ Version: h("code", {}, version), Created: dateTime(modified), Size: !isMarker && bytes(size) }),
    notice("warn", "This cannot be undone.", isCurrent && " The previous version, if any, becomes the current one."),
  );
}

/**
 * S3 cannot remove a marker conditionally. While versioning is enabled, no upload can take over its version ID.
 * @param {import("./read.js").Version} entry
 */
async function requireMarker(entry) {
  const versioning = await s3Xml({ bucket: entry.bucket, query: { versioning: "" } });
  if (versioning.text("Status") !== "Enabled") {
    throw new Error("Enable versioning first. While it is suspended, this could delete a file that was just uploaded.");
  }
  const file = await unlessAbsent(s3({ ...locate(entry), method: "HEAD" }), "Http405");
  if (file) throw new Error("A file has replaced this delete marker. Reload the page to see it.");
}

/** @param {unknown} error */
function explain(error) {
  if (!hasCode(error, "PreconditionFailed")) throw error;
  throw new Error("The file was not deleted, because it has changed. Reload the page to see the new file.");
}
