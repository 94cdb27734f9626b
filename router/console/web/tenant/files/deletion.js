// Finds the objects to delete, and deletes them in batches.

import { s3, s3Xml } from "../../lib/aws.js";
import { ApiError } from "../../lib/errors.js";
import { toXml } from "../../lib/xml.js";
import { decodeKey, walk } from "./listing.js";

/** @typedef {{key: string, versionId?: string}} Target */
/** @import { Outcome } from "./progress.js" */

const UNSAFE_IN_XML = /[\p{Cc}\ufffe\uffff]/u;

/**
 * Yields the given files, and then the contents of the given folders.
 * @param {string} bucket
 * @param {import("./listing.js").Entry[]} entries
 */
export async function* withContents(bucket, entries) {
  yield entries.filter(({ isFolder }) => !isFolder);
  for (const { key, isFolder } of entries) if (isFolder) yield* walk({ bucket, prefix: key });
}

/**
 * Yields all versions and delete markers of a bucket.
 * @param {string} bucket
 */
export async function* allVersions(bucket) {
  for (let position = {}; ;) {
    const page = await s3Xml({ bucket, query: { versions: "", "encoding-type": "url", ...position } });
    const items = [...page.all("Version"), ...page.all("DeleteMarker")];
    yield items.map((item) => ({ key: decodeKey(item.text("Key")), versionId: item.text("VersionId") }));
    if (page.text("IsTruncated") !== "true") return;
    position = {
      "key-marker": decodeKey(page.text("NextKeyMarker")),
      "version-id-marker": page.text("NextVersionIdMarker") || undefined,
    };
  }
}

/**
 * Yields the outcome of each request. The signal never interrupts a request, because its outcome would be unknown.
 * @param {string} bucket
 * @param {AsyncIterable<Target[]>} batches
 * @param {AbortSignal} signal
 */
export async function* deleteAll(bucket, batches, signal) {
  for await (const batch of batches) {
    signal.throwIfAborted();
    const ordinary = batch.filter(({ key }) => !UNSAFE_IN_XML.test(key));
    if (ordinary.length > 0) yield deleteBatch(bucket, ordinary);
    for (const target of batch.filter(({ key }) => UNSAFE_IN_XML.test(key))) {
      signal.throwIfAborted();
      yield deleteOne(bucket, target);
    }
  }
}

/**
 * @param {string} bucket
 * @param {Target[]} targets
 * @returns {Promise<Outcome>}
 */
async function deleteBatch(bucket, targets) {
  const body = toXml("Delete", { Object: targets.map(({ key, versionId }) => ({ Key: key, VersionId: versionId })) });
  const result = await s3Xml({ method: "POST", bucket, query: { delete: "" }, body });
  const failures = result.all("Error").map((error) => ({ key: error.text("Key"), message: error.text("Message") }));
  return { succeeded: result.all("Deleted").length, failures };
}

/**
 * @param {string} bucket
 * @param {Target} target
 * @returns {Promise<Outcome>}
 */
async function deleteOne(bucket, { key, versionId }) {
  try {
    await s3({ method: "DELETE", bucket, key, query: { versionId } });
    return { succeeded: 1, failures: [] };
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 403)) throw error;
    return { succeeded: 0, failures: [{ key, message: error.explanation ?? error.message }] };
  }
}
