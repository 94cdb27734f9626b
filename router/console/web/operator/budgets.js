// The error budgets of all cells, and the breaches that used them.

import { h } from "../lib/dom.js";
import { count, dateTime, duration, number, percent } from "../lib/format.js";
import { badge, card, meter, page, timeAgo } from "../ui/layout.js";
import { empty, poll } from "../ui/states.js";
import { table } from "../ui/table.js";
import { get } from "./api.js";
import { cellLink } from "./parts/cells.js";
import { Pager } from "./parts/lists.js";
import { runbookButton } from "./parts/runbook.js";
import { detailed, message } from "./parts/text.js";

/** @import { Budget, CellSlo } from "./types.js" */

const precisely = new Intl.NumberFormat("en", { style: "percent", maximumFractionDigits: 4 }).format;

/** @param {import("../lib/navigation.js").Route} route */
export default function budgets({ signal }) {
  const [cellPager, breachPager] = [new Pager(), new Pager(10)];
  const content = poll(signal, async () => {
    const { cells } = await get("slo", { signal });
    /** @param {CellSlo} cell */
    const left = (cell) => Math.min(cell.availability.left ?? 0, cell.latency.left ?? 0);
    cells.sort((a, b) => left(a) - left(b));
    const breaches = cells.flatMap(({ cell, breaches }) => breaches.map((breach) => ({ ...breach, cell })));
    breaches.sort((a, b) => b.from - a.from);
    return [
      card({}, cellPager.show(cells, budgetTable)),
      card({ title: "Breaches" }, breachPager.show(breaches, breachTable)),
    ];
  });
  const description = "Measured by the control plane's probes over the last 28 days.";
  return page({ title: "Error budgets", description, actions: runbookButton("budget-burns") }, content);
}

/** @param {CellSlo[]} cells */
function budgetTable(cells) {
  return table(cells, {
    label: "Error budgets",
    empty: empty({ title: "No cells are in service", text: "Probes begin when a cell opens.", icon: "pulse" }),
    columns: [
      { title: "Cell", cell: ({ cell }) => cellLink(cell) },
      { title: "Availability", kind: "text", cell: ({ availability }) => budget(availability, "succeeded") },
      { title: "Latency", kind: "text", cell: ({ latency }) => budget(latency, "were on time") },
      { title: "Last probe", cell: ({ probed_at: at }) => (at ? timeAgo(at) : "Never") },
    ],
  });
}

/**
 * @param {Budget} budget
 * @param {string} outcome
 */
function budget({ allowed, requests, bad, left }, outcome) {
  if (left === null) return badge("Not measured");
  const title =
    left < 0 ? badge(`Used ${number(1 - left)} times over`, "bad") : h("strong", {}, `${percent(left)} left`);
  const bar = meter("Budget left", Math.max(left, 0), left < 0.25 ? "warn" : "good");
  const result = `${precisely(1 - bad / requests)} of ${count(requests, "request")} ${outcome}`;
  return detailed([title, bar], `${result}. Objective: ${precisely(1 - allowed)}`);
}

/** @param {(CellSlo["breaches"][number] & {cell: string})[]} breaches */
function breachTable(breaches) {
  return table(breaches, {
    label: "Breaches",
    empty: empty({
      title: "No breaches recorded",
      text: "Periods of failed or slow probes appear here.",
      icon: "pulse",
    }),
    columns: [
      { title: "Cell", cell: ({ cell }) => cellLink(cell) },
      { title: "Time", cell: ({ from, to }) => detailed(dateTime(from), to > from && duration((to - from) / 1000)) },
      { title: "Failed", kind: "number", optional: true, cell: ({ failed }) => number(failed) },
      { title: "Slow", kind: "number", optional: true, cell: ({ slow }) => number(slow) },
      {
        title: "Symptom",
        kind: "text",
        cell: (one) => detailed(message(one.symptom), `Cause: ${one.cause ?? "unknown"}`),
      },
    ],
  });
}
