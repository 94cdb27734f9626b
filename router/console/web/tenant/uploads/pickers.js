// Adds files to the upload queue from the browser's file dialogs and by drag and drop.

import { h } from "../../lib/dom.js";
import { button } from "../../ui/buttons.js";
import { empty, showError } from "../../ui/states.js";

/** @import { Place } from "../files/browser.js" */
/** @import { Source } from "./queue.js" */

/**
 * @param {string} bucket
 * @param {Source[]} sources
 */
async function enqueue(bucket, sources) {
  const [{ queue }] = await Promise.all([import("./queue.js"), import("./tray.js")]);
  queue.add(bucket, sources);
}

/**
 * Resolves to an empty list if the user closes the dialog.
 * @param {{multiple?: boolean, webkitdirectory?: boolean}} [options]
 */
export async function chooseFiles(options) {
  const picker = document.body.appendChild(h("input", { type: "file", hidden: true, ...options }));
  await new Promise((resolve) => Object.assign(picker, { onchange: resolve, oncancel: resolve }).click());
  picker.remove();
  return [...(picker.files ?? [])];
}

/** @param {Place} place */
export function uploadButtons({ bucket, folder }) {
  /** @param {File[]} files */
  async function add(files) {
    const sources = files.map((file) => ({ key: folder + (file.webkitRelativePath || file.name), file }));
    if (sources.length > 0) await enqueue(bucket, sources);
  }
  return [
    button("Upload folder", () => chooseFiles({ webkitdirectory: true }).then(add), { icon: "folder" }),
    button("Upload files", () => chooseFiles({ multiple: true }).then(add), { icon: "upload", kind: "primary" }),
  ];
}

/**
 * Accepts drops anywhere on the page, and returns the overlay that appears during a drag.
 * @param {Place} place
 */
export function dropZone({ bucket, folder, signal }) {
  const hint = empty({ icon: "upload", title: "Drop to upload", text: `${bucket}/${folder}` });
  const overlay = h("div", { class: "drop-zone", hidden: true }, hint);
  /** @param {DragEvent} event */
  function onDrag(event) {
    if (!event.dataTransfer?.types.includes("Files")) return;
    event.preventDefault();
    const isBlocked = Boolean(document.querySelector("dialog"));
    event.dataTransfer.dropEffect = isBlocked ? "none" : "copy";
    overlay.hidden = isBlocked || event.type === "drop";
    if (event.type !== "drop") return;
    readDrop(event.dataTransfer, folder)
      .then((sources) => enqueue(bucket, sources))
      .catch(showError);
  }
  addEventListener("dragover", onDrag, { signal });
  addEventListener("drop", onDrag, { signal });
  addEventListener("dragleave", (event) => (overlay.hidden ||= !event.relatedTarget), { signal });
  return overlay;
}

/**
 * Fails if any entry cannot be read, so that an incomplete folder is not reported as uploaded.
 * @param {DataTransfer} transfer
 * @param {string} folder
 */
async function readDrop(transfer, folder) {
  // The items are accessible only until the event handler returns.
  const items = Array.from(transfer.items, (item) => item.webkitGetAsEntry() ?? item.getAsFile());
  /** @type {Source[]} */
  const sources = [];
  for (const item of items) {
    if (item instanceof File) sources.push({ key: folder + item.name, file: item });
    else if (item) await collect(item, folder + item.name, sources);
  }
  return sources;
}

/**
 * @param {FileSystemEntry} entry
 * @param {string} key
 * @param {Source[]} sources
 */
async function collect(entry, key, sources) {
  const { checkFileCount } = await import("./queue.js");
  checkFileCount(sources.length);
  /** @type {<T>(call: (resolve: (value: T) => void, reject: ErrorCallback) => void) => Promise<T>} */
  const read = (call) =>
    new Promise(call).catch((cause) => {
      throw new Error(`No files were added, because ${entry.fullPath} could not be read.`, { cause });
    });
  if (entry.isFile) {
    sources.push({ key, file: await read(/** @type {FileSystemFileEntry} */ (entry).file.bind(entry)) });
    return;
  }
  const reader = /** @type {FileSystemDirectoryEntry} */ (entry).createReader();
  const nextBatch = () => read(reader.readEntries.bind(reader));
  let batch = await nextBatch();
  if (batch.length === 0) sources.push({ key: `${key}/`, file: new Blob() });
  for (; batch.length > 0; batch = await nextBatch()) {
    for (const child of batch) await collect(child, `${key}/${child.name}`, sources);
  }
}
