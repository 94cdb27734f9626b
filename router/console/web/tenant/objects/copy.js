// Copies objects, which is also how an earlier state is restored. The data does not pass through the browser.

import { s3, s3Path, s3Xml } from "../../lib/aws.js";
import { ApiError, hasCode, isDenied } from "../../lib/errors.js";
import { queryString, withQuery } from "../../lib/http.js";
import { toXml } from "../../lib/xml.js";
import { locate } from "./address.js";
import { headObject, readTags, storedHeaders } from "./read.js";

/** @import { Address } from "./address.js" */
/** @import { Head } from "./read.js" */
/** @typedef {Record<string, string>} Fields */
/**
 * @typedef {object} Restore
 * @property {Address} source
 * @property {string} [replaces] The ETag that the user agreed to replace. Without it, nothing is overwritten.
 */
/** @typedef {Restore & {target: {bucket: string, key: string}}} Copy */
/** @typedef {{signal?: AbortSignal, onProgress?: (fraction: number) => void}} Control */

const COPY_BYTES_MAX = 5 * 2 ** 30;
const PART_BYTES_MIN = 5 * 2 ** 20;
const PARTS_MAX = 10_000;
/** S3 resets these properties unless the copy specifies them. */
const NOT_INHERITED = /^x-amz-(storage-class|website-redirect-location|server-side-encryption)/;

/**
 * Copies an earlier state of an object onto its key.
 * @param {Restore} restore
 * @param {Control} [control]
 */
export async function restoreObject(restore, control = {}) {
  const { bucket, key } = restore.source;
  const head = await headObject(restore.source, control.signal);
  await copyObject({ ...restore, target: { bucket, key } }, head, control).catch((error) => {
    if (!hasCode(error, "PreconditionFailed")) throw error;
    throw new ApiError(412, "PreconditionFailed", "A newer file with this name exists. It was not replaced.");
  });
}

/**
 * Fails with `PreconditionFailed` if the source no longer matches `head`, or if the target may not be replaced. The
 * signal never interrupts a write, so an aborted copy has not changed the target.
 * @param {Copy} copy
 * @param {Head} head
 * @param {Control} control
 */
export async function copyObject(copy, head, control) {
  const isLarge = head.size > COPY_BYTES_MAX;
  // A copy with the same parts keeps the ETag, by which the history page recognises identical content.
  const hasParts = head.size > 0 && head.etag.includes("-");
  if (!isLarge && !hasParts) return copyWhole(copy, head);

  await copyInParts(copy, head, control).catch((error) => {
    // A single copy needs fewer permissions.
    if (isLarge || !isDenied(error)) throw error;
    return copyWhole(copy, head);
  });
}

/**
 * @param {Copy} copy
 * @param {Head} head
 */
async function copyWhole({ source, target, replaces }, head) {
  const headers = { ...copySource(source, head), ...properties(head), ...condition(replaces) };
  await s3Xml({ ...target, method: "PUT", headers });
}

/**
 * @param {Copy} copy
 * @param {Head} head
 * @param {Control} control
 */
async function copyInParts({ source, target, replaces }, head, { signal, onProgress }) {
  const [tags, partBytes] = await Promise.all([readTags(source, signal), partSize(source, head, signal)]);
  const headers = { ...Object.fromEntries(storedHeaders(head)), ...properties(head) };
  if (Object.keys(tags).length > 0) headers["x-amz-tagging"] = queryString(tags);
  const uploadId = (await s3Xml({ ...target, method: "POST", query: { uploads: "" }, headers })).text("UploadId");
  try {
    const parts = [];
    for (let start = 0; start < head.size; start += partBytes) {
      const end = Math.min(start + partBytes, head.size);
      const query = { uploadId, partNumber: start / partBytes + 1 };
      const range = { ...copySource(source, head), "x-amz-copy-source-range": `bytes=${start}-${end - 1}` };
      const part = await s3Xml({ ...target, method: "PUT", query, headers: range });
      parts.push({ PartNumber: query.partNumber, ETag: part.text("ETag") });
      onProgress?.(end / head.size);
      signal?.throwIfAborted();
    }
    const body = toXml("CompleteMultipartUpload", { Part: parts });
    await s3Xml({ ...target, method: "POST", query: { uploadId }, headers: condition(replaces), body });
  } catch (error) {
    await s3({ ...target, method: "DELETE", query: { uploadId } }).catch((cause) => {
      if (hasCode(cause, "NoSuchUpload")) return;
      const reason = error instanceof Error ? error.message : error;
      throw new Error(`${reason} An incomplete upload may remain in the bucket.`, { cause });
    });
    throw error;
  }
}

/**
 * The size of the source's first part, within the limits of S3.
 * @param {Address} source
 * @param {Head} head
 * @param {AbortSignal} [signal]
 */
async function partSize(source, { size }, signal) {
  const { headers } = await s3({ ...locate(source, { partNumber: 1 }), method: "HEAD", signal });
  const first = Math.min(Number(headers.get("content-length")), COPY_BYTES_MAX);
  return Math.max(first, PART_BYTES_MIN, Math.ceil(size / PARTS_MAX));
}

/**
 * @param {Address} source
 * @param {Head} head
 */
function copySource(source, { etag }) {
  const { bucket, key, query } = locate(source);
  return { "x-amz-copy-source": withQuery(s3Path(bucket, key), query), "x-amz-copy-source-if-match": etag };
}

/** @param {Head} head */
function properties({ headers }) {
  return Object.fromEntries([...headers].filter(([name]) => NOT_INHERITED.test(name)));
}

/**
 * @param {string | undefined} etag
 * @returns {Fields}
 */
function condition(etag) {
  return etag ? { "if-match": etag } : { "if-none-match": "*" };
}
