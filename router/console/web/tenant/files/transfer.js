// Copies and moves objects on the server. No object is replaced, and an original is deleted only after it was copied.

import { s3 } from "../../lib/aws.js";
import { ApiError, hasCode, isAbort } from "../../lib/errors.js";
import { count, number, percent } from "../../lib/format.js";
import { copyObject } from "../objects/copy.js";
import { headObject } from "../objects/read.js";
import { withContents } from "./deletion.js";
import { displayName } from "./names.js";

/** @import { Control, Outcome } from "./progress.js" */
/**
 * @typedef {object} Transfer
 * @property {import("./listing.js").Entry[]} entries
 * @property {{bucket: string, prefix: string}} from The prefix with which the keys of all entries start.
 * @property {{bucket: string, prefix: string}} to The prefix that replaces it.
 * @property {boolean} deletesOriginals
 */

const OBJECTS_MAX = 100_000;
const CONCURRENT_OBJECTS = 4;
/** These errors would recur for every remaining object. */
const FATAL_CODES = ["NoSuchBucket", "SessionExpired", "NetworkError"];

/**
 * Throws if the destination is the source itself, or inside it.
 * @param {Transfer} transfer
 */
export function checkDestination({ entries, from, to }) {
  if (from.bucket !== to.bucket) return;
  if (from.prefix === to.prefix) throw new Error("The destination is the same as the source. Choose another one.");

  const enclosing = entries.find(({ key, isFolder }) => isFolder && to.prefix.startsWith(key));
  if (enclosing) throw new Error(`The destination is inside ${displayName(enclosing.key)}. Choose one outside it.`);
}

/**
 * Yields the outcome for a few objects at a time. The signal never interrupts a write.
 * @param {Transfer} transfer
 * @param {Control} control
 * @returns {AsyncGenerator<Outcome>}
 */
export async function* transferAll(transfer, control) {
  const keys = await listKeys(transfer, control.signal);

  for (let start = 0; start < keys.length; start += CONCURRENT_OBJECTS) {
    control.signal.throwIfAborted();
    control.report(`${count(keys.length - start, "object")} remaining. Keep this dialog open.`);

    const batch = keys.slice(start, start + CONCURRENT_OBJECTS);
    const results = await Promise.allSettled(batch.map((key) => transferOne(transfer, key, control)));
    const errors = results.flatMap((result, i) =>
      result.status === "rejected" ? [{ key: batch[i], error: result.reason }] : [],
    );
    const failures = errors
      .filter(({ error }) => !isAbort(error))
      .map(({ key, error }) => ({ key, message: reasonOf(error) }));
    yield { succeeded: batch.length - errors.length, failures };

    const fatal = errors.find(({ error }) => isAbort(error) || hasCode(error, ...FATAL_CODES));
    if (fatal) throw fatal.error;
  }
}

/**
 * All keys are listed before the first copy, because a copy can appear in a folder that has yet to be listed. For
 * example, moving `a/a/` to the top level turns `a/a/a/x` into `a/a/x`.
 * @param {Transfer} transfer
 * @param {AbortSignal} signal
 */
async function listKeys({ entries, from }, signal) {
  const keys = [];
  for await (const batch of withContents(from.bucket, entries)) {
    signal.throwIfAborted();
    keys.push(...batch.map(({ key }) => key));
    if (keys.length > OBJECTS_MAX) {
      throw new Error(`The console handles at most ${number(OBJECTS_MAX)} objects. Select fewer, or use an S3 client.`);
    }
  }

  return keys;
}

/**
 * @param {Transfer} transfer
 * @param {string} key
 * @param {Control} control
 */
async function transferOne({ from, to, deletesOriginals }, key, { signal, report }) {
  const source = { bucket: from.bucket, key };
  const target = { bucket: to.bucket, key: to.prefix + key.slice(from.prefix.length) };
  /** @param {number} fraction */
  const onProgress = (fraction) => report(`Copied ${percent(fraction)} of ${displayName(key)}. Keep this dialog open.`);

  const head = await headObject(source, signal);
  try {
    await copyObject({ source, target }, head, { signal, onProgress });
  } catch (error) {
    if (!hasCode(error, "PreconditionFailed")) throw error;

    // The conditions on the source and on the target fail with the same code.
    const hasChanged = (await headObject(source)).etag !== head.etag;
    if (hasChanged) throw new Error("The file changed while it was being copied. Try again.", { cause: error });

    const isFolderMarker = head.size === 0 && key.endsWith("/") && target.key.endsWith("/");
    if (!isFolderMarker) {
      throw new Error(`${displayName(target.key)} already exists. It was not replaced.`, { cause: error });
    }
  }
  if (!deletesOriginals) return;

  // The time detects an upload of the same content with other metadata.
  const headers = { "if-match": head.etag, "x-amz-if-match-last-modified-time": head.modified };
  await s3({ ...source, method: "DELETE", headers }).catch((error) => {
    if (hasCode(error, ...FATAL_CODES)) throw error;
    if (hasCode(error, "PreconditionFailed"))
      throw new Error("The original changed after it was copied, and was kept.");
    throw new Error(`The file was copied, but the original could not be deleted: ${reasonOf(error)}`);
  });
}

/** @param {Error} error */
function reasonOf(error) {
  return (error instanceof ApiError && error.explanation) || error.message;
}
