// The versions and delete markers of one key.

import { h } from "../../lib/dom.js";
import { bytes, dateTime } from "../../lib/format.js";
import { iconButton } from "../../ui/buttons.js";
import { badge, card, row } from "../../ui/layout.js";
import { pagedTable } from "../../ui/table.js";
import { download, objectHref } from "./address.js";
import { deleteVersion } from "./delete.js";
import { loadIfAllowed } from "./optional.js";
import { versionsOf } from "./read.js";
import { restoreEarlier } from "./restore.js";

/** @import { Version } from "./read.js" */

const VERSIONS_PER_PAGE = 20;

/**
 * @param {import("./address.js").Address} address
 * @param {AbortSignal} signal
 * @param {() => unknown} onChanged
 */
export function versionsCard(address, signal, onChanged) {
  /** @param {Version} entry */
  const describe = (entry) => [
    row(
      entry.isMarker ? dateTime(entry.modified) : h("a", { href: objectHref(entry) }, dateTime(entry.modified)),
      entry.isMarker && badge("Delete marker", "warn"),
      entry.isCurrent && badge("Current", "good"),
      entry.version === address.version && badge("Viewing", "info"),
    ),
    h("code", { class: "muted optional" }, entry.version),
  ];
  /** @param {Version} entry */
  const actions = (entry) => [
    !entry.isMarker && !entry.isCurrent && iconButton("restore", "Restore", () => restoreEarlier(entry, onChanged)),
    !entry.isMarker && iconButton("download", "Download", () => download(entry)),
    iconButton("trash", "Delete permanently", () => deleteVersion(entry, onChanged)),
  ];
  /** @param {string} [cursor] */
  const fetchPage = (cursor) => versionsOf(address, { limit: VERSIONS_PER_PAGE, cursor, signal });
  const content = loadIfAllowed("versions", async () => {
    const first = await fetchPage();
    return pagedTable(async (cursor) => (cursor ? fetchPage(cursor) : first), {
      label: "Versions",
      columns: [
        { title: "Version", kind: "text", cell: describe },
        { title: "Size", kind: "number", optional: true, cell: (entry) => !entry.isMarker && bytes(entry.size) },
        { title: "Actions", kind: "actions", cell: actions },
      ],
      empty: h("p", { class: "muted" }, "No versions of this file exist."),
    });
  });
  return card({ title: "Versions" }, content);
}
