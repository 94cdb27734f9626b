// The operator's page for hosts and disks. A development fleet has no hosts, so the tests supply the list.

import assert from "node:assert/strict";
import { checkPage, follow, journey, press, see, setUp, signInAsOperator, submit } from "./support/console.mjs";
import { checkVisibleOnPhone, rowsOf, shownCommand } from "./support/operator.mjs";

const GIB = 2 ** 30;

setUp();

/** Returns a host with a node of c1, a node of c2 and an unused disk. */
function host(name, number) {
  const [az, address] = [`az-${name[0]}`, `10.0.${number}.1`];
  const [first, second] = [`c1-${number}`, `c2-${number}`];
  const disk = (path, nodes) => ({ path, free_bytes: 600 * GIB, total_bytes: 900 * GIB, rotational: false, nodes });
  const allocation = (path, bytes) => ({ disks: [{ path, bytes }], memory_bytes: 8 * GIB, endpoint_slot: 0 });
  return {
    name,
    az,
    address,
    roles: { control_plane: true, router: true },
    state: "serving",
    waits_for: [],
    build: "0.1.0+509be94f3a00",
    nodes: ["c1", "c2"].map((cell) => ({ cell, requested: 1_800_000_000_000, node: { node: number, az } })),
    allocations: {
      [first]: allocation("/var/lib/bulkhead", 200 * GIB),
      [second]: allocation("/var/lib/bulkhead/disks/d1", null),
    },
    machine: { id: null, cores: 16, memory_bytes: 64 * GIB, syncs_per_second: 900, write_bytes_per_second: GIB },
    report: {
      disks: [
        disk("/var/lib/bulkhead", []),
        disk("/var/lib/bulkhead/disks/d1", [second]),
        disk("/var/lib/bulkhead/disks/d2", []),
      ],
      processes: ["control-plane", "router", "worker", first, second].map((process) => ({ name: process })),
    },
  };
}

async function supplyHosts(page) {
  const hosts = ["a1", "b1", "c1"].map((name, i) => host(name, i + 1));
  await page.route("**/v1/hosts", (route) => route.fulfill({ json: hosts }));
  return hosts;
}

journey("hosts show their roles and disks, and one that does not report comes first", async (page) => {
  const hosts = await supplyHosts(page);
  Object.assign(hosts[1], { state: "silent", report: null, replaced_by: "b2" });
  await signInAsOperator(page, "operator/hosts");

  await see(page.getByRole("region", { name: "a1", exact: true }), "Control plane, Router, Worker");
  await see(rowsOf(page, "Disks of a1", "c1-1 (share of 200 GiB)"), "of 900 GiB");
  await see(rowsOf(page, "Disks of a1", "disks/d1"), "c2-1 (whole disk)");
  await see(rowsOf(page, "Disks of a1", "disks/d2"), "Unused");
  await see(page.getByRole("group", { name: "Unused disks" }), "2 of 6");

  assert.match(await page.getByRole("region").first().innerText(), /^b1.*Not reporting.*Being replaced by\s+b2/s);
  await see(rowsOf(page, "Disks of b1", "disks/d1"), "Unknown");
  await checkPage(page, "operator-hosts");
  await checkVisibleOnPhone(page, "Free");

  await press(page, "Replace b1");
  await see(page.getByRole("dialog"), "sudo bulkhead host replace b1");
  await checkPage(page, "operator-host-replace");
});

journey("a host is drained by keyboard, shows what it waits for, and is resumed", async (page) => {
  const [first] = await supplyHosts(page);
  const results = {
    drain: { state: "waiting", waits_for: ["waiting for the other nodes of cell c1 to be ready"] },
    resume: { state: "serving", waits_for: [] },
  };
  for (const [action, result] of Object.entries(results)) {
    await page.route(`**/v1/hosts/a1/${action}`, (route) => route.fulfill({ json: Object.assign(first, result) }));
  }
  await signInAsOperator(page, "operator/hosts");

  await page.getByRole("button", { name: "Drain a1" }).press("Enter");
  assert.deepEqual(await shownCommand(page), ["host", "drain", "a1"]);
  await see(page, "Requires the operator role");
  await page.getByRole("button", { name: "Drain host" }).press("Enter");
  await see(page, "Waiting for the other nodes of cell c1");

  await press(page, "Resume a1");
  assert.deepEqual(await shownCommand(page), ["host", "resume", "a1"]);
  await submit(page, "Resume host");
  await see(page.getByRole("group", { name: "Hosts serving" }), "3 of 3");
});

journey("the fleet and cell pages name the hosts, and the cells that share them", async (page) => {
  await supplyHosts(page);
  await signInAsOperator(page);
  await see(page.getByRole("article", { name: "Cell c1" }), "Hosts: a1, b1, c1 · Shared with c2");

  await follow(page, "c1");
  await see(page.getByRole("region", { name: "Status" }), "Shares hosts with");
  await checkPage(page, "operator-cell-hosts");
  await follow(rowsOf(page, "Nodes", "c1-2"), "b1");
  await see(rowsOf(page, "Disks of b1"), "c1-2");
  assert.equal(await page.getByRole("region").count(), 1);
});

journey("a fleet without hosts says so", async (page) => {
  await signInAsOperator(page);
  await follow(page, "Hosts and disks");
  await see(page, "This fleet has no hosts");
  await checkPage(page, "operator-no-hosts");
});
