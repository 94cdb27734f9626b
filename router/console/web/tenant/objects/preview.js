// Previews. A file's name and content type are untrusted, so every viewer must be safe for any content: text becomes
// a text node, and everything else is loaded from the S3 origin with a content type from the table below.

import { presign, s3 } from "../../lib/aws.js";
import { h } from "../../lib/dom.js";
import { bytes } from "../../lib/format.js";
import { empty } from "../../ui/states.js";
import { fileName, locate } from "./address.js";

/** @import { Address } from "./address.js" */
/** @import { Head } from "./read.js" */

const TEXT_BYTES_MAX = 128 * 1024;
const PICTURE_BYTES_MAX = 50 * 2 ** 20;
/** A player keeps requesting ranges while it plays. The URL also expires with the session. */
const URL_SECONDS = 4 * 3600;
const EXTENSIONS = {
  "application/pdf": ["pdf"],
  "audio/flac": ["flac"],
  "audio/mp4": ["m4a"],
  "audio/mpeg": ["mp3"],
  "audio/ogg": ["ogg", "oga", "opus"],
  "audio/wav": ["wav"],
  "image/avif": ["avif"],
  "image/bmp": ["bmp"],
  "image/gif": ["gif"],
  "image/jpeg": ["jpg", "jpeg"],
  "image/png": ["png"],
  "image/svg+xml": ["svg"],
  "image/webp": ["webp"],
  "image/x-icon": ["ico"],
  "video/mp4": ["mp4", "m4v", "mov"],
  "video/webm": ["webm", "mkv"],
};

/**
 * @param {Address} address
 * @param {Head} head
 * @param {AbortSignal} signal
 */
export async function preview(address, head, signal) {
  if (head.size === 0) return empty({ icon: "file", title: "This file is empty" });
  const label = `Preview of ${fileName(address.key)}`;
  const type = mediaType(address.key, head.type);
  if (!type) return textPreview(await readStart(address, TEXT_BYTES_MAX, signal), head.size, label);
  const isPdf = type === "application/pdf";
  // As an attachment, an SVG picture does not become a document even if the user opens it in a new tab.
  const overrides = { "response-content-type": type, "response-content-disposition": isPdf ? "inline" : "attachment" };
  const src = presign({ ...locate(address, overrides), seconds: URL_SECONDS });
  if (isPdf) {
    if (!navigator.pdfViewerEnabled) return unavailable("This browser has no PDF viewer.");
    // A frame does not report errors. This check only provides a message, and safety does not depend on it.
    const start = new TextDecoder().decode(await readStart(address, 1024, signal));
    if (!start.includes("%PDF-")) return unavailable("The file is not a PDF document.");
    // Chromium shows no PDF in a frame with the sandbox attribute.
    return h("iframe", { class: "preview", title: label, src: `${src}#navpanes=0&view=FitH` });
  }
  const isPicture = type.startsWith("image/");
  if (isPicture && head.size > PICTURE_BYTES_MAX) {
    return unavailable(`The picture is larger than ${bytes(PICTURE_BYTES_MAX)}.`);
  }
  const player = { src, controls: true, preload: "metadata", "aria-label": label };
  const media = isPicture ? h("img", { src, alt: label }) : h(type.startsWith("video/") ? "video" : "audio", player);
  const stage = h("div", { class: "preview stage" }, media);
  const failure = `The browser cannot decode this file, or cannot reach ${new URL(src).origin}.`;
  media.addEventListener("error", () => stage.replaceWith(unavailable(failure)));
  return stage;
}

/**
 * @param {string} key
 * @param {string} contentType
 */
function mediaType(key, contentType) {
  const declared = contentType.split(";")[0].trim().toLowerCase();
  if (Object.hasOwn(EXTENSIONS, declared)) return declared;
  const extension = /\.(\w+)$/.exec(key.toLowerCase())?.[1] ?? "";
  return Object.entries(EXTENSIONS).find(([, extensions]) => extensions.includes(extension))?.[0];
}

/**
 * @param {Address} address
 * @param {number} length
 * @param {AbortSignal} signal
 */
async function readStart(address, length, signal) {
  const response = await s3({ ...locate(address), headers: { range: `bytes=0-${length - 1}` }, signal });
  return new Uint8Array(await response.arrayBuffer());
}

/**
 * @param {Uint8Array} data
 * @param {number} size
 * @param {string} label
 */
function textPreview(data, size, label) {
  if (data.some((byte) => byte < 7)) return unavailable("The console cannot display this type of file.");
  const isCut = size > TEXT_BYTES_MAX;
  // In streaming mode, the decoder drops a character that the range has cut in half.
  const text = new TextDecoder().decode(data, { stream: isCut });
  return [
    h("pre", { class: "preview", tabindex: 0, role: "group", "aria-label": label }, text),
    isCut && h("small", {}, `Showing the first ${bytes(data.length)} of ${bytes(size)}.`),
  ];
}

/** @param {string} reason */
function unavailable(reason) {
  return empty({ icon: "file", title: "No preview", text: `${reason} Download the file to open it.` });
}
