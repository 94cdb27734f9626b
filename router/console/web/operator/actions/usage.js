// Saves usage as a CSV file, in the format of `bulkhead usage --csv`.

import { h } from "../../lib/dom.js";
import { field, input, select } from "../../ui/forms.js";
import { get } from "../api.js";
import { isInService } from "../parts/cells.js";
import { sum } from "../parts/lists.js";
import { actionDialog, flags, valuesOf } from "./dialog.js";

/** @import { Params } from "../../lib/http.js" */
/** @import { Account, UsageReport } from "../types.js" */

const STORAGE = ["byte_hours", "bytes", "objects", "versions", "uploads"];
const FIGURES = [...STORAGE, "reads", "writes", "lists", "deletes", "errors", "bytes_in", "bytes_out"];
const HEADER = ["from", "to", "name", ...FIGURES, "account_id", "account_name"];
const DOWNLOAD_START_MILLISECONDS = 60_000;

/** @param {Account} [account] By default, the file covers all accounts. */
export function exportUsage(account) {
  const id = account?.account_id;
  const controls = {
    from: input({ type: "date" }),
    to: input({ type: "date" }),
    by: select([
      ["", "The whole period"],
      ["month", "Each month"],
      ["day", "Each day"],
      ["hour", "Each hour"],
    ]),
  };

  actionDialog(
    {
      title: `Export the usage of ${account?.display_name ?? "all accounts"}`,
      submit: "Download CSV",
      role: () => "read-only",
      effect: () => "Your browser saves a file with storage, requests and traffic. Dates are in UTC.",
      command: () => ["usage", ...(id ? [id] : []), ...flags(valuesOf(controls)), "--csv"],
      async run() {
        const query = Object.fromEntries(Object.entries(valuesOf(controls)).filter(([, value]) => value));
        const accounts = id ? (await get("accounts/{id}/usage", { id, query })).accounts : await allAccounts(query);
        save(id ? `usage-${id}.csv` : "usage.csv", toCsv(accounts));
      },
    },
    field("From", controls.from, "Default: the first day of this month"),
    field("Before", controls.to, "Default: now"),
    field("One row for", controls.by),
  );
}

/**
 * Fails if any cell does not respond, because the file would be incomplete.
 * @param {Params} query
 */
async function allAccounts(query) {
  /** @type {UsageReport["accounts"]} */
  const accounts = [];
  for (const { cell: id } of (await get("cells")).filter(isInService)) {
    /** @type {string | undefined} */
    let after;
    do {
      /** @type {UsageReport} */
      const page = await get("cells/{id}/usage", { id, query: { ...query, after } });
      accounts.push(...page.accounts);
      after = page.accounts.at(-1)?.account_id;
    } while (after);
  }
  return accounts;
}

/** @param {UsageReport["accounts"]} accounts */
function toCsv(accounts) {
  const rows = accounts.flatMap(({ account_id: id, display_name: name, buckets }) =>
    (buckets[0]?.periods ?? []).map(({ from, to }, i) => {
      const figures = FIGURES.map((figure) => sum(buckets.map((bucket) => bucket.periods[i][figure])));
      return { id, name, from, to, figures };
    }),
  );
  rows.sort((a, b) => a.from - b.from || b.figures[0] - a.figures[0]);

  /** @param {number} time */
  const utc = (time) => new Date(time).toISOString().replace(/\.\d+/, "");
  const lines = rows
    .filter(({ figures }) => figures.some(Boolean))
    .map(({ id, name, from, to, figures }) => [
      utc(from),
      utc(to),
      quote(`${id} ${name}`),
      ...figures,
      id,
      quote(name),
    ]);
  return [HEADER, ...lines].map((line) => `${line.join(",")}\n`).join("");
}

/**
 * Quotes a field, and prevents spreadsheets from evaluating it as a formula.
 * @param {string} text
 */
function quote(text) {
  return `"${/^\s*[=+@-]/.test(text) ? "'" : ""}${text.replaceAll('"', '""')}"`;
}

/**
 * @param {string} name
 * @param {string} csv
 */
function save(name, csv) {
  const url = URL.createObjectURL(new Blob([csv], { type: "text/csv" }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), DOWNLOAD_START_MILLISECONDS);
}
