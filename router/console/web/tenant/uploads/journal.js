// Remembers which multipart uploads a user started in this browser, so that they can resume after a reload.
// The server cannot tell, because it reports the account as the initiator of every upload.
// The journal outlives the session, so it stores hashes instead of names. An upload ID grants no access.

import { hex, sha256 } from "../../lib/hash.js";

/** @typedef {{owner: string, bucket: string, key: string}} Destination */

const ENTRIES_MAX = 500;

/** @returns {Map<string, string>} */
const read = () => new Map(JSON.parse(localStorage.getItem("uploads") ?? "[]"));
/** @param {Map<string, string>} entries */
const write = (entries) => localStorage.setItem("uploads", JSON.stringify([...entries].slice(-ENTRIES_MAX)));
/** @param {Destination} destination */
const digest = ({ owner, bucket, key }) => hex(sha256(JSON.stringify([owner, bucket, key])));

/** @param {Destination} destination */
export function recall(destination) {
  return read().get(digest(destination));
}

/**
 * @param {Destination} destination
 * @param {string} uploadId
 */
export function remember(destination, uploadId) {
  write(read().set(digest(destination), uploadId));
}

/** @param {string} uploadId */
export function forget(uploadId) {
  write(new Map([...read()].filter(([, id]) => id !== uploadId)));
}
