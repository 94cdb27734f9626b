// The page of one object.

import { fill, h } from "../../lib/dom.js";
import { hasCode } from "../../lib/errors.js";
import { dateTime } from "../../lib/format.js";
import { href, navigate } from "../../lib/navigation.js";
import { button } from "../../ui/buttons.js";
import { card, page, stack } from "../../ui/layout.js";
import { empty, load, notice } from "../../ui/states.js";
import { folderLinks } from "../bucket-page.js";
import { folderOf } from "../files/names.js";
import { download, fileName, objectHref, requestedTime } from "./address.js";
import { deleteFile } from "./delete.js";
import { detailsCard, metadataCard } from "./details.js";
import { locksCard } from "./locks.js";
import { preview } from "./preview.js";
import { headObject } from "./read.js";
import { restoreEarlier } from "./restore.js";
import { shareDialog } from "./share.js";
import { tagsCard } from "./tags.js";
import { versionsCard } from "./versions.js";

/** @import { Address } from "./address.js" */
/** @import { Head } from "./read.js" */

/** @param {import("../../lib/navigation.js").Route} route */
export default function objectPage({ params: { bucket }, query, signal }) {
  const key = query.get("key") ?? "";
  const at = requestedTime(query);
  const address = { bucket, key, at, version: query.get("version") || undefined };
  const isCurrent = at === undefined && !address.version;
  /** @param {string} prefix */
  const folderHref = (prefix) => href(["buckets", bucket, ...(at === undefined ? [] : ["history"])], { prefix, at });
  const showCurrent = () => signal.aborted || navigate(objectHref({ bucket, key }), { replace: true });
  const showFolder = () => signal.aborted || navigate(folderHref(folderOf(key)), { replace: true });
  const versions = () => at === undefined && versionsCard(address, signal, showCurrent);
  /** @param {Head} [head] */
  const deleteButton = (head) => button("Delete", () => deleteFile(address, head, showFolder), { icon: "trash" });

  const actions = h("div", { class: "slot" });
  /** @param {Head} head */
  function readable(head) {
    const restore = button("Restore", () => restoreEarlier(address, showCurrent), { icon: "restore" });
    fill(
      actions,
      isCurrent ? deleteButton(head) : restore,
      button("Share", () => shareDialog(address), { icon: "share" }),
      button("Download", () => download(address), { icon: "download", kind: "primary" }),
    );
    const viewer = load(() => preview(address, head, signal));
    const locks = at === undefined && head.version && locksCard({ ...address, version: head.version }, signal);
    return h(
      "div",
      { class: "object-layout" },
      stack(card({ title: "Preview" }, viewer), head.version && versions()),
      stack(detailsCard(address, head), tagsCard(address, signal), metadataCard(head), locks),
    );
  }
  /** @param {Error} error */
  function unreadable(error) {
    if (hasCode(error, "NotFound")) return [notFound(address), versions()];
    if (!hasCode(error, "CustomerKeyRequired")) throw error;
    fill(actions, isCurrent && deleteButton());
    return [card({}, empty({ icon: "lock", title: "No preview", text: error.message })), versions()];
  }
  const content = load(() => headObject(address, signal).then(readable, unreadable));
  const parents = [{ label: "Buckets", href: href(["buckets"]) }, ...folderLinks(bucket, key, folderHref)];
  return page({ title: fileName(key), parents, actions }, !isCurrent && pastNotice(address), content);
}

/** @param {Address} address */
function pastNotice({ bucket, key, at }) {
  const subject = at === undefined ? "a specific version of this file" : `this file as it was on ${dateTime(at)}`;
  const link = h("a", { href: objectHref({ bucket, key }) }, "Open the current file");
  return notice("info", `You are viewing ${subject}. `, link);
}

/** @param {Address} address */
function notFound({ bucket, key }) {
  const deleted = href(["buckets", bucket, "deleted"], { prefix: folderOf(key) });
  const action = h("a", { class: "button", href: deleted }, "Look in Deleted files");
  return card({}, empty({ title: "File not found", text: "The file may have been deleted.", action }));
}
