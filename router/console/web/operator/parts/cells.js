// The state, certification, fill and nodes of a cell, as several pages show them.

import { h } from "../../lib/dom.js";
import { bytes } from "../../lib/format.js";
import { now } from "../../lib/http.js";
import { href } from "../../lib/navigation.js";
import { badge, meter } from "../../ui/layout.js";
import { variant } from "../api.js";
import { unknown, words } from "./text.js";

/** @import { Tone } from "../../ui/layout.js" */
/** @import { Cell, Dimension, FleetCell, Problem } from "../types.js" */

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 }).format;

/** @type {{key: Dimension, label: string, format: (value: number) => string}[]} */
export const DIMENSIONS = [
  { key: "bytes", label: "Storage", format: bytes },
  { key: "objects", label: "Objects", format: compact },
  { key: "accounts", label: "Accounts", format: compact },
  { key: "requests", label: "Requests", format: (rate) => `${compact(rate)}/s` },
];

/** @type {Record<string, Tone>} */
const TONES = { active: "good", closed: "neutral", retired: "neutral", failed: "bad", lost: "bad" };

/** @param {string} cell */
export function cellLink(cell) {
  return h("a", { href: href(["operator", "fleet", cell]) }, cell);
}

/** @param {Cell | FleetCell} cell */
export function isInService(cell) {
  return ["active", "closed"].includes(variant(cell.state).name);
}

/**
 * The API repeats the last figures of a silent cell, or reports zeros.
 * @param {FleetCell} cell
 */
export function isReporting(cell) {
  return Boolean(cell.build) && !cell.down;
}

/** @param {FleetCell} cell */
export function stateBadge(cell) {
  const { name } = variant(cell.state);
  if (cell.down) return badge("Down", "bad");
  if (isInService(cell) && !isReporting(cell)) return badge("Not reporting", "warn");
  if (isInService(cell) && cell.ready < cell.nodes) return badge("Degraded", "warn");
  if (cell.drain_running) return badge("Draining", "info");
  // A cell enters the state `draining` when its last account has left.
  return name === "draining" ? badge("Drained") : badge(words(name), TONES[name] ?? "info");
}

/** @param {Cell | FleetCell} cell */
export function certificateBadge({ certificate, state }) {
  if (certificate === "none") return badge("Not certified");
  if (certificate === "waived") return badge("Certification waived", "warn");
  if (certificate === "standalone") return badge("Standalone");
  if (certificate.held.expires_at <= now()) return badge("Certificate expired", "warn");
  const closedBy = typeof state === "object" && state.closed?.by;
  const isRejected = closedBy && variant(closedBy).name === "certificate";
  return isRejected ? badge("Certificate not valid", "warn") : badge("Certified", "info");
}

/**
 * Shows the used or reserved share of each resource, with a mark at the soft limit.
 * @param {FleetCell} cell
 */
export function gauges(cell) {
  const items = DIMENSIONS.map(({ key, label, format }) => {
    const figures = cell.dimensions.find(({ dimension }) => dimension === key);
    if (!figures?.capacity) return undefined;
    const { used, capacity, soft_limit: softLimit } = figures;
    if (!isReporting(cell)) return h("div", {}, h("span", {}, label), unknown(), h("div", { class: "meter" }));
    const bar = meter(label, used / capacity, used >= capacity ? "bad" : used >= softLimit ? "warn" : "info");
    if (softLimit < capacity) bar.appendChild(h("b")).style.left = `${(100 * softLimit) / capacity}%`;
    const amount = h("span", {}, h("strong", {}, format(used)), ` of ${format(capacity)}`);
    return h("div", {}, h("span", {}, label), amount, bar);
  });
  return h("div", { class: "gauges" }, items);
}

/**
 * Derives the state of each node from the health report. If that report does not explain why some nodes are not ready,
 * the state of the others is unknown.
 * @param {FleetCell} cell
 * @param {Cell["nodes"]} nodes
 * @param {Problem[]} problems
 * @returns {{name: string, az: string, s3: string, label: string, tone: Tone}[]}
 */
export function nodeStates(cell, nodes, problems) {
  const reports = nodes.map(({ node }) => problems.find(({ subject }) => subject === `node ${cell.cell}-${node}`));
  const notReady = reports.filter((problem) => problem?.kind.startsWith("node-")).length;
  const isExplained = isReporting(cell) && cell.ready + notReady >= nodes.length;
  return nodes.map(({ node, az, s3 }, i) => {
    const [problem, place] = [reports[i], { name: `${cell.cell}-${node}`, az, s3 }];
    if (problem) return { ...place, label: words(problem.kind), tone: problem.kind === "node-down" ? "bad" : "warn" };
    return { ...place, label: isExplained ? "Ready" : "Unknown", tone: isExplained ? "good" : "neutral" };
  });
}
