// The hosts of the fleet, with their roles and disks.

import { h } from "../lib/dom.js";
import { bytes, count } from "../lib/format.js";
import { input } from "../ui/forms.js";
import { badge, card, facts, page, stats } from "../ui/layout.js";
import { empty, notice, poll } from "../ui/states.js";
import { table } from "../ui/table.js";
import { hostButtons } from "./actions/hosts.js";
import { cellLink } from "./parts/cells.js";
import { hostLink, listHosts, nodeName } from "./parts/hosts.js";
import { Pager, sum } from "./parts/lists.js";
import { commaSeparated, detailed, message, unknown, words } from "./parts/text.js";

/** @import { Host, HostDisk } from "./types.js" */
/** @typedef {{path: string, report?: HostDisk, users: string[]}} Disk */

const HOSTS_PER_PAGE = 12;
const NO_HOSTS =
  "Hosts are the machines of a fleet that was created with `bulkhead init`. This fleet runs on one machine, or on " +
  "machines that Terraform created. The page of each cell shows its disks.";

/** @type {Record<string, [label: string, tone: import("../ui/layout.js").Tone]>} */
const STATES = {
  serving: ["Serving", "good"],
  silent: ["Not reporting", "bad"],
  waiting: ["Waiting", "warn"],
  starting: ["Starting", "info"],
  stopping: ["Stopping", "info"],
  drained: ["Drained", "warn"],
};

/** @param {import("../lib/navigation.js").Route} route */
export default function hostsPage({ query, signal }) {
  const filter = input({ type: "search", size: 14, value: query.get("search"), placeholder: "Filter hosts" });
  filter.ariaLabel = "Filter hosts";
  const pager = new Pager(HOSTS_PER_PAGE);

  const overview = poll(signal, async () => {
    const hosts = await listHosts(signal);
    filter.hidden = !hosts;
    if (!hosts) return card({}, empty({ title: "This fleet has no hosts", text: message(NO_HOSTS), icon: "server" }));

    const matches = search(hosts, filter.value.trim().toLowerCase());
    const none = empty({ title: "No matching hosts", text: "Filter by a host's name, zone, address or cell." });
    const list = matches.length > 0 ? pager.show(matches, (visible) => visible.map(hostCard)) : card({}, none);
    return h("div", { class: "overview" }, headlines(hosts), list);
  });
  filter.addEventListener("input", overview.reload);
  return page({ title: "Hosts and disks", actions: filter }, overview);
}

/**
 * Hosts that need attention come first, so that they are on the first page.
 * @param {Host[]} hosts
 * @param {string} text
 */
function search(hosts, text) {
  /** @param {Host} host */
  const terms = (host) => [host.name, host.az, host.address, ...host.nodes.map(nodeName)].join(" ").toLowerCase();
  /** @param {Host} host */
  const urgency = (host) => Number(host.state !== "serving" || host.waits_for.length > 0);

  const named = hosts.filter((host) => host.name === text);
  const matches = named.length > 0 ? named : hosts.filter((host) => terms(host).includes(text));
  return matches.sort((a, b) => urgency(b) - urgency(a) || a.name.localeCompare(b.name, "en", { numeric: true }));
}

/** @param {Host[]} hosts */
function headlines(hosts) {
  const serving = hosts.filter((host) => host.state === "serving").length;
  const silent = hosts.filter((host) => !host.report).length;
  const note = silent > 0 && `Without ${count(silent, "host that is", "hosts that are")} not reporting`;
  const disks = hosts.flatMap(disksOf).filter((disk) => disk.report);
  const free = sum(disks.map((disk) => disk.report?.free_bytes ?? 0));
  return stats([
    { label: "Hosts serving", value: `${serving} of ${hosts.length}` },
    { label: "Free space", value: bytes(free), detail: note },
    { label: "Unused disks", value: `${disks.filter(isUnused).length} of ${disks.length}`, detail: note },
  ]);
}

/** @param {Host} host */
function hostCard(host) {
  const { cores, memory_bytes: memory } = host.machine;
  const cells = [...new Set(host.nodes.map((node) => node.cell))];
  const blockers = host.waits_for.map((blocker) => h("p", {}, message(blocker)));
  return card(
    { title: host.name, description: `${host.az} · ${host.address}`, actions: hostButtons(host) },
    blockers.length > 0 && notice("warn", blockers),
    facts({
      State: badge(...(STATES[host.state] ?? [words(host.state)])),
      "Being replaced by": host.replaced_by && hostLink(host.replaced_by),
      Roles: roles(host).join(", ") || "None",
      Cells: cells.length > 0 ? commaSeparated(cells.map(cellLink)) : "None",
      Hardware: `${count(cores, "core")}, ${bytes(memory)} of memory`,
      Build: host.build,
    }),
    table(disksOf(host), {
      label: `Disks of ${host.name}`,
      empty: h("p", { class: "muted" }, "The host has not reported its disks."),
      columns: [
        { title: "Disk", kind: "text", cell: ({ path }) => path },
        { title: "Free", cell: ({ report }) => (report ? freeSpace(report) : unknown("The disk is not reported.")) },
        { title: "Used by", kind: "text", cell: (disk) => (isUnused(disk) ? badge("Unused", "info") : users(disk)) },
      ],
    }),
  );
}

/** @param {Host} host */
function roles({ roles: { control_plane: hasControlPlane, router }, report }) {
  const hasWorker = hasControlPlane || report?.processes.some(({ name }) => name === "worker");
  return [hasControlPlane && "Control plane", router && "Router", hasWorker && "Worker"].filter(Boolean);
}

/**
 * Lists the disks that the host reports, and those that its nodes have but the host does not report.
 * @param {Host} host
 * @returns {Disk[]}
 */
function disksOf({ allocations = {}, nodes, report }) {
  const reported = report?.disks ?? [];
  const shares = Object.entries(allocations).flatMap(([node, { disks }]) => disks.map((disk) => ({ ...disk, node })));
  const paths = new Set([...reported, ...shares].map(({ path }) => path));
  // An older control plane reports no allocations. Its nodes always use the first disk.
  const unallocated = nodes.map(nodeName).filter((node) => !(node in allocations));

  return Array.from(paths, (path, position) => {
    const disk = reported.find((one) => one.path === path);
    const own = shares.filter((share) => share.path === path);
    const others = [...(disk?.nodes ?? []), ...(position === 0 ? unallocated : [])];
    const users = [
      ...own.map(({ node, bytes: size }) => `${node} (${size === null ? "whole disk" : `share of ${bytes(size)}`})`),
      ...others.filter((node) => !own.some((share) => share.node === node)).map((node) => `Data of ${node}`),
    ];
    return { path, report: disk, users };
  });
}

/** @param {Disk} disk */
function isUnused(disk) {
  return disk.users.length === 0;
}

/** @param {Disk} disk */
function users(disk) {
  return disk.users.map((user) => h("div", {}, user));
}

/** @param {HostDisk} disk */
function freeSpace({ free_bytes: free, total_bytes: total }) {
  return detailed(bytes(free), total > 0 && `of ${bytes(total)}`);
}
