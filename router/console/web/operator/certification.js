// A cell's certification report: the signed results, and plots of the load test's measurements.

import { fill, h } from "../lib/dom.js";
import { bytes, dateTime, number, percent } from "../lib/format.js";
import { chart } from "../ui/chart.js";
import { select } from "../ui/forms.js";
import { badge, card, columns, facts, stack, stats } from "../ui/layout.js";
import { empty, load, notice } from "../ui/states.js";
import { table } from "../ui/table.js";
import { get } from "./api.js";
import { cellPage } from "./parts/cell-page.js";
import { certificateBadge } from "./parts/cells.js";
import { capitalise, milliseconds, unknown, words } from "./parts/text.js";

/** @import { Criterion, PhaseTrace, Statement } from "./types.js" */

/** @param {number} value */
const rate = (value) => `${number(Math.round(value))}/s`;

/**
 * The name of a figure ends in its unit.
 * @type {Record<string, (value: number) => string>}
 */
const UNITS = {
  _bytes_per_second: (n) => `${bytes(n)}/s`,
  _per_second: rate,
  _us: (us) => milliseconds(us / 1000),
  _ms: milliseconds,
  _permille: (n) => percent(n / 1000),
};
const UNIT_SUFFIX = new RegExp(`(${Object.keys(UNITS).join("|")})$`);

const REASONS = {
  none: "A cell is certified with a load test while it is stamped.",
  waived: "This test fleet waives certification, so the cell's capacity has not been measured.",
  standalone: "A standalone cell has one node and one copy of its data. It is never certified.",
};

/** @param {import("../lib/navigation.js").Route} route */
export default function certification({ params: { cell: id }, signal }) {
  const report = load(async () => {
    const cell = await get("cells/{id}", { id, signal });
    if (typeof cell.certificate === "string") {
      return card({}, empty({ title: "No certificate", text: REASONS[cell.certificate], icon: "shield" }));
    }
    const { statement, signature } = await get("cells/{id}/certificate", { id, signal });
    const { cpus, cpu_model: model, memory_bytes: memory, shared_with_load_test: isShared } = statement.machine;
    const details = facts({
      Blueprint: statement.blueprint,
      Build: statement.build,
      Profile: words(statement.profile),
      Machine: [`${cpus} × ${model}, ${bytes(memory)}`, isShared && ", shared with the load test"],
      Issued: dateTime(statement.issued),
      // The control plane extends the certificate of a cell that has tenants.
      Expires: dateTime(cell.certificate.held.expires_at),
      "Signing key": h("code", {}, signature.key),
    });
    const caveat = "The quick profile checks that the cell works. It is too short to measure performance.";
    return [
      statement.profile === "quick" && notice("info", caveat),
      headlines(statement),
      load(async () => plots((await get("cells/{id}/certificate/trace", { id, signal })).phases)),
      card({ title: "Certificate", actions: certificateBadge(cell) }, details),
      card({ title: "Criteria" }, criteriaByPhase(statement.criteria)),
    ];
  });
  return cellPage(id, "Certification", report);
}

/**
 * @param {string} name
 * @param {number} value
 */
function withUnit(name, value) {
  return (UNITS[UNIT_SUFFIX.exec(name)?.[0] ?? ""] ?? number)(value);
}

/** @param {Criterion} criterion */
function isMet({ found, threshold }) {
  return "at_least" in threshold ? found >= threshold.at_least : found <= threshold.at_most;
}

/** @param {Criterion} criterion */
function requirement({ what, threshold }) {
  const [[bound, value]] = Object.entries(threshold);
  return `${words(bound)} ${withUnit(what, value)}`;
}

/** @param {Statement} statement */
function headlines({ criteria, phases }) {
  const repairRate = phases.find(({ phase }) => phase === "slow_disk")?.figures.disk_loss_repair_bytes_per_second;
  const codedRate = phases.find(({ phase }) => phase === "verify")?.figures.coded_read_bytes_per_second;
  const figures = [
    ["Highest sustained load", "ramp", "knee_per_second"],
    ["PUT latency, p99", "hold", "put_p99_us"],
    ["GET latency, p99", "hold", "get_p99_us"],
    ["Write pause at failover", "failover", "write_gap_ms"],
  ].map(([label, phase, what]) => {
    const criterion = criteria.find((one) => one.phase === phase && one.what === what);
    if (!criterion) return { label, value: unknown() };
    return { label, value: withUnit(what, criterion.found), detail: `${requirement(criterion)} required` };
  });
  return stats([
    { label: "Criteria met", value: `${criteria.filter(isMet).length} of ${criteria.length}` },
    ...figures,
    ...(repairRate ? [{ label: "Repair of a lost disk", value: `${bytes(repairRate)}/s` }] : []),
    ...(codedRate ? [{ label: "Coded reads with an AZ down", value: `${bytes(codedRate)}/s` }] : []),
  ]);
}

/** @param {Criterion[]} criteria */
function criteriaByPhase(criteria) {
  const phases = Map.groupBy(criteria, ({ phase }) => words(phase));
  const sections = Array.from(phases, ([label, rows]) => {
    const result = badge(`${rows.filter(isMet).length} of ${rows.length} met`, rows.every(isMet) ? "good" : "bad");
    const list = table(rows, {
      label,
      empty: undefined,
      columns: [
        { title: "Criterion", kind: "text", cell: ({ what }) => words(what.replace(UNIT_SUFFIX, "")) },
        { title: "Measured", kind: "number", cell: ({ what, found }) => withUnit(what, found) },
        { title: "Required", kind: "number", cell: requirement },
      ],
    });
    return h("details", { open: !rows.every(isMet) }, h("summary", {}, label, result), list);
  });
  return h("div", { class: "criteria" }, sections);
}

/**
 * @param {string} label
 * @param {Record<string, number>[]} samples
 * @param {string} x The figure on the horizontal axis.
 * @param {Record<string, string>} lines The figure of each line, by the line's name.
 */
function plot(label, samples, x, lines) {
  const sorted = samples.toSorted((a, b) => a[x] - b[x]);
  const figure = chart({
    label,
    series: Object.entries(lines).map(([name, y]) => ({ name, points: sorted.map((one) => [one[x], one[y]]) })),
    formatX: x === "at_ms" ? elapsed : rate,
    formatY: (value) => withUnit(Object.values(lines)[0], value),
  });
  return stack(h("h3", {}, label), figure);
}

/** @param {number} ms */
function elapsed(ms) {
  return `${number(ms / 1000)} s`;
}

/** @param {PhaseTrace[]} phases */
function plots(phases) {
  const names = phases.filter(({ ticks }) => ticks.length > 0).map(({ phase }) => words(phase));
  const choice = select([["", "All phases"], ...names], "", { "aria-label": "Phase", onchange: draw });
  const course = stack();
  function draw() {
    const shown = phases.filter(({ phase }) => !choice.value || words(phase) === choice.value);
    const ticks = shown.flatMap((phase) => phase.ticks);
    const events = shown.flatMap(({ phase, events, notes }) => [
      ...events.map(({ what, at_ms: at }) => h("li", {}, capitalise(what), h("small", {}, elapsed(at)))),
      ...notes.map((note) => h("li", {}, capitalise(note), h("small", {}, words(phase)))),
    ]);
    const outcomes = { Done: "done_per_second", Refused: "shed_per_second", Failed: "failed_per_second" };
    fill(
      course,
      plot("Requests", ticks, "at_ms", outcomes),
      plot("Latency", ticks, "at_ms", { p50: "p50_ms", p99: "p99_ms" }),
      events.length > 0 && [h("h3", {}, "Faults and notes"), h("ol", { class: "step-list" }, events)],
    );
  }
  draw();
  const steps = phases.flatMap((phase) => phase.steps);
  const offered = "offered_per_second";
  const ramp = columns(
    plot("Throughput by offered load", steps, offered, { Done: "done_per_second", Offered: offered }),
    plot("p99 latency by offered load", steps, offered, { p99: "p99_ms" }),
  );
  return [
    card({ title: "The load test over time", actions: choice }, course),
    card({ title: "Ramp", description: "The load rises until the cell no longer meets its objectives." }, ramp),
  ];
}
