// Compares a folder at a past time with its present state, by merging the two sorted listings.

import { toBytes } from "../../lib/hash.js";
import { listObjects } from "../files/listing.js";
import { timeAlias } from "../objects/address.js";

/** @import { Entry } from "../files/listing.js" */
/** @typedef {Parameters<typeof listObjects>[0]} Listing */
/** @typedef {"deleted" | "added" | "changed" | "rewritten" | "unchanged" | "folder"} Change */
/** @typedef {Entry & {change: Change, current?: Entry}} Difference The past entry, unless it was added later. */

/**
 * @param {Listing} listing
 * @param {number} at
 * @returns {AsyncGenerator<Difference>}
 */
export async function* compare(listing, at) {
  const pastEntries = entries({ ...listing, bucket: timeAlias(listing.bucket, at) });
  const currentEntries = entries(listing);
  let [{ value: past }, { value: current }] = await Promise.all([pastEntries.next(), currentEntries.next()]);
  while (past || current) {
    const order = past && current ? compareKeys(past.key, current.key) : past ? -1 : 1;
    if (past && order < 0) yield { ...past, change: "deleted" };
    else if (current && order > 0) yield { ...current, change: "added" };
    else if (past && current) yield { ...past, change: changeBetween(past, current), current };
    if (order <= 0) past = (await pastEntries.next()).value;
    if (order >= 0) current = (await currentEntries.next()).value;
  }
}

/**
 * @param {Entry} past
 * @param {Entry} current
 * @returns {Change}
 */
function changeBetween(past, current) {
  if (past.isFolder) return "folder";
  if (past.etag !== current.etag) return "changed";
  return past.modified === current.modified ? "unchanged" : "rewritten";
}

/**
 * @param {Listing} listing
 * @returns {AsyncGenerator<Entry, undefined>}
 */
async function* entries(listing) {
  /** @type {string | undefined} */
  let cursor;
  do {
    const { rows, next } = await listObjects({ ...listing, cursor });
    yield* rows.sort((a, b) => compareKeys(a.key, b.key));
    cursor = next;
  } while (cursor);
}

/**
 * S3 sorts keys by their UTF-8 bytes, and JavaScript's order is different.
 * @param {string} first
 * @param {string} second
 */
function compareKeys(first, second) {
  const [a, b] = [toBytes(first), toBytes(second)];
  const i = a.findIndex((byte, i) => byte !== b[i]);
  return i === -1 || i === b.length ? a.length - b.length : a[i] - b[i];
}
