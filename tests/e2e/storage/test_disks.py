"""Disks that are added, lost and replaced while their nodes run. A directory stands for each mount point."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.fleet import blueprint, one_cell, wait
from support.signals import metrics
from support.storage import SHARED_DEVICE, mount, records

small_extents = blueprint(extent_bytes=16 << 20)


def disks(fleet, node):
    """The node's data disks, by mount point."""
    return {
        Path(disk["path"]).parent: disk
        for disk in fleet.json("disk", "list", node)[0]["disks"]
        if not disk["has_index"]
    }


def states(fleet, node):
    return {path: disk["state"] for path, disk in disks(fleet, node).items()}


def wait_for_copies(fleet, cell, count):
    def is_complete(node):
        return (
            not node["redundancy"]
            and sum(disk["chunks"] for disk in node["disks"] if disk["state"] == "healthy") >= count
        )

    wait("all copies", lambda: all(map(is_complete, fleet.json("disk", "list", cell))))


def service_gauges(fleet, node, value):
    lines = metrics(fleet, node).splitlines()
    return [line for line in lines if line.startswith("bulkhead_disk_in_service") and line.endswith(f" {value}")]


def token(fleet, role):
    file = Path(fleet.dir, role)
    file.write_text(fleet.json("token", "create", "--name", role, "--role", role)["token"])
    return "--token-file", file


def check_refusals(fleet, node, other_node, used):
    empty, occupied, alias = mount(fleet, "empty"), mount(fleet, "occupied"), Path(fleet.dir, "alias")
    (occupied / "notes.txt").write_text("keep")
    alias.symlink_to(used)
    for words, reason in [
        ((node, empty), "no file system is mounted"),
        ((node, empty / "absent", SHARED_DEVICE), "No such file"),
        ((node, "relative", SHARED_DEVICE), "absolute"),
        ((node, occupied, SHARED_DEVICE), "notes.txt"),
        ((node, used, SHARED_DEVICE), "already"),
        ((node, alias, SHARED_DEVICE), "not empty"),
        ((other_node, used, SHARED_DEVICE), "not empty"),
        (("c1-9", empty, SHARED_DEVICE), "no node c1-9"),
        ((node, empty, SHARED_DEVICE, *token(fleet, "read-only")), "role"),
    ]:
        assert reason in fleet.fails("disk", "add", *words), words
    assert [path.name for path in empty.iterdir()] == ["lost+found"]
    index = fleet.json("disk", "list", node)[0]["disks"][0]["path"]
    assert "node replace" in fleet.fails("disk", "replace", node, index, "--with", empty, SHARED_DEVICE, "--lost")
    assert "in service" in fleet.fails("disk", "replace", node, used, SHARED_DEVICE, "--lost")


@one_cell
@small_extents
def test_disks_are_added_lost_and_replaced_without_a_restart(fleet):
    account = fleet.account("a")
    account.bucket("data")
    cell = account.cell()
    node, (first, second, third) = f"{cell}-1", (mount(fleet, name) for name in "abc")
    run_file = Path(fleet.data, "run", f"{node}.json")
    process = run_file.read_text()
    for path in (first, second):
        fleet.run("disk", "add", node, path, SHARED_DEVICE)
    check_refusals(fleet, node, f"{cell}-2", first)
    wait("the labels", lambda: all((path / node / "label.json").exists() for path in (first, second)))
    bodies, stop = account.fill("data", 40, 50_000), threading.Event()
    assert all(disk["chunks"] for disk in disks(fleet, node).values())

    def load():
        while not stop.wait(0.1):
            written = account.fill("data", 3, 50_000, f"{len(bodies)}-")
            account.assert_holds("data", written)
            bodies.update(written)

    with ThreadPoolExecutor() as pool:
        loading = pool.submit(load)
        try:
            shutil.rmtree(first / node)
            wait("health", lambda: f"disk {first / node} is missing" in fleet.run("health", check=False).output)
        finally:
            stop.set()
        loading.result()
    assert [str(first) in line for line in service_gauges(fleet, node, "0")] == [True]
    wait_for_copies(fleet, cell, len(bodies))

    fleet.run("disk", "replace", node, first, SHARED_DEVICE)
    wait_for_copies(fleet, cell, len(bodies))
    files = set((second / node).iterdir())
    fleet.run("disk", "replace", node, second, "--with", third, SHARED_DEVICE)
    assert states(fleet, node) == {first: "healthy", third: "healthy"}
    assert [str(second) in line for line in service_gauges(fleet, node, "NaN")] == [True]
    bodies |= account.fill("data", 40, 50_000, "late")
    wait_for_copies(fleet, cell, len(bodies))
    assert files <= set((second / node).iterdir()) and run_file.read_text() == process
    audit = fleet.run("audit", "--what", "disk").output
    assert f"disk {first} on node {node}" in audit and f"{second} with {third}" in audit

    fleet.run("node", "kill", node)
    fleet.run("node", "start", node)
    wait("the disks", lambda: states(fleet, node) == {first: "healthy", third: "healthy"})
    before = disks(fleet, node)
    fleet.run("node", "stop", f"{cell}-2")
    assert f"{cell}-2 did not report" in fleet.fails("disk", "list", cell)
    account.assert_holds("data", bodies)
    account.fill("data", 40, 50_000, "last")
    assert all(disk["chunks"] > before[path]["chunks"] for path, disk in disks(fleet, node).items())


@one_cell
@small_extents
def test_a_disk_with_a_last_copy_is_not_replaced_silently(fleet):
    account = fleet.account("a")
    account.bucket("data")
    cell = account.cell()
    nodes = [f"{cell}-{number}" for number in (1, 2, 3)]
    for node in nodes:
        for name in "abc":
            fleet.run("disk", "add", node, mount(fleet, node + name), SHARED_DEVICE)
    bodies = account.fill("data", 40, 50_000)
    wait_for_copies(fleet, cell, len(bodies))

    fleet.run("disk", "add", nodes[1], mount(fleet, "unused"), SHARED_DEVICE)
    mounts, away, spare = (Path(fleet.dir, name) for name in ("mounts", "away", "spare"))
    spare.mkdir()
    # A running node serves its open files until it notices the loss, so the others could still repair from it.
    for node in nodes[1:]:
        fleet.run("node", "kill", node)
    mounts.rename(away)
    wait("the first loss", lambda: set(states(fleet, nodes[0]).values()) == {"missing"})
    for node in nodes[1:]:
        fleet.run("node", "start", node)
    wait("the loss", lambda: all(set(states(fleet, node).values()) == {"missing"} for node in nodes))
    replace = ("disk", "replace", nodes[0], mounts / f"{nodes[0]}a", "--with", spare, SHARED_DEVICE)
    assert "last copy" in fleet.fails(*replace)
    assert "role" in fleet.fails(*replace, "--lost", *token(fleet, "operator"))
    fleet.run(*replace, "--lost")

    assert not mounts.exists(), "a node must not write below an unmounted mount point"
    away.rename(mounts)
    fleet.run("disk", "add", nodes[0], mounts / f"{nodes[0]}a", SHARED_DEVICE, "--reuse")
    assert disks(fleet, nodes[0])[mounts / f"{nodes[0]}a"]["chunks"]
    wait("the return", lambda: all(set(states(fleet, node).values()) == {"healthy"} for node in nodes))
    wait_for_copies(fleet, cell, len(bodies))
    account.assert_holds("data", bodies)


@one_cell
@small_extents
def test_replaced_disk_is_read_if_the_other_copies_turn_out_to_be_damaged(fleet, account):
    old, new = mount(fleet, "old"), mount(fleet, "new")
    fleet.run("disk", "add", "c1-1", old, SHARED_DEVICE)
    account.bucket("data")
    bodies = account.fill("data", 20, 50_000)
    wait_for_copies(fleet, "c1", len(bodies))
    on_old = {record.blob for record in records(fleet, account) if old in record.extent.resolve().parents}
    assert on_old
    for record in records(fleet, account):
        if record.blob in on_old and old not in record.extent.resolve().parents:
            record.corrupt()

    # Without --lost, the command would be refused if the repair found the damage first.
    fleet.run("disk", "replace", "c1-1", old, "--with", new, SHARED_DEVICE, "--lost")
    wait_for_copies(fleet, "c1-1", len(bodies))
    shutil.rmtree(old)
    account.assert_holds("data", bodies)
