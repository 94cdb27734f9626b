// Identifies an object: the current one, one of its versions, or its state at a past time.

import { href } from "../../lib/navigation.js";
import { downloadObject } from "../files/download.js";
import { displayName, folderOf } from "../files/names.js";

/** @typedef {{bucket: string, key: string, version?: string, at?: number}} Address */

/**
 * The read-only name of a bucket as it was at a given millisecond.
 * @param {string} bucket
 * @param {number} at
 */
export function timeAlias(bucket, at) {
  return `${bucket}-${new Date(at).toISOString().replace(/[-:.]/g, "").toLowerCase()}-s3alias`;
}

/**
 * The fields of an S3 request for the object.
 * @param {Address} address
 * @param {import("../../lib/http.js").Params} [query]
 */
export function locate({ bucket, key, version, at }, query) {
  return { bucket: at === undefined ? bucket : timeAlias(bucket, at), key, query: { ...query, versionId: version } };
}

/** @param {Address} address */
export function objectHref({ bucket, key, version, at }) {
  return href(["buckets", bucket, "object"], { key, version, at });
}

/** @param {URLSearchParams} query */
export function requestedTime(query) {
  const at = query.get("at");
  if (at === null) return undefined;
  if (!/^\d{1,14}$/.test(at)) throw new Error("The time in this address is not valid.");
  return Number(at);
}

/**
 * The last segment of a key or prefix.
 * @param {string} key
 */
export function fileName(key) {
  return displayName(key, folderOf(key.slice(0, -1)));
}

/** @param {Address} address */
export function download(address) {
  return downloadObject({ ...locate(address), versionId: address.version });
}
