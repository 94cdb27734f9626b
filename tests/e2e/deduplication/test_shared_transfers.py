"""Shared data during moves, failovers, restores and repairs."""

from pathlib import Path

import pytest
from support import dedup
from support.fleet import DEADLINE_SECONDS, blueprint, moment, read, wait
from support.objects import Objects, data, place
from support.storage import damaged, repairs

WAIT = ("--wait", DEADLINE_SECONDS)
MIB = 1 << 20


def chunks(fleet, cell):
    """The number of chunks on each node; `None` for a node that does not answer."""
    return [
        node["storage"] and node["storage"]["chunks"] for node in fleet.json("cell", "show", cell)["storage"]["nodes"]
    ]


def fill(objects):
    """Shares data in every way. Returns an unfinished upload whose two parts reference one blob."""
    account, first = objects.account, data(1, MIB)
    for bucket in ("packed", "plain"):
        account.bucket(bucket)
    dedup.enable(account, "packed")
    for n in range(3):
        objects.put(f"packed/v{n}", b"x" * n + first)
    objects.copy("packed/v2", "plain/manifest")
    for key, size in {"large": 2 * MIB, "inline": 1_000, "old": MIB}.items():
        objects.put(f"plain/{key}", data(key, size))
        objects.copy(f"plain/{key}", f"plain/{key}-copy")
    objects.put("plain/single", data(2, 2 * MIB))
    upload = place("plain/parts") | {"UploadId": account.s3.create_multipart_upload(**place("plain/parts"))["UploadId"]}
    for number in (1, 2):
        account.s3.upload_part_copy(
            **upload, PartNumber=number, CopySource="plain/large", CopySourceRange="bytes=5-1999999"
        )
    return upload


# In CI, the simulations recount shared blobs after every kind of transfer.
@pytest.mark.release
@blueprint(gets_per_second=100_000)
def test_sharing_survives_every_transfer_and_all_space_returns(fleet):
    account = fleet.account("tenant")
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"] == 7)
    objects, home, other = Objects(account), account.cell(), account.other_cell()
    upload = fill(objects)
    then, bodies = moment(), dict(objects.bodies)
    objects.delete("plain/old", "plain/old-copy", "plain/large", "plain/inline", "packed/v0")

    def sizes():
        buckets = [dedup.sizes(account, bucket) for bucket in ("packed", "plain")]
        return buckets, fleet.json("account", "undo-log", account.id)["bytes"]

    def transfer(*command):
        before, cell = sizes(), account.cell()
        fleet.run("account", *command, *WAIT)
        assert account.cell() != cell
        objects.check()
        assert sizes() == before, (command, sizes(), before)

    assert sizes()[1] == MIB, "the undo log keeps one blob for both deleted copies"
    transfer("move", account.id, "--to", other)
    # The first cell has never seen this blob being shared.
    objects.copy("plain/single", "plain/single-copy")
    transfer("moves", "undo", account.id)
    fleet.standby(account)
    objects.copy("plain/large-copy", "plain/followed")
    transfer("failover", account.id, "--yes")
    fleet.run("account", "rewind", account.id, "--at", then, "--yes")
    objects.bodies = bodies
    wait("the standby", lambda: fleet.json("account", "standby"))
    fleet.caught_up()
    transfer("failover", account.id, "--yes")

    fleet.backup_target()
    fleet.run("backup", "start", account.id, *WAIT)
    before = sizes()[0]
    fleet.purge(account)
    # A copy that still exists when the account returns is kept until it expires.
    wait(
        "the removal of the copies",
        lambda: not fleet.json("account", "moves")["copies"] and not fleet.json("account", "standby"),
    )
    fleet.run("backup", "restore", account.id, *WAIT)
    objects.check()
    assert sizes()[0] == before
    part = {name: account.s3.list_parts(**upload)["Parts"][1][name] for name in ("PartNumber", "ETag")}
    account.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})
    objects.bodies["plain/parts"] = bodies["plain/large"][5:2_000_000]
    objects.check()

    objects.delete(*objects.bodies)
    fleet.run("account", "undo-log", account.id, "--days", 0)
    for cell in (home, other, "c3"):
        # Chunks are freed once their upload epoch is closed, which takes minutes without a restart.
        fleet.nodes("kill", cell)
        fleet.nodes("start", cell)
    for cell in (home, other, "c3"):
        wait(f"the space of {cell}", lambda cell=cell: chunks(fleet, cell) == [0, 0, 0])


def test_damage_to_a_shared_blob_is_reported_and_repaired_without_its_first_owner(fleet):
    account = fleet.account("tenant")
    objects, home, other = Objects(account), account.cell(), account.other_cell()
    fleet.run("account", "undo-log", account.id, "--days", 0)
    for bucket in ("first", "one", "two"):
        account.bucket(bucket)
    objects.put("first/k", data(3, 600_000))
    for path in ("one/a", "one/b", "two/c"):
        objects.copy("first/k", path)
    # This part needs only the second chunk, which stays intact.
    upload = account.s3.create_multipart_upload(**place("two/tail"))["UploadId"]
    account.s3.upload_part_copy(
        **place("two/tail"), UploadId=upload, PartNumber=1, CopySource="first/k", CopySourceRange="bytes=530000-599999"
    )
    objects.delete("first/k")
    account.s3.delete_bucket(Bucket="first")
    fleet.backup_target()
    fleet.run("backup", "start", account.id, *WAIT)

    away = Path(fleet.backups).rename(fleet.backups + ".away")
    fleet.damage(home)
    assert isinstance(read(account.s3, "one", "a"), str)
    assert wait("the report", lambda: damaged(fleet)) == [("one", "a", False), ("one", "b", False), ("two", "c", False)]
    away.rename(fleet.backups)
    wait("the repair from the backup", lambda: repairs(fleet) == 1)
    objects.check()

    fleet.run("backup", "stop", account.id)
    wait("the removal of the backups", lambda: fleet.run("backup", "remove", account.id, "--yes"))
    fleet.run("account", "move", account.id, "--to", other, *WAIT)
    objects.delete("one/a", "one/b")
    account.s3.delete_bucket(Bucket="one")
    fleet.damage(other)
    read(account.s3, "two", "c")
    wait("the repair from the kept copy", lambda: repairs(fleet) == 2)
    objects.check()
