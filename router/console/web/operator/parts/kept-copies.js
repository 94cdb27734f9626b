// Measures the copies that cells keep after moves. A cell's usage includes them, but the fleet's totals must not.

import { now } from "../../lib/http.js";
import { get } from "../api.js";
import { latest } from "./accounts.js";
import { sum } from "./lists.js";

/** @import { Dimension, FleetCell } from "../types.js" */
/** @typedef {{amounts: Record<Dimension, number>, unmeasured: number}} KeptAmounts */
/** @typedef {{bytes: number, objects: number}} Size */

const ACCOUNTS_MEASURED_MAX = 50;
const REFRESH_MILLISECONDS = 30_000;
const TIMEOUT_MILLISECONDS = 3000;

/**
 * Returns a function that sums the kept copies in some cells. Copies of unknown size are counted in `unmeasured`.
 * @param {AbortSignal} signal
 * @returns {(cells: FleetCell[]) => Promise<KeptAmounts>}
 */
export function watchKeptCopies(signal) {
  /** @type {Map<string, Size | undefined>} */
  const sizes = new Map();
  let clearedAt = 0;

  return async (cells) => {
    const { copies } = await get("moves", { signal });
    const copiesByCell = Map.groupBy(copies, (copy) => copy.cell);
    if (now() - clearedAt > REFRESH_MILLISECONDS) {
      sizes.clear();
      clearedAt = now();
    }

    // A cell that does not respond must not delay the page.
    const deadline = AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MILLISECONDS)]);
    const kept = { amounts: { accounts: 0, bytes: 0, objects: 0, requests: 0 }, unmeasured: 0 };
    for (const cell of cells) {
      const ids = copiesByCell.get(cell.cell)?.map((copy) => copy.account_id);
      if (!ids) continue;

      /** @param {Dimension} key */
      const used = (key) => cell.dimensions.find(({ dimension }) => dimension === key)?.used ?? 0;
      const hasOnlyCopies = ids.length >= used("accounts");
      for (const id of hasOnlyCopies ? [] : ids) {
        if (sizes.has(id) || sizes.size >= ACCOUNTS_MEASURED_MAX) continue;
        sizes.set(id, await measure(id, deadline).catch(() => undefined));
      }

      const known = ids.flatMap((id) => sizes.get(id) ?? []);
      for (const key of /** @type {const} */ (["bytes", "objects"])) {
        kept.amounts[key] += hasOnlyCopies ? used(key) : Math.min(used(key), sum(known.map((size) => size[key])));
      }
      kept.amounts.accounts += Math.min(used("accounts"), ids.length);
      kept.unmeasured += hasOnlyCopies ? 0 : ids.length - known.length;
    }
    return kept;
  };
}

/**
 * Cells do not report the size of a copy. It receives the account's changes, so it is taken to be as large as the
 * account.
 * @param {string} id
 * @param {AbortSignal} signal
 */
async function measure(id, signal) {
  const report = await get("accounts/{id}/usage", { id, signal });
  const bytes = report.accounts[0].current?.stored_bytes ?? latest(report, "bytes");
  return { bytes, objects: latest(report, "objects") };
}
