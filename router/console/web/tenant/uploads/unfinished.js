// Shows the multipart uploads below a folder that are unfinished and not in this tab's queue.

import { s3Xml } from "../../lib/aws.js";
import { fill, h } from "../../lib/dom.js";
import { hasCode, isAbort } from "../../lib/errors.js";
import { requireSession } from "../../lib/session.js";
import { button } from "../../ui/buttons.js";
import { dialog, formDialog } from "../../ui/dialog.js";
import { timeAgo } from "../../ui/layout.js";
import { empty, notice } from "../../ui/states.js";
import { pagedTable } from "../../ui/table.js";
import { decodeKey } from "../files/listing.js";
import { displayName, folderOf, nameCell } from "../files/names.js";
import { recall } from "./journal.js";
import { chooseFiles } from "./pickers.js";
import { queue } from "./queue.js";
import { discardUpload } from "./upload.js";

/** @import { Place } from "../files/browser.js" */
/** @typedef {{bucket: string, key: string, uploadId: string, started: string, isOwn: boolean}} Unfinished */

const UPLOADS_PER_PAGE = 20;

/**
 * Returns a notice that appears only if there is something to review.
 * @param {Place} place
 */
export function unfinishedUploads(place) {
  const element = h("div", { class: "slot unfinished" });
  /** @param {string} text */
  const offer = (text) =>
    notice(
      "info",
      text,
      button("Review", () => review(place, check)),
    );
  /** @type {string[]} */
  let keys = [];
  async function check() {
    try {
      const { rows, next } = await listUploads(place);
      keys = rows.map(({ key }) => key);
      fill(element, (rows.length > 0 || next) && offer("This folder has unfinished uploads."));
    } catch (error) {
      const isExpected = isAbort(error) || hasCode(error, "AccessDenied", "NoSuchBucket");
      fill(element, !isExpected && offer("The check for unfinished uploads failed."));
    }
  }
  queue.watch((upload) => upload?.state === "running" && keys.includes(upload.key) && check(), place.signal);
  void check();
  return element;
}

/**
 * @param {Place} place
 * @param {string} [cursor]
 */
async function listUploads({ bucket, folder, signal }, cursor = "{}") {
  const query = { uploads: "", prefix: folder, "encoding-type": "url", "max-uploads": UPLOADS_PER_PAGE };
  const page = await s3Xml({ bucket, query: { ...query, ...JSON.parse(cursor) }, signal });
  const owner = requireSession("tenant").arn;
  const found = page.all("Upload").map((item) => {
    const [key, uploadId] = [decodeKey(item.text("Key")), item.text("UploadId")];
    return {
      bucket,
      key,
      uploadId,
      started: item.text("Initiated"),
      isOwn: recall({ owner, bucket, key }) === uploadId,
    };
  });
  const queued = new Set(queue.unfinished.filter((upload) => upload.bucket === bucket).map(({ key }) => key));
  const position = {
    "key-marker": decodeKey(page.text("NextKeyMarker")),
    "upload-id-marker": page.text("NextUploadIdMarker"),
  };
  const next = page.text("IsTruncated") === "true" ? JSON.stringify(position) : undefined;
  return { rows: found.filter(({ key, isOwn }) => !(isOwn && queued.has(key))), next };
}

/**
 * @param {Place} place
 * @param {() => unknown} onClose
 */
function review(place, onClose) {
  const problem = h("div", { class: "slot" });
  /** @param {Unfinished} upload */
  async function resume({ bucket, key }) {
    const [file] = await chooseFiles();
    const name = key.slice(folderOf(key).length);
    fill(problem, file && file.name !== name && notice("bad", `Choose the file named ${name} to resume this upload.`));
    if (file?.name !== name) return;
    element.close();
    queue.add(bucket, [{ key, file }]);
  }
  /** @type {(upload: Unfinished) => import("../../lib/dom.js").Child} */
  const actions = (upload) => [
    upload.isOwn && button("Resume", () => resume(upload)),
    button("Discard", () => confirmDiscard(upload, list.reload), { kind: "danger" }),
  ];
  const list = pagedTable((cursor) => listUploads(place, cursor), {
    label: "Unfinished uploads",
    columns: [
      { title: "Name", kind: "text", cell: ({ key }) => nameCell(key, place.folder) },
      { title: "Started", optional: true, cell: ({ started }) => timeAgo(started) },
      { title: "Started by", optional: true, cell: ({ isOwn }) => (isOwn ? "You" : "Another user or client") },
      { title: "Actions", kind: "actions", cell: actions },
    ],
    empty: empty({ icon: "check", title: "No unfinished uploads" }),
  });
  const text = "Uploaded parts count towards the quota. To resume one of your uploads, choose the same file again.";
  const element = dialog({ title: "Unfinished uploads", wide: true }, h("p", { class: "muted" }, text), problem, list);
  element.addEventListener("close", onClose);
}

/**
 * @param {Unfinished} upload
 * @param {() => unknown} onChange
 */
function confirmDiscard(upload, onChange) {
  const onSubmit = () => discardUpload(upload).then(onChange);
  formDialog(
    { title: "Discard the upload", submit: "Discard upload", danger: true, onSubmit },
    h("p", {}, `This deletes the uploaded parts of ${displayName(upload.key)}. An existing file is not affected.`),
    !upload.isOwn &&
      notice("warn", "Another user or client started this upload. If it is still running, it will fail."),
  );
}
