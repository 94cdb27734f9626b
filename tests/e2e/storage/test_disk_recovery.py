"""Intact data on disks that are unmounted, are read-only, or have lost their node."""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from support.coded import MIB, Cell, coded
from support.fleet import DEADLINE_SECONDS, one_cell, wait
from support.namespaces import require_namespaces
from support.storage import SHARED_DEVICE, damaged, is_unreadable, mount

pytestmark = one_cell
WAIT = ("--wait", DEADLINE_SECONDS)


@pytest.fixture
def cell(fleet):
    return Cell(fleet, "c1")


@pytest.fixture
def shards(account, cell):
    """An object that exists only as shards."""
    account.bucket("data")
    bodies = account.fill("data", 1, 2 * MIB)
    cell.wait_for_shards_only(2 * MIB)
    return bodies


@coded
def test_replacement_node_adopts_the_data_disks_of_its_predecessor(fleet, account, cell, shards):
    first, second = cell.disks("c1-1")
    wait("the labels", lambda: (first / "label.json").exists() and (second / "label.json").exists())
    fleet.run("node", "kill", "c1-1")
    shutil.rmtree(Path(fleet.data, "cells/c1/1/data"))
    adopt = ("disk", "add", "--reuse", SHARED_DEVICE)
    wait("the refusal", lambda: "still a member" in fleet.fails(*adopt, "c1-2", first))

    # Three shards remain in service, so the object needs both disks.
    cell.nodes.remove("c1-1")
    for node, disk in cell.destroy_disks(2, 1):
        fleet.run("disk", "remove", node, disk, "--lost")
    fleet.run("node", "replace", "c1-1", "--wait", 0)
    wait("the warning", lambda: "c1-1 is being replaced" in fleet.run("health", "--json", check=False).stdout)
    assert "Replaced node" in fleet.fails("node", "replace", "c1-1", "--lost", *WAIT)
    assert is_unreadable(account, "k0")

    assert "successor c1-4" in fleet.fails(*adopt, "c1-2", first)
    label = json.loads((first / "label.json").read_text())
    foreign = mount(fleet, "foreign")
    (foreign / "label.json").write_text(json.dumps(label | {"seal": label["seal"][::-1]}))
    assert "another cell" in fleet.fails(*adopt, "c1-4", foreign)

    fleet.run(*adopt, "c1-4", first)
    # On a host, the new node starts with a directory beside that of the old one.
    shared = mount(fleet, "shared")
    fleet.run("disk", "add", "c1-4", shared, SHARED_DEVICE)
    fleet.run("node", "stop", "c1-4")
    second.rename(shared / "c1-1")
    fleet.run("node", "start", "c1-4")
    wait("the adoption", lambda: not (shared / "c1-1/label.json").exists())
    shutil.rmtree(shared / "c1-1")
    account.assert_holds("data", shards)

    fleet.run("node", "kill", "c1-4")
    fleet.run("node", "start", "c1-4")
    wait("the end of the report", lambda: damaged(fleet) == [])
    wait("the disks", lambda: set(cell.disks("c1-4").values()) == {"healthy"})
    account.assert_holds("data", shards)


@coded
def test_read_only_disks_are_read(fleet, account, cell, shards):
    require_namespaces()
    disks = list(cell.disks("c1-1"))
    fleet.run("node", "kill", "c1-1")
    script = 'mount --bind -o ro "$1" "$1" && mount --bind -o ro "$2" "$2" && shift 2 && exec "$@"'
    node = [f"{fleet.programs}/bulkhead-cell", "--config", Path(fleet.data, "cells/c1/1/config.toml")]

    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script, "sh", *disks, *node]) as process:
        try:
            cell.wait_for_disk("c1-1", disks[0], "failed")
            fleet.run("node", "kill", "c1-2")
            account.assert_holds("data", shards)
            assert "read-only" in fleet.fails("disk", "add", "c1-1", disks[0], SHARED_DEVICE)
        finally:
            process.kill()


@coded
def test_empty_mount_point_stays_empty_and_a_late_disk_takes_writes(fleet, account, cell):
    configured, late = cell.disks("c1-1")
    fleet.run("node", "stop", "c1-1")
    for disk in (configured, late):
        disk.rename(disk.with_suffix(".away"))
        disk.mkdir()
    # A host leaves a disk out of the configuration if it is not mounted yet.
    config = Path(fleet.data, "cells/c1/1/config.toml")
    text, count = re.subn(rf'"{re.escape(str(late))}",?', "", config.read_text())
    assert count == 1
    config.write_text(text)

    fleet.run("node", "start", "c1-1")
    assert wait("the node", lambda: cell.disks("c1-1")) == {configured: "missing", late: "missing"}
    for disk in (configured, late):
        assert list(disk.iterdir()) == []
        disk.with_suffix(".away").rename(disk)
        cell.wait_for_disk("c1-1", disk, "healthy")

    account.bucket("data")
    account.fill("data", 1, 2 * MIB)
    cell.wait_for_shards_only(2 * MIB)
    assert "too few disks" in fleet.fails("disk", "remove", "c1-1", late, "--lost")
