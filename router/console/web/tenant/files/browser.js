// The file browser: one folder of a bucket.

import { s3 } from "../../lib/aws.js";
import { fill, h } from "../../lib/dom.js";
import { hasCode } from "../../lib/errors.js";
import { href, navigate } from "../../lib/navigation.js";
import { button, iconButton } from "../../ui/buttons.js";
import { field, input, select } from "../../ui/forms.js";
import { card, links } from "../../ui/layout.js";
import { bucketPage, folderLinks } from "../bucket-page.js";
import { dropZone, uploadButtons } from "../uploads/pickers.js";
import { fileList } from "./file-list.js";
import { folderOf } from "./names.js";
import { DEFAULT_ORDER, ORDERS } from "./sorting.js";

/** @typedef {{bucket: string, folder: string, signal: AbortSignal}} Place */

const TYPING_DELAY_MS = 250;
const RELOAD_DELAY_MS = 1000;

const deferred = () => import("./deferred.js");

/** @param {import("../../lib/navigation.js").Route} route */
export default function browser({ params: { bucket }, query, signal }) {
  const prefix = query.get("prefix") ?? "";
  const place = { bucket, folder: folderOf(prefix), signal };
  const actions = [button("New folder", () => newFolder(place), { icon: "plus" }), uploadButtons(place)];
  const { element, painted } = folderCard(
    place,
    query.get("contains") ?? prefix.slice(place.folder.length),
    query.has("contains"),
    ORDERS.find(([order]) => order === query.get("sort"))?.[0],
  );
  const unfinished = h("div", { class: "slot" });
  void painted
    .then(deferred)
    .then(({ unfinishedUploads }) => signal.aborted || fill(unfinished, unfinishedUploads(place)));
  return bucketPage({ bucket, tab: "Files", prefix, actions }, unfinished, element, dropZone(place));
}

/**
 * @param {Place} place
 * @param {string} initialText
 * @param {boolean} initiallyContains
 * @param {string} [initialOrder]
 */
function folderCard(place, initialText, initiallyContains, initialOrder) {
  const { bucket, folder, signal } = place;
  const box = input({ type: "search", "aria-label": "Search", placeholder: "Search", value: initialText });
  const mode = select(["Starts with", "Contains"], initiallyContains ? "Contains" : "", { "aria-label": "Match" });
  const order = select(ORDERS, initialOrder, { class: "file-order", "aria-label": "Sort by", onchange: applySearch });
  const results = h("div", { class: "slot file-list" });
  const selected = h("div", { class: "slot" });
  let search = new AbortController();
  let timer = 0;

  function show() {
    search.abort();
    search = new AbortController();
    const view = { ...place, text: box.value, contains: mode.value === "Contains", order: order.value };
    const list = fileList({ ...view, signal: AbortSignal.any([signal, search.signal]) });
    fill(results, list.content);
    fill(selected, list.actions);
    return list;
  }
  function applySearch() {
    if (signal.aborted) return;
    const query = mode.value === "Contains" ? { prefix: folder, contains: box.value } : { prefix: folder + box.value };
    const sort = order.value === DEFAULT_ORDER ? undefined : order.value;
    history.replaceState(null, "", href(["buckets", bucket], { ...query, sort }));
    reload = show().reload;
  }
  box.oninput = mode.onchange = () => {
    clearTimeout(timer);
    timer = setTimeout(applySearch, TYPING_DELAY_MS);
  };
  let { reload, painted } = show();
  void reloadAfterUploads(place, painted, () => reload());

  const tools = [
    iconButton("refresh", "Refresh", () => reload()),
    iconButton("download", "Download this folder as a zip", async () =>
      (await deferred()).downloadZip({ bucket, prefix: folder }),
    ),
  ];
  const path = links("crumbs", "Folder path", folderLinks(bucket, folder));
  const controls = h("div", { class: "file-search" }, mode, box, tools);
  const toolbar = h("div", { class: "file-toolbar" }, path, order, controls, selected);
  return { element: card({}, toolbar, results), painted };
}

/**
 * Runs one reload at a time, however fast the uploads finish.
 * @param {Place} place
 * @param {Promise<unknown>} painted
 * @param {() => Promise<void>} reload
 */
async function reloadAfterUploads({ bucket, folder, signal }, painted, reload) {
  const listedAt = performance.now();
  const { queue } = await painted.then(deferred);
  if (signal.aborted) return;
  let isOutdated = false;
  let timer = 0;
  async function catchUp() {
    isOutdated = false;
    await reload();
    timer = isOutdated ? setTimeout(catchUp, RELOAD_DELAY_MS) : 0;
  }
  queue.watch((upload) => {
    if (upload?.state !== "stored" || upload.bucket !== bucket || !upload.key.startsWith(folder)) return;
    isOutdated = true;
    timer ||= setTimeout(catchUp, RELOAD_DELAY_MS / 4);
  }, signal);
  if (queue.lastStoredAt >= listedAt) timer = setTimeout(catchUp);
}

/** @param {Place} place */
async function newFolder({ bucket, folder }) {
  const { formDialog } = await deferred();
  const name = input({ required: true });
  async function onSubmit() {
    const segments = name.value.trim().replace(/\/$/, "").split("/");
    if (segments.some((segment) => /^\.{0,2}$/.test(segment))) throw new Error('A name cannot be empty, "." or "..".');
    const key = `${folder}${segments.join("/")}/`;
    await s3({ method: "PUT", bucket, key, body: "", headers: { "if-none-match": "*" } }).catch((error) => {
      throw hasCode(error, "PreconditionFailed") ? new Error("A folder with this name already exists.") : error;
    });
    navigate(href(["buckets", bucket], { prefix: key }));
  }
  formDialog({ title: "New folder", submit: "Create folder", onSubmit }, field("Folder name", name));
}
