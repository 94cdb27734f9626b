// The table of a folder's contents, or of the results of a search.

import { fill, h } from "../../lib/dom.js";
import { isAbort, isDenied } from "../../lib/errors.js";
import { bytes } from "../../lib/format.js";
import { href } from "../../lib/navigation.js";
import { button, iconButton } from "../../ui/buttons.js";
import { timeAgo } from "../../ui/layout.js";
import { empty } from "../../ui/states.js";
import { pagedTable } from "../../ui/table.js";
import { displayName, nameCell } from "./names.js";
import { RowSelection } from "./selection.js";
import { DEFAULT_ORDER, SortedFolder, sortEntries } from "./sorting.js";

/** @import { Entry } from "./listing.js" */
/**
 * @typedef {object} View
 * @property {string} bucket
 * @property {string} folder
 * @property {string} text
 * @property {boolean} contains
 * @property {string} order
 * @property {AbortSignal} signal
 */
/** @typedef {ReturnType<typeof entryCommands>} Commands */

const deferred = () => import("./deferred.js");

/**
 * Returns the list, and the actions for its selected rows.
 * @param {View} view
 */
export function fileList(view) {
  const { bucket, folder, text, contains, order } = view;
  const status = h("p", { class: "muted", role: "status", hidden: !(text && contains) });
  const sortNote = h("p", { class: "muted sort-note" });
  const placeholder = h("div", { class: "slot" });
  const commands = entryCommands(view, afterChange);
  const { selection, actions } = selectionWithActions(commands);
  const sortedFolder = new SortedFolder(order);
  let request = new AbortController();

  function reload() {
    sortedFolder.invalidate();
    return table.reload();
  }

  async function afterChange() {
    await reload();
    // The button that opened the dialog no longer exists.
    if (document.activeElement === document.body) focusTable(table);
  }

  /** @type {(signal: AbortSignal, cursor?: string) => ReturnType<SortedFolder["page"]>} */
  const search = async (signal, cursor) => {
    const { scan } = await deferred();
    const place = { bucket, prefix: folder, signal };
    const { rows, next } = await scan(place, { text, cursor, report: (progress) => fill(status, progress) });
    const isPartial = order !== DEFAULT_ORDER && (cursor || next);
    return { rows: sortEntries(rows, order), next, note: isPartial ? "Only the results on this page are sorted." : "" };
  };

  /** @param {string} [cursor] */
  async function fetchPage(cursor) {
    // A late response must not change the selection of a newer page.
    request.abort();
    request = new AbortController();
    const signal = AbortSignal.any([view.signal, request.signal]);
    try {
      const page = await (text && contains
        ? search(signal, cursor)
        : sortedFolder.page({ bucket, prefix: folder + text, signal }, cursor));
      fill(sortNote, page.note);
      selection.setRows(page.rows);
      fill(placeholder, emptyState(view));
      return page;
    } catch (error) {
      if (isAbort(error)) throw error;
      selection.setRows([]);
      fill(status);
      fill(sortNote);
      if (!isDenied(error) || cursor) throw error;
      const path = `${bucket}/${folder}`;
      const { restricted } = await deferred();
      fill(placeholder, restricted({ title: "You cannot list this location", denial: error, path }));
      return { rows: [] };
    }
  }

  const table = pagedTable(fetchPage, {
    label: "Files",
    columns: columns(view, selection, commands),
    hasPagerAbove: true,
    empty: placeholder,
  });
  const painted = table.loaded.then(() => new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve))));
  return { content: [status, sortNote, table], actions, reload, painted };
}

/** @param {HTMLElement} list */
function focusTable(list) {
  const table = list.querySelector(".table");
  if (table instanceof HTMLElement) table.focus({ preventScroll: true });
}

/**
 * @param {View} view
 * @param {() => unknown} onChange
 */
function entryCommands(view, onChange) {
  const { bucket, folder } = view;
  return {
    /** @param {Entry[]} entries */
    async download(entries) {
      const { downloadObject, downloadZip } = await deferred();
      if (entries.length > 1) return downloadZip({ bucket, prefix: folder }, entries);

      const [{ key, isFolder }] = entries;
      return isFolder ? downloadZip({ bucket, prefix: key }) : downloadObject({ bucket, key });
    },
    /** @type {(verb: import("./transfer-dialog.js").Verb, entries: Entry[]) => Promise<void>} */
    transfer: async (verb, entries) => (await deferred()).transferDialog(verb, view, entries, onChange),
    /** @param {Entry[]} entries */
    remove: async (entries) => (await deferred()).confirmDeletion(view, entries, onChange),
  };
}

/** @param {Commands} commands */
function selectionWithActions({ download, transfer, remove }) {
  const actions = h("div", { class: "row selection-actions" });
  const common = [
    button("Download", () => download(selection.entries), { icon: "download" }),
    button("Copy", () => transfer("Copy", selection.entries), { icon: "copy" }),
    button("Move", () => transfer("Move", selection.entries), { icon: "move" }),
  ];
  const renameButton = button("Rename", () => transfer("Rename", selection.entries), { icon: "edit" });
  const deleteButton = button("Delete", () => remove(selection.entries), { icon: "trash", kind: "danger" });

  /** @param {Entry[]} entries */
  function show({ length }) {
    const buttons = [common, length === 1 && renameButton, deleteButton];
    fill(actions, length > 0 && [h("strong", {}, `${length} selected`), buttons]);
  }

  /** @type {RowSelection} */
  const selection = new RowSelection(show, () => common[0].focus());
  return { selection, actions };
}

/** @param {View} view */
function emptyState({ folder, text, contains }) {
  if (text && contains) return empty({ title: `No path contains "${text}"` });
  if (text) {
    const hint = 'This search is case-sensitive. Choose "Contains" to ignore case and include subfolders.';
    return empty({ title: `No name starts with "${text}"`, text: hint });
  }
  const title = `This ${folder ? "folder" : "bucket"} is empty`;
  return empty({ icon: "upload", title, text: "Drop files or folders here to upload them." });
}

/**
 * @param {View} view
 * @param {RowSelection} selection
 * @param {Commands} commands
 * @returns {import("../../ui/table.js").Column<Entry>[]}
 */
function columns({ bucket, folder, order }, selection, { download, transfer, remove }) {
  const sort = order === DEFAULT_ORDER ? undefined : order;
  /** @param {Entry} entry */
  const address = ({ key, isFolder }) =>
    isFolder ? href(["buckets", bucket], { prefix: key, sort }) : href(["buckets", bucket, "object"], { key });
  /** @param {Entry} entry */
  function actions(entry) {
    const name = displayName(entry.key, folder);
    const renameButton = iconButton("edit", `Rename ${name}`, () => transfer("Rename", [entry]));
    renameButton.classList.add("optional");
    return [
      iconButton("download", `Download ${name}${entry.isFolder ? " as a zip" : ""}`, () => download([entry])),
      renameButton,
      iconButton("trash", `Delete ${name}`, () => remove([entry])),
    ];
  }
  return [
    {
      title: selection.selectAll,
      kind: "narrow",
      cell: ({ key }) => selection.checkbox(key, displayName(key, folder)),
    },
    { title: "Name", kind: "text", cell: (entry) => nameCell(entry.key, folder, address(entry)) },
    { title: "Size", kind: "number", cell: ({ isFolder, size }) => (isFolder ? "–" : bytes(size)) },
    { title: "Modified", kind: "number", optional: true, cell: ({ modified }) => (modified ? timeAgo(modified) : "–") },
    { title: "Actions", kind: "actions", cell: actions },
  ];
}
