// Decides which files the restore of a folder copies. A plan only reads, and contains no deletions.

import { dateTime } from "../../lib/format.js";
import { compare } from "./compare.js";
import { listDeleted } from "./undo-log.js";

/** @import { Place } from "../files/listing.js" */
/** @typedef {import("../objects/copy.js").Restore & {size: number}} Step */
/**
 * @typedef {object} Plan
 * @property {Place} place
 * @property {string} description
 * @property {(signal: AbortSignal) => AsyncGenerator<Step | undefined>} scan Yields once for each file examined.
 */

/**
 * @param {Place} place
 * @param {number} at
 * @returns {Plan}
 */
export function planFolder(place, at) {
  return {
    place,
    description: `Restores the files in this folder and its subfolders as they were on ${dateTime(at)}.`,
    async *scan(signal) {
      for await (const { key, size, change, current } of compare({ ...place, signal }, at)) {
        const step = { source: { bucket: place.bucket, key, at }, replaces: current?.etag, size };
        yield change === "deleted" || change === "changed" ? step : undefined;
      }
    },
  };
}

/**
 * @param {Place} place
 * @returns {Plan}
 */
export function planDeleted(place) {
  return {
    place,
    description: "Restores all recently deleted files in this folder and its subfolders.",
    async *scan(signal) {
      /** @type {string | undefined} */
      let cursor;
      do {
        const { rows, next } = await listDeleted({ ...place, signal, cursor, limit: 1000 });
        yield* rows.map((source) => ({ source, size: source.size }));
        cursor = next;
      } while (cursor);
    },
  };
}
