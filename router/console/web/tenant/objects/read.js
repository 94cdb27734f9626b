// Reads the properties, tags and versions of objects.

import { s3, s3Xml } from "../../lib/aws.js";
import { ApiError, hasCode, needsCustomerKey } from "../../lib/errors.js";
import { decodeKey } from "../files/listing.js";
import { locate } from "./address.js";

/** @import { Address } from "./address.js" */
/** @typedef {Awaited<ReturnType<typeof headObject>>} Head */
/** @typedef {Awaited<ReturnType<typeof listVersions>>["rows"][number]} Version */

const CONTENT_HEADERS = /^(content-(type|encoding|language|disposition)|cache-control|expires)$/;

/**
 * @param {Address} address
 * @param {AbortSignal} [signal]
 */
export async function headObject(address, signal) {
  const request = { ...locate(address), signal };
  const { headers } = await s3({ ...request, method: "HEAD" }).catch(async (error) => {
    // A response to HEAD has no error message, so a GET has to fetch it.
    if (hasCode(error, "Http400", "Http405")) await s3({ ...request, headers: { range: "bytes=0-0" } }).catch(explain);
    throw error;
  });
  return {
    headers,
    size: Number(headers.get("content-length")),
    etag: headers.get("etag") ?? "",
    modified: headers.get("last-modified") ?? "",
    type: headers.get("x-console-content-type") ?? "",
    version: headers.get("x-amz-version-id") ?? undefined,
  };
}

/** @param {unknown} error */
function explain(error) {
  if (!needsCustomerKey(error)) throw error;
  const message =
    "This file is encrypted with a customer-provided key (SSE-C), so the console cannot read or copy it. " +
    "Use an S3 client that has the key.";
  throw new ApiError(400, "CustomerKeyRequired", message);
}

/**
 * The content headers and user metadata, under the names with which they were uploaded.
 * @param {Head} head
 * @returns {[name: string, value: string][]}
 */
export function storedHeaders({ headers }) {
  return [...headers].flatMap(([sent, value]) => {
    const name = sent.replace(/^x-console-/, "");
    // Without the prefix, the other content headers describe the console's own response.
    const isStored = name === sent ? /^(x-amz-meta-|content-language$)/.test(name) : CONTENT_HEADERS.test(name);
    return isStored ? [[name, value]] : [];
  });
}

/**
 * @param {Address} address
 * @param {AbortSignal} [signal]
 * @returns {Promise<Record<string, string>>}
 */
export async function readTags(address, signal) {
  const tagging = await s3Xml({ ...locate(address, { tagging: "" }), signal });
  return Object.fromEntries(tagging.all("TagSet/Tag").map((tag) => [tag.text("Key"), tag.text("Value")]));
}

/**
 * Lists a page of versions and delete markers, sorted by key and then from newest to oldest.
 * @param {{bucket: string, prefix: string, limit: number, cursor?: string, signal?: AbortSignal}} request
 */
export async function listVersions({ bucket, prefix, limit, cursor = "{}", signal }) {
  const query = { versions: "", prefix, "max-keys": limit, "encoding-type": "url", ...JSON.parse(cursor) };
  const result = await s3Xml({ bucket, query, signal });
  const entries = result.children.filter(({ name }) => name === "Version" || name === "DeleteMarker");
  const rows = entries.map((entry) => ({
    bucket,
    key: decodeKey(entry.text("Key")),
    version: entry.text("VersionId"),
    modified: entry.text("LastModified"),
    size: Number(entry.text("Size")),
    etag: entry.text("ETag"),
    isCurrent: entry.text("IsLatest") === "true",
    isMarker: entry.name === "DeleteMarker",
  }));
  const markers = {
    "key-marker": decodeKey(result.text("NextKeyMarker")),
    "version-id-marker": result.text("NextVersionIdMarker"),
  };
  return { rows, next: result.text("IsTruncated") === "true" ? JSON.stringify(markers) : undefined };
}

/**
 * Lists the versions of exactly one key. They come before those of longer keys that start with it.
 * @param {Address} address
 * @param {{limit: number, cursor?: string, signal?: AbortSignal}} options
 */
export async function versionsOf({ bucket, key }, options) {
  const { rows, next } = await listVersions({ bucket, prefix: key, ...options });
  const own = rows.filter((row) => row.key === key);
  return { rows: own, next: own.length === rows.length ? next : undefined };
}
