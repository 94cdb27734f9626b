// Lists the objects of a bucket, or of one of its time aliases.

import { s3Xml } from "../../lib/aws.js";

/** @typedef {{key: string, isFolder: boolean, size: number, modified: string, etag: string}} Entry */
/** @typedef {{bucket: string, prefix: string, signal?: AbortSignal}} Place */
/** @typedef {{rows: Entry[], next?: string}} Page */

export const ROWS_PER_PAGE = 50;

/**
 * Decodes a key from a response with `encoding-type=url`.
 * @param {string} text
 */
export function decodeKey(text) {
  return decodeURIComponent(text.replaceAll("+", " "));
}

/**
 * A folder marker is an empty object that only makes its folder appear in listings.
 * @param {Entry} entry
 */
export function isFolderMarker({ key, isFolder, size }) {
  return !isFolder && size === 0 && key.endsWith("/");
}

/**
 * Sends one request. The page may be empty even if another one follows.
 * @param {Place & {cursor?: string, after?: string, delimiter?: string, limit?: number}} request
 * @returns {Promise<Page>}
 */
export async function listObjects({ bucket, prefix, signal, cursor, after, delimiter, limit = 1000 }) {
  const position = cursor ? { "continuation-token": cursor } : { "start-after": after };
  const query = { "list-type": 2, "encoding-type": "url", "max-keys": limit, prefix, delimiter, ...position };
  const result = await s3Xml({ bucket, query, signal });
  const rows = [...result.all("CommonPrefixes"), ...result.all("Contents")].map((item) => ({
    key: decodeKey(item.text("Key") || item.text("Prefix")),
    isFolder: item.name === "CommonPrefixes",
    size: Number(item.text("Size")),
    modified: item.text("LastModified"),
    etag: item.text("ETag"),
  }));
  return { rows, next: result.text("NextContinuationToken") || undefined };
}

/**
 * Yields all objects below a prefix, up to 1,000 at a time.
 * @param {Place} place
 */
export async function* walk(place) {
  /** @type {string | undefined} */
  let cursor;
  do {
    const { rows, next } = await listObjects({ ...place, cursor });
    yield rows;
    cursor = next;
  } while (cursor);
}
