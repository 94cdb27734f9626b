// The account's usage against its quotas, its history, and its rate limits.

import { h } from "../lib/dom.js";
import { bytes, number, percent } from "../lib/format.js";
import { href } from "../lib/navigation.js";
import { chart } from "../ui/chart.js";
import { badge, card, columns, facts, links, meter, page, row, stats } from "../ui/layout.js";
import { empty, load, notice } from "../ui/states.js";
import { pagedTable } from "../ui/table.js";
import { readHistory, readUsage } from "./usage-api.js";

/** @import { BucketUsage, Figure, Usage } from "./usage-api.js" */
/** @typedef {(typeof RANGES)[number]} Range */

const RANGES = [
  { name: "24h", label: "24 hours", by: "hour", periods: 24 },
  { name: "7d", label: "7 days", by: "day", periods: 7 },
  { name: "30d", label: "30 days", by: "day", periods: 30 },
  { name: "90d", label: "90 days", by: "day", periods: 90 },
];
/** @type {Record<string, Figure>} */
const REQUESTS = { Reads: "reads", Writes: "writes", Listings: "lists", Deletions: "deletes" };
const BUCKETS_PER_PAGE = 25;
const hours = new Intl.DateTimeFormat(undefined, { weekday: "short", hour: "numeric", minute: "2-digit" });
const days = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric", timeZone: "UTC" });
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

/** @param {import("../lib/navigation.js").Route} route */
export default function usagePage({ query, signal }) {
  const range = RANGES.find(({ name }) => name === query.get("range")) ?? RANGES[0];
  const choices = RANGES.map(({ name, label }) => ({
    label,
    href: href(["usage"], { range: name }),
    current: name === range.name,
  }));
  const content = load(async () => {
    const usage = await readUsage({ periods: 0 }, signal);
    return [quotas(usage), load(async () => history(await readHistory(range, signal), range)), rateLimits(usage)];
  });
  const description = "Old versions count towards your quotas. Data in the undo log does not.";
  return page({ title: "Usage", description, actions: links("segmented", "Time range", choices) }, content);
}

/** @param {Usage} usage */
function quotas(usage) {
  const all = [
    { label: "Storage", format: bytes, ...usage.bytes },
    { label: "Objects", format: number, ...usage.objects },
    { label: "Buckets", format: number, ...usage.buckets },
  ];
  if (usage.queues)
    all.push({ label: "Queued messages", format: bytes, used: usage.queues.bytes, quota: usage.queues.quota_bytes });
  const tiles = all.map(({ label, format, used, quota }) => {
    const fraction = quota ? used / quota : 1;
    const detail =
      quota === null ? "No quota" : [meter(`${label} quota`, fraction), `${percent(fraction)} of ${format(quota)}`];
    return { label, value: format(used), detail };
  });
  const full = all.filter(({ used, quota }) => quota !== null && used >= quota).map(({ label }) => label.toLowerCase());
  const warning = `The account has reached its quota for ${full.join(" and ")}. Ask your operator if you need more.`;
  return [full.length > 0 && notice("warn", warning), stats(tiles)];
}

/**
 * @param {Usage} usage
 * @param {Range} range
 */
function history(usage, range) {
  if (usage.history.every(({ bucket }) => bucket === null) && usage.buckets.used === 0) {
    const action = h("a", { class: "button", href: href(["buckets"]) }, "Go to buckets");
    const text = "Create a bucket and upload files to see storage, requests and traffic here.";
    return card({}, empty({ icon: "chart", title: `No storage used in the last ${range.label}`, text, action }));
  }
  return [charts(usage, range), bucketsCard(usage.history, range)];
}

/**
 * @param {Usage} usage
 * @param {Range} range
 */
function charts(usage, { by }) {
  /**
   * @param {string} title
   * @param {string} description
   * @param {Record<string, Figure>} figures
   * @param {Partial<import("../ui/chart.js").Plot>} options
   */
  function chartCard(title, description, figures, options) {
    const series = Object.entries(figures).map(([name, figure]) => ({ name, points: points(usage, figure) }));
    const formats = {
      formatX: (by === "hour" ? hours : days).format,
      formatY: options.binary ? bytes : compact.format,
    };
    return card({ title, description }, chart({ label: title, series, ...formats, ...options }));
  }
  const period = by === "hour" ? "hour" : "day (UTC)";
  const barWidth = usage.bounds[1] - usage.bounds[0];
  const atEnd = `At the end of each ${period}.`;
  const saving = usage.stored_bytes < usage.bytes.used ? ` Now ${bytes(usage.stored_bytes)} after deduplication.` : "";
  const totals = `Per ${period}, delayed by about 30 seconds.`;
  return [
    columns(
      chartCard("Storage", atEnd + saving, { Storage: "bytes" }, { binary: true, limit: quotaLine(usage.bytes) }),
      chartCard("Objects", atEnd, { Objects: "objects" }, { limit: quotaLine(usage.objects) }),
    ),
    columns(
      chartCard("Requests", totals, REQUESTS, { barWidth }),
      chartCard("Traffic", totals, { Downloaded: "bytes_out", Uploaded: "bytes_in" }, { barWidth, binary: true }),
    ),
  ];
}

/**
 * A quota far above the usage is not drawn, because it would flatten the chart.
 * @param {import("./usage-api.js").QuotaUsage} usage
 */
function quotaLine({ used, quota }) {
  return quota !== null && used >= quota / 10 ? { name: "Quota", value: quota } : undefined;
}

/**
 * @param {Usage} usage
 * @param {Figure} figure
 * @returns {[number, number][]}
 */
function points({ bounds, history }, figure) {
  return bounds.slice(0, -1).map((start, i) => [start, sum(history.map(({ periods }) => periods[i][figure]))]);
}

/** @param {number[]} values */
function sum(values) {
  return values.reduce((total, value) => total + value, 0);
}

/**
 * @param {BucketUsage[]} buckets
 * @param {Range} range
 */
function bucketsCard(buckets, range) {
  /** @param {BucketUsage} used */
  const latest = ({ periods }) => periods[periods.length - 1];
  /** @type {(used: BucketUsage, ...figures: Figure[]) => number} */
  const total = ({ periods }, ...figures) => sum(periods.flatMap((period) => figures.map((name) => period[name])));
  /** @param {BucketUsage} used */
  const rank = (used) => (used.current ? latest(used).bytes : -1);
  /** @type {(used: BucketUsage, figure: "bytes" | "objects", format: (value: number) => string) => string} */
  const withQuota = (used, figure, format) => {
    if (!used.current) return "–";
    const quota = used.quota?.[figure] ?? null;
    return format(latest(used)[figure]) + (quota === null ? "" : ` of ${format(quota)}`);
  };
  const sorted = [...buckets].sort((a, b) => rank(b) - rank(a));
  const fetchPage = async (cursor = "0") => {
    const end = Number(cursor) + BUCKETS_PER_PAGE;
    return { rows: sorted.slice(Number(cursor), end), next: end < sorted.length ? String(end) : undefined };
  };
  const list = pagedTable(fetchPage, {
    label: "Usage by bucket",
    columns: [
      { title: "Bucket", kind: "text", cell: bucketName },
      { title: "Storage", kind: "number", cell: (used) => withQuota(used, "bytes", bytes) },
      { title: "Objects", kind: "number", optional: true, cell: (used) => withQuota(used, "objects", number) },
      { title: "Requests", kind: "number", cell: (used) => number(total(used, ...Object.values(REQUESTS))) },
      { title: "Uploaded", kind: "number", optional: true, cell: (used) => bytes(total(used, "bytes_in")) },
      { title: "Downloaded", kind: "number", optional: true, cell: (used) => bytes(total(used, "bytes_out")) },
    ],
    empty: empty({ icon: "bucket", title: "No bucket was used", text: "Upload a file, or choose a longer range." }),
  });
  return card({ title: "Buckets", description: `Current size, with the activity of the last ${range.label}.` }, list);
}

/** @param {BucketUsage} used */
function bucketName({ bucket, current }) {
  if (bucket === null) return h("span", { class: "muted" }, "Other requests");
  return current ? h("a", { href: href(["buckets", bucket]) }, bucket) : row(bucket, badge("Deleted"));
}

/** @param {Usage} usage */
function rateLimits({ limits, display_name }) {
  const requests = facts({
    Reads: `${number(limits.read_requests)} per second`,
    Writes: `${number(limits.write_requests)} per second`,
    Listings: `${number(limits.list_requests)} per second`,
    Deletions: `${number(limits.delete_requests)} per second`,
  });
  const transfers = facts({
    Uploads: `${bytes(limits.bytes_in)} per second`,
    Downloads: `${bytes(limits.bytes_out)} per second`,
    Requests: `${number(limits.concurrent_requests)} at a time`,
  });
  const description = `All users of ${display_name} share these limits. Requests above them are throttled.`;
  return card({ title: "Rate limits", description }, columns(requests, h("div", {}, transfers)));
}
