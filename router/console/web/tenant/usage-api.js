// Reads the account's usage with GetAccountUsage.

import { s3 } from "../lib/aws.js";

/** @typedef {"bytes" | "objects" | "reads" | "writes" | "lists" | "deletes" | "bytes_in" | "bytes_out"} Figure */
/**
 * @typedef {object} BucketUsage
 * @property {string | null} bucket
 * @property {Record<Figure, number>[]} periods
 * @property {object} [current]
 * @property {{bytes: number | null, objects: number | null}} [quota]
 */
/** @typedef {{used: number, quota: number | null}} QuotaUsage */
/**
 * @typedef {object} Usage
 * @property {string} display_name
 * @property {QuotaUsage} bytes
 * @property {QuotaUsage} objects
 * @property {QuotaUsage} buckets
 * @property {number} stored_bytes
 * @property {{bytes: number, quota_bytes: number} | null} queues
 * @property {Record<string, number>} limits
 * @property {number[]} bounds The start of each period, and the end of the last.
 * @property {BucketUsage[]} history
 * @property {string | null} next_continuation_token
 */

const PAGES_MAX = 200;

/**
 * @param {import("../lib/http.js").Params} query
 * @param {AbortSignal} signal
 * @returns {Promise<Usage>}
 */
export async function readUsage(query, signal) {
  const text = await (await s3({ query: { "account-usage": "", ...query }, signal })).text();
  // Older nodes ignore the parameter and list the buckets.
  if (text.startsWith("<")) throw new Error("Usage is not available until the operator has finished an upgrade.");
  return JSON.parse(text);
}

/**
 * Reads all pages of the history. A partial history is an error, because its totals would be too low.
 * @param {{by: string, periods: number}} range
 * @param {AbortSignal} signal
 */
export async function readHistory({ by, periods }, signal) {
  let usage = await readUsage({ by, periods }, signal);
  for (let pages = 1; usage.next_continuation_token; pages++) {
    if (pages === PAGES_MAX) throw new Error("The account has had too many buckets to show this time range.");
    const next = await readUsage({ by, periods, "continuation-token": usage.next_continuation_token }, signal);
    if (next.bounds[0] !== usage.bounds[0]) throw new Error(`A new ${by} began while the history was loading.`);
    usage = { ...next, history: [...usage.history, ...next.history] };
  }
  return usage;
}
