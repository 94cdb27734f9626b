// The fleet at a glance. The number of requests does not depend on the number of cells.

import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";
import { input } from "../ui/forms.js";
import { icon } from "../ui/icons.js";
import { card, meter, page, row, stats } from "../ui/layout.js";
import { empty, poll } from "../ui/states.js";
import { stampCell } from "./actions/cells.js";
import { actionButton } from "./actions/dialog.js";
import { get } from "./api.js";
import {
  DIMENSIONS,
  cellLink,
  certificateBadge,
  gauges,
  isInService,
  isReporting,
  nodeStates,
  stateBadge,
} from "./parts/cells.js";
import { watchHosts } from "./parts/hosts.js";
import { watchKeptCopies } from "./parts/kept-copies.js";
import { Pager, sum } from "./parts/lists.js";
import { healthReport } from "./parts/problems.js";
import { message, unknown } from "./parts/text.js";

/** @import { HostMap } from "./parts/hosts.js" */
/** @import { KeptAmounts } from "./parts/kept-copies.js" */
/** @import { Fleet, FleetCell } from "./types.js" */
/** @typedef {FleetCell & {members: ReturnType<typeof nodeStates>, hosts?: HostMap}} CellView */

const CELLS_PER_PAGE = 12;
const CARD_WIDTH = 300;
const LEGEND =
  "Usage includes reserved capacity. Copies that are kept after a move count in their cell, but not in the totals. " +
  "A cell stops accepting new accounts when a bar reaches its mark.";

/** @param {import("../lib/navigation.js").Route} route */
export default function fleetPage({ signal }) {
  const filter = input({ type: "search", size: 14, placeholder: "Filter cells", "aria-label": "Filter cells" });
  /** @type {Map<string, Pager>} */
  const pagers = new Map();
  const hostMap = watchHosts(signal);
  const keptAmounts = watchKeptCopies(signal);
  const overview = poll(signal, async () => {
    const { cells, headroom } = await loadFleet(hostMap(), signal);
    if (cells.length === 0) {
      return card({}, empty({ title: "No cells yet", text: "Stamp a cell to hold the first accounts.", icon: "grid" }));
    }
    const wanted = filter.value.trim().toLowerCase();
    const matches = cells.filter((one) => `${one.cell} ${one.region} ${one.blueprint}`.toLowerCase().includes(wanted));
    const regions = Array.from(
      Map.groupBy(matches, (cell) => cell.region),
      ([name, members]) => {
        const pager = pagers.get(name) ?? new Pager(CELLS_PER_PAGE);
        pagers.set(name, pager);
        return region(name, members, headroom, pager);
      },
    );
    const none = empty({ title: "No matching cells", text: "Filter by the name of a cell, region or blueprint." });
    const list =
      regions.length > 0 ? [h("div", { class: "regions" }, regions), h("small", {}, LEGEND)] : card({}, none);
    const inService = cells.filter(isInService);
    const kept = await keptAmounts(inService.filter(isReporting));
    return h("div", { class: "overview" }, headlines(inService, kept), list);
  });
  filter.addEventListener("input", overview.reload);
  const actions = [filter, actionButton("Stamp a cell", stampCell, { icon: "plus", kind: "primary" })];
  return page({ title: "Fleet", actions }, healthReport(signal), overview);
}

/**
 * Cells that need attention come first, so that they are on the first page.
 * @param {Promise<HostMap | undefined>} hostMap
 * @param {AbortSignal} signal
 */
async function loadFleet(hostMap, signal) {
  const options = { signal };
  const [fleet, records, health, hosts] = await Promise.all([
    get("fleet", options),
    get("cells", options),
    get("health", options),
    hostMap,
  ]);
  const nodes = new Map(records.map((record) => [record.cell, record.nodes]));
  const cells = fleet.cells
    .filter(({ state }) => state !== "retired")
    .map((cell) => ({ ...cell, hosts, members: nodeStates(cell, nodes.get(cell.cell) ?? [], health.problems) }));
  /** @param {CellView} cell */
  const urgency = (cell) => (cell.down ? 2 : Number(cell.members.some(({ tone }) => tone !== "good")));
  cells.sort((a, b) => urgency(b) - urgency(a) || a.cell.localeCompare(b.cell, "en", { numeric: true }));
  return { cells, headroom: fleet.headroom };
}

/**
 * @param {FleetCell[]} cells
 * @param {KeptAmounts} kept
 */
function headlines(cells, kept) {
  const reporting = cells.filter(isReporting);
  const silent = cells.length - reporting.length;
  const totals = DIMENSIONS.map(({ key, label, format }) => {
    if (silent > 0 && reporting.length === 0) return { label, value: unknown() };
    const figures = reporting.flatMap((cell) => cell.dimensions.filter(({ dimension }) => dimension === key));
    const used = sum(figures.map((one) => one.used)) - kept.amounts[key];
    const capacity = sum(figures.map((one) => one.capacity));
    const hasCopies = kept.unmeasured > 0 && (key === "bytes" || key === "objects");
    const note = [
      silent > 0 && `, without ${count(silent, "silent cell")}`,
      hasCopies && `, including ${count(kept.unmeasured, "kept copy", "kept copies")}`,
    ];
    const detail = capacity > 0 && [meter(label, used / capacity), `of ${format(capacity)}`, note];
    return { label, value: format(used), detail };
  });
  const [ready, nodes] = [sum(reporting.map((cell) => cell.ready)), sum(cells.map((cell) => cell.nodes))];
  const bar = meter("Nodes ready", ready / nodes, ready === nodes ? "good" : "warn");
  const detail = [bar, `${ready} of ${count(nodes, "node")} ready`];
  return stats([{ label: "Cells serving", value: `${reporting.length} of ${cells.length}`, detail }, ...totals]);
}

/**
 * @param {string} name
 * @param {CellView[]} cells
 * @param {Fleet["headroom"]} headroom
 * @param {Pager} pager
 */
function region(name, cells, headroom, pager) {
  const own = headroom.filter((one) => one.region === name);
  const room = own.map((one) => count(one.percent / 100, own.length > 1 ? `${one.blueprint} cell` : "cell"));
  const summary = h("small", {}, room.length > 0 && `Headroom: ${room.join(", ")}`);
  const grid = pager.show(cells, (visible) => h("div", { class: "cells" }, visible.map(cellCard)));
  const element = h("section", { "aria-label": name }, row(icon("globe"), h("h2", {}, name), summary), grid);
  // Small regions share a row.
  element.style.flex = `${cells.length} 1 ${cells.length * (CARD_WIDTH + 16) - 16}px`;
  return element;
}

/** @param {CellView} cell */
function cellCard(cell) {
  const zones = Array.from(
    Map.groupBy(cell.members, (node) => node.az),
    ([zone, nodes]) => {
      const marks = nodes.map(({ name, label, tone }) => {
        const title = `${name}: ${label}`;
        const symbol = icon(tone === "good" ? "server" : tone === "neutral" ? "clock" : "alert");
        return h("span", { class: tone, role: "img", title, "aria-label": title }, symbol);
      });
      return h("div", {}, marks, zone);
    },
  );
  const nextStep = `Next step: ${cell.next}`.replace(/^Next step: (nothing|continue): /, "");
  const hosts = cell.hosts?.hostsOf(cell.cell) ?? [];
  const neighbours = cell.hosts?.neighboursOf(cell.cell) ?? [];
  const sharing = neighbours.length > 0 && ` · Shared with ${neighbours.join(", ")}`;
  return h(
    "article",
    { class: "card", "aria-label": `Cell ${cell.cell}` },
    h("header", { class: "row" }, h("h3", {}, cellLink(cell.cell)), certificateBadge(cell), stateBadge(cell)),
    zones.length > 0 && h("div", { class: "zones" }, zones),
    hosts.length > 0 && h("small", {}, `Hosts: ${hosts.join(", ")}`, sharing),
    isInService(cell) && gauges(cell),
    (cell.down || cell.state !== "active") && h("small", {}, message(cell.down ?? nextStep)),
    h("footer", {}, h("small", {}, `Blueprint ${cell.blueprint}`), h("small", {}, cell.build)),
  );
}
