"""Erasure-coded data through lost AZs, lost disks and transfers. A directory stands for each disk."""

from pathlib import Path

import pytest
from support import dedup
from support.coded import CODED, MIB, Cell, coded
from support.fleet import DEADLINE_SECONDS, blueprint, one_cell, read, wait
from support.objects import Objects, data, place
from support.storage import damaged, is_unreadable

WAIT = ("--wait", DEADLINE_SECONDS)


def assert_readable(account, bodies):
    """Compares whole objects, and ranges within a shard, across shards, across chunks and at the end."""
    account.assert_holds("data", bodies)
    for key, body in bodies.items():
        for first in (7, MIB // 5 - 500, MIB - 500, len(body) - 1):
            found = read(account.s3, "data", key, Range=f"bytes={first}-{first + 999}")
            assert found == body[first : first + 1000], f"{key} at {first}: {found[:40]}"


# In CI, the simulation loses the same disks.
@pytest.mark.release
@one_cell
@coded
def test_coded_data_survives_four_lost_disks_or_an_az_and_a_disk(fleet):
    account = fleet.account("a")
    account.bucket("data")
    cell = Cell(fleet, account.cell())
    sizes = (MIB, MIB + 1, 2 * MIB - 1, 4 * MIB + 333_333)
    bodies, chunks = {f"k{size}": data(size, size) for size in sizes}, sum(-(-size // MIB) for size in sizes)
    for key, body in bodies.items():
        account.s3.put_object(Bucket="data", Key=key, Body=body)
    assert_readable(account, bodies)
    cell.wait_for_shards_only(sum(sizes))
    cell.wait_for_shards(chunks)
    assert_readable(account, bodies)

    lost = cell.destroy_disks(2, 2, 0)
    assert_readable(account, bodies)
    assert damaged(fleet) == []
    cell.replace_disks(lost)
    cell.wait_for_shards(chunks)

    # Exactly five shards remain each time, so these reads also check the rebuilt ones.
    for down, other in zip(cell.nodes, cell.nodes[1:] + cell.nodes[:1], strict=True):
        with cell.without_disk(other):
            fleet.run("node", "kill", down)
            assert_readable(account, bodies)
            fleet.run("node", "start", down)
        cell.wait_for_shards(chunks)

    fleet.backup_target()
    fleet.run("backup", "start", account.id, *WAIT)
    away = Path(fleet.backups).rename(fleet.backups + ".away")
    lost = cell.destroy_disks(2, 2, 1)
    wait("the names", lambda: all(f"data/{key}" in fleet.run("health", check=False).output for key in bodies))
    assert damaged(fleet) == [], "the disks may still return"
    cell.replace_disks(lost, "--lost")
    wait("the damaged objects", lambda: {key for _, key, _ in damaged(fleet)} == set(bodies))
    wait("health", lambda: any(f"data/{key}" in fleet.run("health", check=False).output for key in bodies))
    assert all(is_unreadable(account, key) for key in bodies)

    away.rename(fleet.backups)
    cell.wait_for_shards(chunks)
    assert_readable(account, bodies)
    wait("the end of the report", lambda: damaged(fleet) == [])


def fill(objects):
    """Writes packs, a shared blob, parts and small objects. Returns a lower bound for the bytes that will be coded."""
    account = objects.account
    for bucket in ("packed", "plain"):
        account.bucket(bucket)
    dedup.enable(account, "packed")
    for shift in range(2):
        objects.put(f"packed/v{shift}", b"x" * shift + data("packed", 3 * MIB))
    for key, size in {"inline": 1_000, "small": 100_000, "large": 2 * MIB}.items():
        objects.put(f"plain/{key}", data(key, size))
    objects.copy("plain/large", "plain/copy")
    upload, bodies, parts = place("plain/parts"), [data(1, 5 * MIB), data(2, 50_000)], []
    upload["UploadId"] = account.s3.create_multipart_upload(**upload)["UploadId"]
    for number, body in enumerate(bodies, 1):
        etag = account.s3.upload_part(**upload, PartNumber=number, Body=body)["ETag"]
        parts.append({"PartNumber": number, "ETag": etag})
    account.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})
    objects.bodies["plain/parts"] = b"".join(bodies)
    return 9 * MIB


# In CI, the simulation `coding_works_with_transfers_and_lost_disks` covers this.
@pytest.mark.release
@coded
def test_coded_objects_and_packs_survive_a_move_a_failover_and_a_restore(fleet):
    account = fleet.account("a")
    objects, home, other = Objects(account), Cell(fleet, account.cell()), Cell(fleet, account.other_cell())
    stored = fill(objects)
    home.wait_for_shards_only(stored)
    # These objects reference data that exists only as shards.
    objects.put("packed/later", b"later" + objects.bodies["packed/v0"])
    objects.copy("plain/large", "plain/later")
    objects.delete("plain/large", "packed/v0")
    assert dedup.sizes(account, "packed")[1] < 5 * MIB

    fleet.backup_target()
    with home.without_disk(home.nodes[0]):
        objects.check()
        fleet.run("backup", "start", account.id, *WAIT)
        fleet.run("backup", "stop", account.id)
        fleet.run("account", "move", account.id, "--to", other.name, *WAIT)
    other.wait_for_shards_only(stored)
    objects.check()

    fleet.standby(account)
    Cell(fleet, "c3").wait_for_shards_only(stored)
    fleet.run("account", "failover", account.id, "--yes", *WAIT)
    assert account.cell() == "c3"
    objects.check()

    fleet.purge(account)
    wait("the purge", lambda: not fleet.json("account", "moves")["copies"] and not fleet.json("account", "standby"))
    fleet.run("backup", "restore", account.id, *WAIT)
    objects.check()


# In CI, the simulations move accounts into coded cells and replace their nodes.
@pytest.mark.release
@blueprint(extent_bytes=16 * MIB)
def test_a_replicated_cell_is_drained_into_a_coded_one_whose_nodes_are_then_replaced(fleet):
    account = fleet.account("a")
    objects = Objects(account)
    stored = fill(objects)
    fleet.write_blueprint("dev-coded", CODED)
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev-coded")
    spare = account.other_cell()
    fleet.run("cell", "close", spare)
    fleet.run("cell", "drain", account.cell(), *WAIT)
    assert account.cell() == "c3"
    Cell(fleet, "c3").wait_for_shards_only(stored)
    objects.check()

    fleet.run("node", "kill", "c3-1")
    fleet.run("node", "replace", "c3-1", *WAIT)
    fleet.run("node", "replace", "c3-2", *WAIT)
    assert damaged(fleet) == []
    fleet.run("node", "kill", "c3-3")
    objects.check()

    # The chunks of c3 are twice as large as those of the other cells.
    objects.put("plain/larger-chunks", data("larger", 2 * MIB))
    fleet.run("cell", "open", spare)
    fleet.run("node", "start", "c3-3")
    wait("a move to be possible", lambda: fleet.run("account", "move", account.id, "--to", spare, "--dry-run"))
    fleet.run("account", "move", account.id, "--to", spare, *WAIT)
    objects.check()
