// Starts downloads. The console cannot see their responses, so it checks access first in order to explain a denial.

import { presign, s3 } from "../../lib/aws.js";
import { h } from "../../lib/dom.js";
import { hasCode } from "../../lib/errors.js";
import { encode } from "../../lib/http.js";
import { requireSession } from "../../lib/session.js";
import { formDialog } from "../../ui/dialog.js";
import { isFolderMarker, listObjects } from "./listing.js";
import { folderOf } from "./names.js";

/** @typedef {{bucket: string, key: string, versionId?: string}} Source */

/** The server accepts a form of 64 KiB, which also holds the credentials. */
const SELECTION_BYTES_MAX = 48 * 1024;

/**
 * The value of `response-content-disposition` that saves an object under its file name.
 * @param {string} key
 */
export function attachment(key) {
  return `attachment; filename*=UTF-8''${encode(key.slice(folderOf(key).length) || "download")}`;
}

/** @param {Source} source */
export async function downloadObject({ bucket, key, versionId }) {
  await checkReadable({ bucket, key, versionId });
  const query = { versionId, "response-content-disposition": attachment(key) };
  start(() => h("a", { href: presign({ bucket, key, query }), target: "_blank", rel: "noopener" }).click());
}

/**
 * @param {{bucket: string, prefix: string}} folder
 * @param {import("./listing.js").Entry[]} [selection] Entries of the folder. By default, the zip file has all of them.
 */
export async function downloadZip({ bucket, prefix }, selection = []) {
  // Forms rewrite line breaks, so the server would receive the name of another folder.
  if (/[\r\n]/.test(prefix)) throw new Error("This folder's path contains a line break. Download its parent folder.");

  const selectionFields = selection.map(({ key, isFolder }) => [
    isFolder ? "folder" : "file",
    key.slice(prefix.length).replace(/[%\p{Cc}]/gu, encode),
  ]);
  if (String(new URLSearchParams(selectionFields)).length > SELECTION_BYTES_MAX) {
    throw new Error("The names are too long for one download. Select fewer files.");
  }

  const file = selection.find(({ isFolder }) => !isFolder);
  if (file) await checkReadable({ bucket, key: file.key });
  else await checkFolder(bucket, selection.at(0)?.key ?? prefix, selection.length <= 1);

  start(() => {
    const { accessKeyId, secretAccessKey, sessionToken } = requireSession("tenant");
    const credentials = { access_key_id: accessKeyId, secret_access_key: secretAccessKey, session_token: sessionToken };
    const fields = [...Object.entries({ ...credentials, bucket, prefix }), ...selectionFields];
    const inputs = fields.map(([name, value]) => h("input", { type: "hidden", name, value }));
    const form = h("form", { method: "post", action: "/api/zip", target: "_blank" }, inputs);
    document.body.appendChild(form).submit();
    form.remove();
  });
}

/**
 * @param {string} bucket
 * @param {string} prefix
 * @param {boolean} needsFiles
 */
async function checkFolder(bucket, prefix, needsFiles) {
  const { rows, next } = await listObjects({ bucket, prefix, limit: 20 });
  const file = rows.find((entry) => !isFolderMarker(entry));
  if (file) await checkReadable({ bucket, key: file.key });
  else if (needsFiles && !next) throw new Error("This folder contains no files to download.");
}

/**
 * Reads one byte. A HEAD request would not return an error message.
 * @param {Source} source
 */
async function checkReadable({ bucket, key, versionId }) {
  try {
    await s3({ bucket, key, query: { versionId }, headers: { range: "bytes=0-0" } });
  } catch (error) {
    const isEmpty = hasCode(error, "InvalidRange");
    if (!isEmpty) throw error;
  }
}

/**
 * Downloads open in a new tab, so that an error page cannot replace the console. Browsers allow a new tab only for a
 * few seconds after a click, so a slow check requires another click.
 * @param {() => void} open
 */
function start(open) {
  if (navigator.userActivation.isActive) open();
  else formDialog({ title: "Your download is ready", submit: "Download", onSubmit: open });
}
