// Shows keys as the names of files and folders.

import { h } from "../../lib/dom.js";
import { icon } from "../../ui/icons.js";

/** @type {[import("../../ui/icons.js").IconName, RegExp][]} */
const ICONS = [
  ["folder", /\/$/],
  ["image", /\.(avif|bmp|gif|heic|ico|jpe?g|png|svg|tiff?|webp)$/i],
  ["video", /\.(avi|m4v|mkv|mov|mp4|ogv|webm)$/i],
  ["archive", /\.(7z|bz2|gz|iso|rar|tar|tgz|xz|zip|zst)$/i],
  ["text", /\.(css|csv|docx?|html?|js|jsonl?|log|md|pdf|py|rs|sh|sql|toml|tsv|txt|xml|ya?ml)$/i],
];

/**
 * The key up to and including its last slash.
 * @param {string} key
 */
export function folderOf(key) {
  return key.slice(0, key.lastIndexOf("/") + 1);
}

/**
 * The key relative to a folder. Characters that are invisible or that reorder text are shown as escapes, and spaces at
 * either end of a name as open boxes.
 * @param {string} key
 */
export function displayName(key, folder = "") {
  const name = key.slice(folder.length).replace(/\/$/, "") || "(no name)";
  return name
    .replace(/[\p{Cc}\p{Bidi_Control}]/gu, (c) => `\\u${c.charCodeAt(0).toString(16).padStart(4, "0")}`)
    .replace(/(?<=^|\/)\s+|\s+(?=\/|$)/g, (spaces) => "␣".repeat(spaces.length));
}

/**
 * The last segment of a key, without the characters that a user cannot type.
 * @param {string} key
 */
export function nameToType(key) {
  const visible = displayName(key, folderOf(key.slice(0, -1))).replace(/[\s␣\p{C}]+/gu, " ");
  return visible.normalize().trim() || "confirm";
}

/** @param {string} key */
export function fileIcon(key) {
  return icon(ICONS.find(([, pattern]) => pattern.test(key))?.[0] ?? "file");
}

/**
 * An icon and a name, for a table column of the kind `text`.
 * @param {string} key
 * @param {string} folder
 * @param {string} [href]
 */
export function nameCell(key, folder, href) {
  return h(href ? "a" : "span", { class: "named file-name", href }, fileIcon(key), displayName(key, folder));
}
