// The list of buckets.

import { s3, s3Xml } from "../../lib/aws.js";
import { fill, h } from "../../lib/dom.js";
import { ApiError, isDenied } from "../../lib/errors.js";
import { bytes, count, number } from "../../lib/format.js";
import { Limiter } from "../../lib/limiter.js";
import { href } from "../../lib/navigation.js";
import { button, iconButton } from "../../ui/buttons.js";
import { input } from "../../ui/forms.js";
import { icon } from "../../ui/icons.js";
import { card, page, timeAgo } from "../../ui/layout.js";
import { empty, load } from "../../ui/states.js";
import { pagedTable } from "../../ui/table.js";
import { createBucket, deleteBucket } from "./bucket-dialogs.js";
import { openLocation, restricted } from "./location.js";

/** @typedef {{name: string, created: string, usage?: {size: HTMLElement, objects: HTMLElement}}} Bucket */

const BUCKETS_PER_PAGE = 25;
const usageRequests = new Limiter(4);

/** @param {import("../../lib/navigation.js").Route} route */
export default function buckets({ signal }) {
  const content = load(async (reload) => {
    try {
      return bucketList(await listBuckets(signal), signal, reload);
    } catch (error) {
      if (!isDenied(error)) throw error;
      return restricted({ title: "Open a bucket by its name", denial: error });
    }
  });
  const actions = [
    button("Open a location", openLocation, { icon: "folder" }),
    button("Create bucket", createBucket, { icon: "plus", kind: "primary" }),
  ];
  return page({ title: "Buckets", description: "Browse, upload and share your files.", actions }, card({}, content));
}

/** @param {AbortSignal} signal */
async function listBuckets(signal) {
  const found = [];
  let token = "";
  do {
    const result = await s3Xml({ query: { "continuation-token": token || undefined }, signal });
    found.push(...result.all("Buckets/Bucket"));
    token = result.text("ContinuationToken");
  } while (token);
  return found.map((bucket) => ({ name: bucket.text("Name"), created: bucket.text("CreationDate") }));
}

/**
 * @param {Bucket[]} all
 * @param {AbortSignal} signal
 * @param {() => unknown} reload
 */
function bucketList(all, signal, reload) {
  if (all.length === 0) {
    const action = button("Create your first bucket", createBucket);
    return empty({ icon: "bucket", title: "No buckets yet", text: "A bucket holds your files and folders.", action });
  }
  /** @param {Bucket} bucket */
  const usage = (bucket) => (bucket.usage ??= usageCells(bucket.name, signal));
  /** @param {Bucket} bucket */
  const link = ({ name }) => h("a", { class: "named file-name", href: href(["buckets", name]) }, icon("bucket"), name);
  /** @param {Bucket} bucket */
  const remove = ({ name }) => iconButton("trash", `Delete ${name}`, () => deleteBucket(name, reload));
  /** @type {import("../../ui/table.js").Column<Bucket>[]} */
  const columns = [
    { title: "Name", kind: "text", cell: link },
    { title: "Objects", kind: "number", optional: true, cell: (bucket) => usage(bucket).objects },
    { title: "Size", kind: "number", cell: (bucket) => usage(bucket).size },
    { title: "Created", kind: "number", optional: true, cell: ({ created }) => timeAgo(created) },
    { title: "Actions", kind: "actions", cell: remove },
  ];
  const filter = input({
    type: "search",
    "aria-label": "Filter buckets",
    placeholder: "Filter by name",
    oninput: show,
  });
  const total = h("span", { class: "muted", role: "status" });
  const list = h("div", { class: "slot file-list" });
  function show() {
    const matches = all.filter(({ name }) => name.includes(filter.value.trim().toLowerCase()));
    async function fetchPage(start = "0") {
      const end = Number(start) + BUCKETS_PER_PAGE;
      return { rows: matches.slice(Number(start), end), next: end < matches.length ? String(end) : undefined };
    }
    fill(total, count(matches.length, "bucket"));
    fill(list, pagedTable(fetchPage, { label: "Buckets", columns, empty: empty({ title: "No bucket matches" }) }));
  }
  show();
  return [h("div", { class: "file-toolbar" }, total, filter), list];
}

/**
 * @param {string} bucket
 * @param {AbortSignal} signal
 */
function usageCells(bucket, signal) {
  const request = usageRequests.run(() => s3({ method: "HEAD", bucket, signal }));
  /** @type {(header: string, format: (value: number) => string) => HTMLElement} */
  const cell = (header, format) => {
    const element = h("span", { "aria-busy": true }, "…");
    request
      .then(({ headers }) => fill(element, headers.has(header) ? format(Number(headers.get(header))) : "Unknown"))
      .catch((error) => {
        element.title = (error instanceof ApiError && error.explanation) || error.message;
        fill(element, isDenied(error) ? "No access" : "Unknown");
      })
      .finally(() => (element.ariaBusy = null));
    return element;
  };
  return { size: cell("x-rgw-bytes-used", bytes), objects: cell("x-rgw-object-count", number) };
}
