// Finds files by any part of their path. S3 can only filter by prefix, so the browser scans the listing.

import { count } from "../../lib/format.js";
import { isFolderMarker, listObjects, ROWS_PER_PAGE } from "./listing.js";
import { displayName } from "./names.js";

const REQUESTS_PER_PAGE = 10;

/**
 * Scans until the page is full or its requests are used up, and reports how far the scan got.
 * @param {import("./listing.js").Place} place
 * @param {{text: string, cursor?: string, report: (progress: string) => void}} search
 * @returns {Promise<import("./listing.js").Page>}
 */
export async function scan(place, { text, cursor, report }) {
  /** @type {{scanned: number, after?: string, cursor?: string}} */
  const position = cursor ? JSON.parse(cursor) : { scanned: 0 };
  const rows = [];
  for (let requests = 0; requests < REQUESTS_PER_PAGE && rows.length < ROWS_PER_PAGE; requests++) {
    report(`Checked ${count(position.scanned, "object")} so far…`);
    const page = await listObjects({ ...place, ...position });
    let used = 0;
    while (used < page.rows.length && rows.length < ROWS_PER_PAGE) {
      const entry = page.rows[used++];
      if (!isFolderMarker(entry) && fold(entry.key.slice(place.prefix.length)).includes(fold(text))) rows.push(entry);
      position.after = entry.key;
    }
    const isUsedUp = used === page.rows.length;
    position.scanned += used;
    position.cursor = isUsedUp ? page.next : undefined;
    if (isUsedUp && !page.next) {
      report(`Search complete. Checked ${count(position.scanned, "object")} in this folder and its subfolders.`);
      return { rows };
    }
  }
  const last = position.after ? `, up to ${displayName(position.after, place.prefix)}` : "";
  report(`Checked the first ${count(position.scanned, "object")}${last}. Choose Next to continue the search.`);
  return { rows, next: JSON.stringify(position) };
}

/** @param {string} text */
function fold(text) {
  return text.normalize().toLowerCase();
}
