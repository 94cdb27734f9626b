// Asks for the destination of a copy, move or rename.

import { h } from "../../lib/dom.js";
import { count } from "../../lib/format.js";
import { formDialog } from "../../ui/dialog.js";
import { field, input } from "../../ui/forms.js";
import { exactValue } from "../editing/controls.js";
import { displayName, folderOf } from "./names.js";
import { runWithProgress } from "./progress.js";
import { checkDestination, transferAll } from "./transfer.js";

const WORDINGS = {
  Copy: { noun: "copy", verb: "Copy", ongoing: "Copying", past: "Copied" },
  Move: { noun: "move", verb: "Move", ongoing: "Moving", past: "Moved" },
  Rename: { noun: "rename", verb: "Move", ongoing: "Renaming", past: "Renamed" },
};

/** @typedef {keyof typeof WORDINGS} Verb */

/**
 * @param {Verb} verb
 * @param {{bucket: string, folder: string}} place
 * @param {import("./listing.js").Entry[]} entries
 * @param {() => unknown} onChange
 */
export function transferDialog(verb, { bucket, folder }, entries, onChange) {
  const only = entries.length === 1 ? entries[0] : undefined;
  const slash = only?.isFolder ? "/" : "";
  const path = only?.key.slice(0, only.key.length - slash.length);
  // A search result can be in a subfolder.
  const parent = path === undefined ? folder : folderOf(path);

  const targetBucket = input({ required: true, value: bucket });
  const targetFolder = pathInput(parent.replace(/\/$/, ""));
  const name = pathInput(path?.slice(parent.length) ?? "");

  function onSubmit() {
    const typedFolder = targetFolder.isUnchanged() ? parent : targetFolder.value() && `${targetFolder.value()}/`;
    if (only && !name.value() && !name.isUnchanged()) throw new Error("Enter a name.");

    const transfer = {
      entries,
      from: { bucket, prefix: only?.key ?? folder },
      to: { bucket: targetBucket.value.trim(), prefix: typedFolder + (only ? name.value() + slash : "") },
      deletesOriginals: verb !== "Copy",
    };
    checkDestination(transfer);

    /** @param {import("./progress.js").Control} control */
    const run = (control) => transferAll(transfer, control);
    void runWithProgress({ bucket, wording: WORDINGS[verb], run }).then(onChange);
  }

  const subject = only ? displayName(only.key, parent) : count(entries.length, "item");
  formDialog(
    { title: `${verb} ${subject}`, submit: verb, onSubmit },
    verb !== "Rename" && [
      field("Destination bucket", targetBucket),
      field("Destination folder", targetFolder.element, "A path such as reports/2026. Leave empty for the top level."),
    ],
    only && field("New name", name.element),
    h(
      "p",
      { class: "muted" },
      "Existing files are never replaced, and folders with the same name are merged. ",
      "Files keep their metadata, tags, storage class and encryption key, but not their versions, locks or ACL.",
    ),
  );
  if (verb === "Rename") name.element.select();
}

/**
 * A text box for a path, whose value has no final slash. Unusual parts of the original path remain valid.
 * @param {string} original
 */
function pathInput(original) {
  const element = input({ value: original });
  const isUnchanged = () => exactValue(element) === original;

  function value() {
    if (isUnchanged()) return original;

    const path = element.value.replace(/\/$/, "");
    const known = original.split("/");
    if (path && path.split("/").some((segment, i) => /^\.{0,2}$/.test(segment) && segment !== known[i])) {
      throw new Error('A path cannot start with a slash, and its parts cannot be empty, "." or "..".');
    }
    return path;
  }

  return { element, isUnchanged, value };
}
