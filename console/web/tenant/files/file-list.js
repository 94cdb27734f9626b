// The table of a folder's contents, or of the results of a search.

import { fill, h } from "../../lib/dom.js";
import { isAbort, isDenied } from "../../lib/errors.js";
import { bytes } from "../../lib/format.js";
import { href } from "../../lib/navigation.js";
import { button, iconButton } from "../../ui/buttons.js";
import { timeAgo } from "../../ui/layout.js";
import { empty } from "../../ui/states.js";
import { pagedTable } from "../../ui/table.js";
import { listFolder } from "./listing.js";
import { displayName, nameCell } from "./names.js";
import { RowSelection } from "./selection.js";

/** @import { Entry } from "./listing.js" */
/** @typedef {{bucket: string, folder: string, text: string, contains: boolean, signal: AbortSignal}} View */

const deferred = () => import("./deferred.js");

/**
 * Returns the list, and the actions for its selected rows.
 * @param {View} view
 */
export function fileList(view) {
  const { bucket, folder, text, contains } = view;
  const status = h("p", { class: "muted", role: "status", hidden: !(text && contains) });
  const placeholder = h("div", { class: "slot" });
  const actions = h("div", { class: "row selection-actions" });
  /** @type {(entries: Entry[]) => Promise<void>} */
  const remove = async (entries) => (await deferred()).confirmDeletion(view, entries, table.reload);
  const removeSelected = button("Delete", () => remove(selection.entries), { icon: "trash", kind: "danger" });
  const selection = new RowSelection(({ length }) => {
    fill(actions, length > 0 && [h("strong", {}, `${length} selected`), removeSelected]);
  });
  let request = new AbortController();

  /** @param {string} [cursor] */
  async function fetchPage(cursor) {
    // A late response must not change the selection of a newer page.
    request.abort();
    request = new AbortController();
    const signal = AbortSignal.any([view.signal, request.signal]);
    try {
      const page = await (text && contains
        ? (await deferred()).scan(
            { bucket, prefix: folder, signal },
            { text, cursor, report: (progress) => fill(status, progress) },
          )
        : listFolder({ bucket, prefix: folder + text, signal }, cursor));
      selection.setRows(page.rows);
      fill(placeholder, emptyState(view));
      return page;
    } catch (error) {
      if (isAbort(error)) throw error;
      selection.setRows([]);
      fill(status);
      if (!isDenied(error) || cursor) throw error;
      const path = `${bucket}/${folder}`;
      const { restricted } = await deferred();
      fill(placeholder, restricted({ title: "You cannot list this location", denial: error, path }));
      return { rows: [] };
    }
  }

  const table = pagedTable(fetchPage, {
    label: "Files",
    columns: columns(view, selection, remove),
    empty: placeholder,
  });
  const painted = table.loaded.then(() => new Promise((resolve) => requestAnimationFrame(() => setTimeout(resolve))));
  return { content: [status, table], actions, reload: table.reload, painted };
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
 * @param {(entries: Entry[]) => void} remove
 * @returns {import("../../ui/table.js").Column<Entry>[]}
 */
function columns({ bucket, folder }, selection, remove) {
  /** @param {Entry} entry */
  const address = ({ key, isFolder }) =>
    isFolder ? href(["buckets", bucket], { prefix: key }) : href(["buckets", bucket, "object"], { key });
  /** @param {Entry} entry */
  function actions(entry) {
    const name = displayName(entry.key, folder);
    const download = entry.isFolder
      ? iconButton("download", `Download ${name} as a zip`, async () =>
          (await deferred()).downloadZip({ bucket, prefix: entry.key }),
        )
      : iconButton("download", `Download ${name}`, async () =>
          (await deferred()).downloadObject({ bucket, key: entry.key }),
        );
    return [download, iconButton("trash", `Delete ${name}`, () => remove([entry]))];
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
