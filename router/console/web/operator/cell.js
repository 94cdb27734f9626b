// A cell: its state, problems, nodes, disks, load and jobs.

import { h } from "../lib/dom.js";
import { unlessAbsent } from "../lib/errors.js";
import { dateTime } from "../lib/format.js";
import { href } from "../lib/navigation.js";
import { badge, card, columns, facts, row } from "../ui/layout.js";
import { notice, poll } from "../ui/states.js";
import { table } from "../ui/table.js";
import { drainCell } from "./actions/cells.js";
import { actionButton } from "./actions/dialog.js";
import { get, variant } from "./api.js";
import { cellPage } from "./parts/cell-page.js";
import { cellLink, certificateBadge, gauges, isInService, nodeStates, stateBadge } from "./parts/cells.js";
import { hostLink, watchHosts } from "./parts/hosts.js";
import { diskTable, jobTable, loadCards, noNodes } from "./parts/nodes.js";
import { problemList } from "./parts/problems.js";
import { spaceTable } from "./parts/space.js";
import { commaSeparated, message, unknown, words } from "./parts/text.js";
import { timeline } from "./parts/timeline.js";

/** @import { HostMap } from "./parts/hosts.js" */
/** @import { Cell, FleetCell } from "./types.js" */

/** @param {import("../lib/navigation.js").Route} route */
export default function cell({ params: { cell: id }, query, signal }) {
  if (query.get("tab") === "jobs") {
    const jobs = poll(signal, async () => jobTable(id, await get("cells/{id}/jobs", { id, signal })));
    return cellPage(id, "Jobs", card({ title: "Background jobs", description: "Failing jobs come first." }, jobs));
  }
  const hostMap = watchHosts(signal);
  const summary = poll(signal, () => overview(id, hostMap(), signal));
  const disks = poll(signal, async () => {
    const { nodes } = await get("cells/{id}/storage", { id, signal });
    const description = "The undo log and garbage are freed when uploads need the space.";
    return h(
      "div",
      { class: "overview" },
      card({ title: "Space", description }, spaceTable(id, nodes)),
      card({ title: "Disks" }, diskTable(id, nodes)),
    );
  });
  const load = poll(signal, async () => loadCards(id, (await get("cells/{id}/load", { id, signal })).nodes));
  return cellPage(id, "Overview", summary, disks, load);
}

/**
 * @param {string} id
 * @param {Promise<HostMap | undefined>} hostMap
 * @param {AbortSignal} signal
 */
async function overview(id, hostMap, signal) {
  const [record, fleet, health, hosts] = await Promise.all([
    get("cells/{id}", { id, signal }),
    get("fleet", { signal }),
    get("health", { signal }),
    hostMap,
  ]);
  const observed = fleet.cells.find((one) => one.cell === id);
  if (!observed) throw new Error(`Cell ${id} is not in the fleet.`);
  const nodes = nodeStates(observed, record.nodes, health.problems);
  const subjects = [`cell ${id}`, ...nodes.map(({ name }) => `node ${name}`)];
  const problems = health.problems.filter(({ subject }) => subjects.includes(subject));
  /** @param {{name: string}} node */
  function hostOf({ name }) {
    const host = hosts?.hostOf(name);
    return host ? hostLink(host) : unknown();
  }
  const nodeTable = table(nodes, {
    label: "Nodes",
    empty: noNodes(),
    columns: [
      { title: "Node", cell: (node) => node.name },
      ...(hosts ? [{ title: "Host", cell: hostOf }] : []),
      { title: "Zone", cell: (node) => node.az },
      { title: "Address", optional: true, cell: (node) => node.s3 },
      { title: "State", cell: (node) => badge(node.label, node.tone) },
    ],
  });
  const actions = h("a", { class: "button", href: href(["operator", "accounts"], { search: id }) }, "Show accounts");
  return h(
    "div",
    { class: "overview" },
    problems.length > 0 && card({ title: "Problems" }, problemList(problems)),
    record.operation !== null && (await unfinishedOperation(record.operation, signal)),
    columns(statusCard(record, observed, hosts), card({ title: "Nodes" }, nodeTable)),
    isInService(record) && card({ title: "Used or reserved capacity", actions }, gauges(observed)),
  );
}

/**
 * @param {Cell} record
 * @param {FleetCell} observed
 * @param {HostMap} [hosts]
 */
function statusCard(record, observed, hosts) {
  const neighbours = hosts?.neighboursOf(record.cell) ?? [];
  const { cell: id, replacement } = record;
  const canDrain = isInService(record) && !observed.drain_running;
  return card(
    { title: "Status", actions: canDrain && actionButton("Drain", () => drainCell(id), { kind: "danger" }) },
    facts({
      State: row(stateBadge(observed), certificateBadge(record)),
      "Next step": message(observed.next),
      Replacement: replacement !== null && `${id}-${replacement.old} by ${id}-${replacement.new}: ${replacement.step}`,
      Region: record.region,
      "Shares hosts with": neighbours.length > 0 && commaSeparated(neighbours.map(cellLink)),
      Blueprint: record.blueprint,
      Build: observed.build ?? unknown(),
      Created: dateTime(record.created_at),
    }),
  );
}

/**
 * @param {number} id
 * @param {AbortSignal} signal
 */
async function unfinishedOperation(id, signal) {
  const operation = await unlessAbsent(get("operations/{id}", { id, signal }), "not_found");
  if (!operation || operation.state === "succeeded") return undefined;
  const { name, why } = variant(operation.state);
  const actions = badge(words(name), why ? "bad" : "info");
  const heading = { title: words(operation.kind), description: `Started by ${operation.by}`, actions };
  return card(heading, why && notice("bad", message(why)), timeline(operation));
}
