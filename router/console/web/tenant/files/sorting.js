// Sorts and pages a folder. S3 lists only by name, so the browser loads a batch of entries and sorts that batch.

import { number } from "../../lib/format.js";
import { isFolderMarker, listObjects, ROWS_PER_PAGE } from "./listing.js";

/** @import { Entry, Page, Place } from "./listing.js" */

export const DEFAULT_ORDER = "name";
/** @type {[order: string, label: string][]} */
export const ORDERS = [
  [DEFAULT_ORDER, "Name, A to Z"],
  ["name-descending", "Name, Z to A"],
  ["largest", "Largest first"],
  ["smallest", "Smallest first"],
  ["newest", "Newest first"],
  ["oldest", "Oldest first"],
];

const REQUESTS_PER_BATCH = 10;

/** @type {Record<string, (entry: Entry) => number>} */
const RANKS = {
  largest: ({ size }) => -size,
  smallest: ({ size }) => size,
  newest: ({ modified }) => -Date.parse(modified),
  oldest: ({ modified }) => Date.parse(modified),
};

/**
 * Folders come first. They have no size or date, so they are always sorted by name.
 * @param {Entry[]} entries In the order of the listing.
 * @param {string} order
 */
export function sortEntries(entries, order) {
  const byName = order === "name-descending" ? [...entries].reverse() : entries;
  const files = byName.filter(({ isFolder }) => !isFolder);
  const rank = RANKS[order];
  if (rank) files.sort((a, b) => rank(a) - rank(b));

  return [...byName.filter(({ isFolder }) => isFolder), ...files];
}

/** The pages of a folder. Only the batch of the current page is kept. */
export class SortedFolder {
  /** @type {(Page & {cursor?: string}) | undefined} */
  #batch;
  #order;

  /** @param {string} order */
  constructor(order) {
    this.#order = order;
  }

  /** Makes the next page come from the server. */
  invalidate() {
    this.#batch = undefined;
  }

  /**
   * The note is empty if the whole folder is sorted.
   * @param {Place} place
   * @param {string} [position] The `next` of the previous page.
   * @returns {Promise<Page & {note: string}>}
   */
  async page(place, position) {
    /** @type {{cursor?: string, skipped: number, offset: number}} */
    const { cursor, skipped, offset } = position ? JSON.parse(position) : { skipped: 0, offset: 0 };
    if (!this.#batch || this.#batch.cursor !== cursor) this.#batch = await this.#load(place, cursor);

    const { rows, next } = this.#batch;
    const end = offset + ROWS_PER_PAGE;
    const nextBatch = next && { cursor: next, skipped: skipped + rows.length, offset: 0 };
    const following = end < rows.length ? { cursor, skipped, offset: end } : nextBatch;

    const range = `${number(skipped + 1)} to ${number(skipped + rows.length)}`;
    const isPartial = Boolean(cursor || next) && rows.length > 0;
    const note = `Only entries ${range} by name are loaded and sorted. Other files and folders are on other pages.`;
    return { rows: rows.slice(offset, end), next: following && JSON.stringify(following), note: isPartial ? note : "" };
  }

  /**
   * @param {Place} place
   * @param {string} [cursor]
   */
  async #load(place, cursor) {
    const entries = [];
    let next = cursor;
    for (let requests = 0; requests < REQUESTS_PER_BATCH; requests++) {
      const page = await listObjects({ ...place, cursor: next, delimiter: "/" });
      entries.push(...page.rows.filter((entry) => !isFolderMarker(entry)));
      next = page.next;

      // A folder opens in the default order, which must not wait for further requests.
      if (!next || (this.#order === DEFAULT_ORDER && entries.length > 0)) break;
    }

    return { rows: sortEntries(entries, this.#order), cursor, next };
  }
}
