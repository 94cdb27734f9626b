// Names, states, limits and usage of accounts.

import { fill, h } from "../../lib/dom.js";
import { unlessAbsent } from "../../lib/errors.js";
import { bytes, number } from "../../lib/format.js";
import { href } from "../../lib/navigation.js";
import { badge } from "../../ui/layout.js";
import { get } from "../api.js";
import { sum } from "./lists.js";
import { words } from "./text.js";

/** @import { Account, UsageReport } from "../types.js" */
/** @typedef {{key: string, label: string, format: (value: number) => string}} Quantity */

/** @type {Quantity[]} */
export const QUOTAS = [
  { key: "bytes", label: "Storage", format: bytes },
  { key: "objects", label: "Objects", format: number },
  { key: "buckets", label: "Buckets", format: number },
];

/** @type {Quantity[]} */
export const LIMITS = [
  { key: "read_requests", label: "Reads per second", format: number },
  { key: "write_requests", label: "Writes per second", format: number },
  { key: "list_requests", label: "Listings per second", format: number },
  { key: "delete_requests", label: "Deletes per second", format: number },
  { key: "bytes_in", label: "Upload per second", format: bytes },
  { key: "bytes_out", label: "Download per second", format: bytes },
  { key: "concurrent_requests", label: "Concurrent requests", format: number },
  { key: "weight", label: "Weight in a busy cell", format: number },
];

/** Every cell has this account, but the directory does not list it. */
const PROBE_ACCOUNT = "999999999999";
const NAMES_MAX = 5000;
/** @type {Map<string, Promise<void>>} */
const lookups = new Map();
/** @type {Map<string, string>} */
const names = new Map();

/**
 * Links to an account. The link shows the ID until the name is known.
 * @param {string} id
 */
export function accountLink(id) {
  if (id === PROBE_ACCOUNT) return h("span", { class: "muted" }, "Control plane probes");
  const link = h("a", { href: href(["operator", "accounts", id]), title: id }, names.get(id) ?? id);
  if (names.has(id)) return link;
  if (!lookups.has(id))
    lookups.set(
      id,
      lookUp(id).finally(() => lookups.delete(id)),
    );
  lookups.get(id)?.then(
    () => fill(link, names.get(id) ?? id),
    (error) => (link.title = `The name could not be loaded: ${error.message}`),
  );
  return link;
}

/** @param {string} id */
async function lookUp(id) {
  const account = await unlessAbsent(get("accounts/{id}", { id }), "not_found");
  if (names.size >= NAMES_MAX) names.clear();
  names.set(id, account?.display_name ?? id);
}

/** @param {Account} account */
export function accountBadge({ state }) {
  return badge(words(state), state === "active" ? "good" : "warn");
}

/**
 * Returns the start of each period with the total of one figure over all buckets.
 * @param {UsageReport} report
 * @param {string} figure
 * @returns {[number, number][]}
 */
export function totals(report, figure) {
  const buckets = report.accounts.flatMap((account) => account.buckets);
  const periods = buckets[0]?.periods ?? [];
  return periods.map(({ from }, i) => [from, sum(buckets.map((bucket) => bucket.periods[i][figure]))]);
}

/**
 * @param {UsageReport} report
 * @param {string} figure
 */
export function latest(report, figure) {
  return totals(report, figure).at(-1)?.[1] ?? 0;
}
