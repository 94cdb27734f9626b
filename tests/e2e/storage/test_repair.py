"""Nodes that are lost together, and objects that are damaged on all nodes."""

import json
import os
import re
import shutil
from pathlib import Path

import pytest
from support.fleet import DEADLINE_SECONDS, FAR, NEAR, blueprint, read, wait
from support.signals import count_in_logs
from support.storage import damaged, is_unreadable, repairs


def test_a_damaged_object_is_reported_and_blocks_nothing(fleet):
    account = fleet.account("a")
    account.bucket("data", versions=True)
    account.fill("data", 1, 400_000, "broken")
    home, other, bodies = account.cell(), account.other_cell(), account.fill("data", 4)
    version = account.s3.head_object(Bucket="data", Key="broken0")["VersionId"]
    name = f"data/broken0, version {version}, of account a ({account.id})"
    fleet.backup_target()
    fleet.damage(home)
    assert is_unreadable(account, "broken0")
    wait("health", lambda: name in fleet.run("health", check=False).output)

    wait("the search", lambda: damaged(fleet) == [("data", "broken0", True)])
    assert name in fleet.fails("backup", "start", account.id, "--wait", DEADLINE_SECONDS)
    assert fleet.json("backup", "list")["accounts"][0]["last"]["objects"] == 5

    fleet.run("node", "kill", f"{home}-1")
    output = fleet.fails("node", "replace", "--cell", home, "--node", 1, "--lost", "--wait", DEADLINE_SECONDS)
    assert "Replaced node" in output and name in output

    assert name in fleet.fails("cell", "drain", home, "--wait", DEADLINE_SECONDS)
    assert (account.cell(), fleet.json("cell", "show", home)["accounts"]) == (other, 0)
    account.assert_holds("data", bodies)
    assert is_unreadable(account, "broken0")

    fleet.purge(account)
    assert name in fleet.fails("backup", "restore", account.id, "--wait", DEADLINE_SECONDS)
    account.assert_holds("data", bodies)
    assert is_unreadable(account, "broken0")


def test_a_damaged_object_is_repaired_from_a_backup_or_a_kept_copy(fleet):
    account = fleet.account("a")
    account.bucket("data")
    home, other, bodies = account.cell(), account.other_cell(), account.fill("data", 1, 400_000, "broken")
    fleet.backup_target()
    fleet.run("backup", "start", account.id, "--wait", DEADLINE_SECONDS)

    # A target that is not mounted may still have the object, so a move must not skip it.
    os.rename(fleet.backups, fleet.backups + ".away")
    fleet.damage(home)
    fleet.run("account", "move", account.id, "--to", other, "--wait", 0)
    wait("the failed search", lambda: count_in_logs(fleet, "damaged objects will be retried"))
    assert (damaged(fleet), account.cell()) == ([("data", "broken0", False)], home)
    os.rename(fleet.backups + ".away", fleet.backups)
    wait("the move", lambda: account.cell() == other and "done" in json.dumps(fleet.json("account", "moves")))
    account.assert_holds("data", bodies)

    fleet.run("backup", "stop", account.id)
    wait("the removal of the backups", lambda: fleet.run("backup", "remove", account.id, "--yes"))
    fleet.damage(other)
    read(account.s3, "data", "broken0")
    wait("the repair from the kept copy", lambda: repairs(fleet) == 2)
    account.assert_holds("data", bodies)
    assert damaged(fleet) == []


# In CI, another test repairs a damaged object from a backup and from a kept copy.
@pytest.mark.release
def test_a_standby_repairs_a_damaged_object_and_skips_one_that_it_never_had(fleet):
    account = fleet.account("a")
    account.bucket("data")
    account.fill("data", 1, 400_000, "broken")
    home, bodies = account.cell(), account.fill("data", 1, 400_000)
    fleet.damage(home)
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    fleet.run("account", "regions", account.id, NEAR, FAR)
    assert "data/broken0" in fleet.fails(
        "account", "standby", "add", account.id, "--in", FAR, "--wait", DEADLINE_SECONDS
    )
    fleet.caught_up()

    fleet.damage(home, at=600_000)
    read(account.s3, "data", "k0")
    wait("the repair from the standby", lambda: repairs(fleet) == 1)
    account.assert_holds("data", bodies)
    assert is_unreadable(account, "broken0")


@blueprint(capacity={"inline_bytes": 20_000})
def test_a_small_object_that_became_a_chunk_is_repaired_from_an_inline_body(fleet):
    account = fleet.account("a")
    account.bucket("data")
    bodies = account.fill("data", 1, 12_000)
    fleet.backup_target()
    fleet.run("backup", "start", account.id, "--wait", DEADLINE_SECONDS)
    fleet.run("backup", "stop", account.id)
    capped = account.other_cell()
    fleet.run("cell", "close", account.cell())
    neighbour = fleet.account("b")
    neighbour.bucket("filler")
    neighbour.fill("filler", 2, 12_000)
    record_head = re.compile(b"BHRC.{4}(.{20}).{4}" + re.escape(int(account.id).to_bytes(8, "little")), re.DOTALL)

    earlier = set()

    def new_copies():
        found = []
        for extent in Path(fleet.data, "cells", capped).rglob("*.extent"):
            with extent.open("rb") as file:
                found += [(extent, head) for head in record_head.finditer(file.read(8 << 20)) if head[1] not in earlier]
        return len(found) >= 3 and found

    def assert_repaired():
        count = repairs(fleet)
        for extent, head in wait("three copies", new_copies):
            earlier.add(head[1])
            with extent.open("r+b") as file:
                os.pwrite(file.fileno(), b"damage" * 8, head.start() + 5_000)
        wait("the repair", lambda: read(account.s3, "data", "k0") == bodies["k0"] and repairs(fleet) > count)

    # First only the kept copy is available, and then only the backup.
    fleet.run("account", "move", account.id, "--to", capped)
    os.rename(fleet.backups, fleet.backups + ".away")
    assert_repaired()
    os.rename(fleet.backups + ".away", fleet.backups)
    fleet.purge(account)
    fleet.run("backup", "restore", account.id, "--wait", DEADLINE_SECONDS)
    assert_repaired()


# In CI, the fleet simulation loses an AZ of a cell of nine nodes.
@pytest.mark.release
@blueprint(nodes_per_az=3)
def test_a_cell_of_nine_nodes_recovers_from_a_lost_az(fleet):
    account = fleet.account("a")
    home, every = account.cell(), fleet.json("node", "list")
    for node in every:
        if node.get("cell") == account.other_cell():
            fleet.run("node", "kill", node["name"])
    account.bucket("data")
    bodies = account.fill("data", 20, 100_000)
    lost, second = (
        [node for node in every if node.get("cell") == home and node["az"] == az] for az in ("az-b", "az-a")
    )
    for node in lost:
        fleet.run("node", "kill", node["name"])
        shutil.rmtree(os.path.join(fleet.data, "cells", home, str(node["node"]), "data"))
    bodies |= wait("a write", lambda: account.fill("data", 5, 100_000, "later"))
    for node in lost:
        fleet.run("node", "replace", "--cell", home, "--node", node["node"], "--wait", DEADLINE_SECONDS)
    for node in second:
        fleet.run("node", "kill", node["name"])
    account.assert_holds("data", bodies)
