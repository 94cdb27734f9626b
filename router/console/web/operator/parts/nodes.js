// The disks, load and jobs that the nodes of a cell report. A node that does not respond is never left out silently.

import { h } from "../../lib/dom.js";
import { bytes, number } from "../../lib/format.js";
import { badge, card, columns, meter, timeAgo } from "../../ui/layout.js";
import { empty, notice } from "../../ui/states.js";
import { table } from "../../ui/table.js";
import { variant } from "../api.js";
import { accountLink } from "./accounts.js";
import { sum } from "./lists.js";
import { detailed, message, milliseconds, unknown, words } from "./text.js";

/** @import { Job, NodeAnswer, NodeDisk, NodeJobs, NodeLoad, NodeStorage } from "../types.js" */

const ACCOUNTS_SHOWN = 10;

export function noNodes() {
  return empty({ title: "No nodes are reporting", text: "Nodes appear here once they are running.", icon: "server" });
}

/**
 * @param {string} cell
 * @param {NodeAnswer[]} nodes
 */
function silentNodes(cell, nodes) {
  const names = nodes.filter((one) => one.unreachable).map(({ node }) => `${cell}-${node}`);
  return names.length > 0 && notice("warn", `This list is incomplete, because ${names.join(", ")} did not respond.`);
}

/**
 * @param {string} cell
 * @param {NodeStorage[]} nodes
 */
export function diskTable(cell, nodes) {
  const rows = nodes.flatMap(({ node, slow, storage }) => (storage ? { ...storage, node, slow } : []));
  /** @param {(typeof rows)[number]} row */
  function condition({ disk, slow }) {
    const { name, why } = variant(disk.condition);
    if (name !== "healthy") return detailed(badge(words(name), "bad"), why);
    if (disk.full) return badge("Full", "bad");
    return slow.length > 0 ? detailed(badge("Slow", "warn"), slow.join("; ")) : badge("Healthy", "good");
  }
  const disks = table(rows, {
    label: "Disks",
    empty: noNodes(),
    columns: [
      { title: "Node", cell: ({ node }) => `${cell}-${node}` },
      { title: "Condition", kind: "text", cell: condition },
      {
        title: "Free",
        kind: "number",
        cell: ({ disk }) => (disk.free_bytes === null ? unknown() : bytes(disk.free_bytes)),
      },
      { title: "Live data", kind: "number", cell: ({ extents }) => bytes(sum(extents.map(({ live }) => live))) },
      { title: "Reclaimable", kind: "number", cell: ({ extents }) => bytes(sum(extents.map(({ dead }) => dead))) },
      { title: "Missing chunks", kind: "number", cell: ({ missing }) => number(missing) },
      { title: "Corrupt chunks", kind: "number", cell: ({ corrupt }) => number(corrupt) },
      {
        title: "Last scrub",
        kind: "number",
        cell: ({ scrub }) => (scrub.whole_since ? timeAgo(scrub.whole_since) : "Not yet"),
      },
    ],
  });
  const each = rows.flatMap(({ node, disks = [] }) => disks.map((disk) => ({ ...disk, node: `${cell}-${node}` })));
  return [silentNodes(cell, nodes), disks, each.some((disk) => !disk.has_index) && eachDisk(each)];
}

/** @param {(NodeDisk & { node: string })[]} disks */
function eachDisk(disks) {
  /** @param {NodeDisk} disk */
  function condition({ state, why, full }) {
    if (state === "healthy") return full ? badge("Full", "warn") : badge("Healthy", "good");
    return detailed(badge(words(state), ["slow", "starting"].includes(state) ? "warn" : "bad"), why ?? undefined);
  }
  return table(disks, {
    label: "Each disk",
    empty: noNodes(),
    columns: [
      { title: "Node", cell: ({ node }) => node },
      { title: "Disk", kind: "text", cell: ({ path, has_index }) => (has_index ? `${path} (index)` : path) },
      { title: "Condition", kind: "text", cell: condition },
      { title: "Free", kind: "number", cell: ({ free_bytes: free }) => (free === null ? unknown() : bytes(free)) },
      { title: "Live data", kind: "number", cell: ({ live_bytes }) => bytes(live_bytes) },
      {
        title: "Read p99",
        kind: "number",
        cell: ({ read }) => (read.samples > 0 ? milliseconds(read.p99_microseconds / 1000) : "No reads"),
      },
    ],
  });
}

/**
 * @param {string} cell
 * @param {NodeLoad[]} nodes
 */
export function loadCards(cell, nodes) {
  const rows = nodes.flatMap(({ node, load }) => (load ? { ...load, node } : []));
  const loads = table(rows, {
    label: "Load",
    empty: noNodes(),
    columns: [
      { title: "Node", cell: ({ node }) => `${cell}-${node}` },
      { title: "Busy", cell: (row) => meter("Share of the concurrency limit", row.held_units / row.limit_units) },
      { title: "Waiting", kind: "number", cell: ({ queued }) => number(queued) },
      { title: "Answered", kind: "number", cell: ({ answered }) => number(answered) },
      { title: "Refused", kind: "number", cell: ({ refused }) => number(sum(Object.values(refused))) },
    ],
  });
  const accounts = rows.length > 0 ? noisiestAccounts(rows.flatMap((row) => row.accounts)) : noNodes();
  const description = "The last two minutes. One unit is the work of a 4 KiB read.";
  return columns(
    card({ title: "Load", description: "Requests since each node started." }, silentNodes(cell, nodes), loads),
    card({ title: "Noisiest accounts", description }, silentNodes(cell, nodes), accounts),
  );
}

/** @param {import("../types.js").AccountLoad[]} reports */
function noisiestAccounts(reports) {
  const byAccount = Map.groupBy(reports, (report) => report.account);
  const rows = Array.from(byAccount, ([account, own]) => ({
    account,
    units: sum(own.map((report) => report.units)),
    waited: sum(own.map((report) => report.waited_ms)),
    refused: sum(own.map((report) => report.refused)),
  }));
  rows.sort((a, b) => b.waited - a.waited || b.refused - a.refused || b.units - a.units);
  return table(rows.slice(0, ACCOUNTS_SHOWN), {
    label: "Noisiest accounts",
    empty: empty({ title: "No recent requests", icon: "pulse" }),
    columns: [
      { title: "Account", kind: "text", cell: ({ account }) => accountLink(account) },
      { title: "Units", kind: "number", cell: ({ units }) => number(units) },
      { title: "Time queued", kind: "number", cell: ({ waited }) => milliseconds(waited) },
      { title: "Refused", kind: "number", cell: ({ refused }) => number(refused) },
    ],
  });
}

/**
 * @param {string} cell
 * @param {NodeJobs[]} nodes
 */
export function jobTable(cell, nodes) {
  const rows = nodes.flatMap(({ node, jobs }) => jobs?.jobs.map((job) => ({ ...job, node })) ?? []);
  rows.sort((a, b) => b.failures - a.failures || a.job.localeCompare(b.job));
  const jobs = table(rows, {
    label: "Jobs",
    empty: noNodes(),
    columns: [
      { title: "Job", cell: ({ job }) => h("strong", {}, words(job)) },
      { title: "Node", cell: ({ node }) => `${cell}-${node}` },
      { title: "State", cell: jobBadge },
      { title: "Last step", optional: true, cell: (job) => (job.last_step ? timeAgo(job.last_step) : "Not yet") },
      { title: "Progress", kind: "text", cell: jobProgress },
    ],
  });
  return [silentNodes(cell, nodes), jobs];
}

/** @param {Job} job */
function jobBadge({ failures, state }) {
  return failures > 0 ? badge("Failing", "bad") : badge(words(state), state === "working" ? "info" : "neutral");
}

/** @param {Job} job */
function jobProgress({ doing = "", progress, failures, last_error: error }) {
  const counts = Object.entries(progress).map(([name, value]) => `${words(name)}: ${number(value)}`);
  return detailed(message(failures > 0 && error ? error.why : doing), counts.join(" · "));
}
