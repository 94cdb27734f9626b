"""Fault injection through a node's admin API, and the checks that keep it away from tenants."""

import time

import pytest
from support.certification import begin_certification
from support.fleet import blueprint, one_cell, wait
from support.processes import AdminError, processes, wait_for_leader, wait_until_ready
from support.traffic import Writer

PAUSE_SECONDS = 4
# Longer than both a signature and the node's mark are valid.
CLOCK_OFFSET_MS = 3600 * 1000
TWO_DISKS = {"hardware.disks": {"count": 2, "bytes": 1 << 40, "bytes_per_second": 1 << 30}}


def is_unresponsive(node):
    try:
        node.admin("GET", "status", timeout=PAUSE_SECONDS / 4)
    except TimeoutError:
        return True
    return False


def disks_out_of_service(node):
    disks = node.admin("GET", "storage")["disks"]
    return [disk["path"] for disk in disks if disk["state"] not in ("healthy", "slow", "suspect")]


def is_fully_redundant(nodes):
    return all(not disks_out_of_service(node) and node.admin("GET", "status")["missing_copies"] == 0 for node in nodes)


@one_cell
def test_cell_accepts_writes_during_an_injected_partition_pause_and_clock_jump(fleet):
    nodes = processes(fleet, cell="c1")
    writers = begin_certification(nodes)
    victim = wait_for_leader(nodes)
    others = [node for node in nodes if node is not victim]
    writer = writers[others[0]]

    victim.inject({"partition": {"from": [node.id for node in others]}})
    wait_for_leader(others)
    wait("a write during the partition", writer.succeeds)
    victim.inject("mend")
    wait_until_ready([victim])

    started_at = time.monotonic()
    victim.inject({"pause": {"ms": PAUSE_SECONDS * 1000}})
    # The node may pause before or after it responds.
    if time.monotonic() - started_at < PAUSE_SECONDS / 2:
        wait("the pause", lambda: is_unresponsive(victim), seconds=PAUSE_SECONDS)
    wait("a write during the pause", writer.succeeds)
    wait_until_ready([victim])

    victim.inject({"clock_jump": {"ms": CLOCK_OFFSET_MS}})
    assert victim.admin("GET", "drill")["clock_offset_ms"] == CLOCK_OFFSET_MS
    for _ in range(3):
        wait("a write while one clock is wrong", writer.succeeds)

    victim.admin("DELETE", "drill")
    assert victim.admin("GET", "drill")["clock_offset_ms"] == 0


@one_cell
def test_cell_with_a_bucket_refuses_certification_and_faults(fleet, account):
    account.bucket("tenant")
    nodes = processes(fleet, cell=account.cell())

    refused = fleet.loadtest("certify", "--cell", account.cell(), "--data", fleet.data, check=False)
    assert refused.returncode != 0 and "only an empty cell can be certified" in refused.stderr

    for fault in ("kill", {"slow_disk": {"ms": 1}}, {"drop_chunks": {"drop": True}}):
        with pytest.raises(AdminError, match="is not marked"):
            nodes[0].inject(fault)
    for node in nodes:
        node.admin("GET", "status")


@blueprint(**TWO_DISKS)
@one_cell
def test_a_lost_disk_returns_after_a_killed_run_and_is_never_taken_from_tenants(fleet, account):
    nodes = processes(fleet, cell=account.cell())
    node, unmarked, _ = nodes
    disk = next(disk["path"] for disk in node.admin("GET", "storage")["disks"] if not disk["has_index"])
    lose_disk = {"lose_disk": {"path": disk}}

    with pytest.raises(AdminError, match="not marked for fault injection"):
        node.inject(lose_disk)
    node.mark("drill")
    with pytest.raises(AdminError, match="not marked for certification"):
        node.inject(lose_disk)

    # A finished run ends its faults, and a killed run leaves its mark to expire.
    for end_run in (lambda: node.inject("mend"), lambda: node.mark(seconds=1)):
        node.mark()
        node.inject(lose_disk)
        assert disks_out_of_service(node) == [disk]
        end_run()
        wait("the disk to return", lambda: is_fully_redundant(nodes))

    node.mark()
    wait("the tenant's bucket", Writer(f"http://{unmarked.addresses['s3']}", account.key, "tenant", size=0).succeeds)
    with pytest.raises(AdminError, match="only an empty cell"):
        node.inject(lose_disk)
    assert disks_out_of_service(node) == []
