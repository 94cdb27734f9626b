// Reads the undo log: the period that it covers, and the objects that were deleted in that period.

import { s3Xml } from "../../lib/aws.js";
import { empty } from "../../ui/states.js";
import { decodeKey } from "../files/listing.js";

/** @import { Place } from "../files/listing.js" */
/** @typedef {{days: number, earliest: number, latest: number}} Period */

/** @param {Place & {limit: number, delimiter?: string, cursor?: string}} request */
async function readUndoLog({ bucket, prefix, signal, limit, delimiter, cursor }) {
  const paging = { "max-keys": limit, "continuation-token": cursor, "encoding-type": "url" };
  const result = await s3Xml({ bucket, signal, query: { "undo-log": "", prefix, delimiter, ...paging } });
  // An older node ignores the parameter and lists the current objects.
  if (result.name !== "ListDeletedObjectsResult") {
    throw new Error("The undo log cannot be listed until the operator has upgraded all storage nodes.");
  }
  return result;
}

/**
 * @param {Place} place
 * @returns {Promise<Period | undefined>} `undefined` if the account or the bucket keeps no history.
 */
export async function readPeriod(place) {
  const found = (await readUndoLog({ ...place, delimiter: "/", limit: 0 })).find("Window");
  if (!found) return undefined;
  const [earliest, latest] = ["Earliest", "Latest"].map((name) => Date.parse(found.text(name)));
  return { days: Number(found.text("Days")), earliest, latest };
}

/**
 * The page may be empty even if another one follows.
 * @param {Parameters<typeof readUndoLog>[0]} request
 */
export async function listDeleted(request) {
  const result = await readUndoLog(request);
  const rows = [...result.all("CommonPrefixes"), ...result.all("Contents")].map((item) => ({
    bucket: request.bucket,
    key: decodeKey(item.text("Key") || item.text("Prefix")),
    at: Date.parse(item.text("ReadableAt")),
    isFolder: item.name === "CommonPrefixes",
    size: Number(item.text("Size")),
    deleted: item.text("DeletedAt"),
  }));
  return { rows, next: result.text("NextContinuationToken") || undefined };
}

export function noUndoLog() {
  const text =
    "Ask your operator to enable it, so that you can recover overwritten and deleted files. " +
    "Until then, only buckets with versioning keep earlier data.";
  return empty({ icon: "clock", title: "This bucket has no undo log", text });
}
