"""Damage that checksums miss, and damage that only a backup can repair."""

import os
import shutil
from pathlib import Path

import pytest
from support.coded import MIB, Cell, coded
from support.dedup import enable, sizes
from support.fleet import DEADLINE_SECONDS, blueprint, compliance, one_cell, read, wait
from support.storage import SHARED_DEVICE, mount, records, repairs, wait_for_copies

WAIT = ("--wait", DEADLINE_SECONDS)
# Adding the polynomial of CRC32C changes the bytes, but none of their checksums.
UNDETECTABLE = (0x105EC76F1).to_bytes(5, "little")


def corrupt_shards(fleet, account, numbers):
    for record in records(fleet, account):
        if record.shard in numbers:
            record.corrupt(UNDETECTABLE)


# In CI, the simulation gives a chunk a wrong shard, and test_backups.py has a drill find damage.
@pytest.mark.release
@coded
def test_read_replaces_a_wrong_shard_and_a_drill_finds_those_that_were_backed_up(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 1, 2 * MIB)
    Cell(fleet, account.cell()).wait_for_shards_only(2 * MIB)
    corrupt_shards(fleet, account, [0])

    # The object has two chunks.
    def is_replaced():
        account.assert_holds("data", bodies)
        logs = Path(fleet.data, "cells").glob("*/*/log")
        return sum(log.read_text().count("replaced wrong bytes") for log in logs) >= 2

    wait("the repair", is_replaced)
    fleet.nodes("stop", account.cell())
    # A read can leave out only one shard, so it now depends on the repair.
    corrupt_shards(fleet, account, [1])
    fleet.nodes("start", account.cell())
    account.assert_holds("data", bodies)

    # With every data shard wrong, the backup cannot get the right bytes by chance.
    corrupt_shards(fleet, account, range(5))
    fleet.backup_target()
    fleet.run("backup", "start", account.id, *WAIT)
    assert "data/k0: cannot decrypt" in fleet.fails("backup", "drill", account.id, *WAIT)


@one_cell
def test_replication_reads_the_only_copy_of_a_pack_that_decrypts(fleet, account):
    for bucket in ("seed", "source", "destination"):
        account.bucket(bucket, versions=True)
        enable(account, bucket)
    account.replicate("source", "destination")

    # Each node has one pack with the right bytes, so whichever node sends must also read wrong ones.
    blobs = set()
    for node in range(3):
        body = account.fill("seed", 1, prefix=f"{node}-")[f"{node}-0"]
        copies = sorted(wait_for_copies(fleet, account, 3, blobs), key=lambda record: record.extent)
        for record in copies[:node] + copies[node + 1 :]:
            record.corrupt(UNDETECTABLE)

        account.s3.put_object(Bucket="source", Key="k", Body=body)
        wait("the replica", lambda body=body: read(account.s3, "destination", "k") == body)
        blobs = {record.blob for record in records(fleet, account)}

    logs = list(Path(fleet.data, "cells").glob("*/*/log"))
    wait("the repair", lambda: any("replaced wrong bytes" in log.read_text() for log in logs))


@one_cell
@blueprint(chunk_bytes=MIB)
def test_rewritten_pack_is_repaired_from_the_backup_of_its_predecessor(fleet, account):
    account.bucket("data", lock=True)
    enable(account, "data")
    whole = os.urandom(6 * MIB)
    version = account.s3.put_object(Bucket="data", Key="whole", Body=whole)["VersionId"]
    body = whole[MIB // 2 : 2 * MIB + MIB // 2]
    account.s3.put_object(Bucket="data", Key="locked", Body=body, **compliance())
    fleet.backup_target()
    fleet.run("backup", "start", account.id, *WAIT)

    old_blobs = {record.blob for record in records(fleet, account)}
    account.s3.delete_object(Bucket="data", Key="whole", VersionId=version)
    wait("the rewrite", lambda: sizes(account, "data")[1] < 3 * MIB)
    for record in wait_for_copies(fleet, account, 6, old_blobs):
        record.corrupt()
    wait("the repair", lambda: read(account.s3, "data", "locked") == body)
    wait("its log entry", lambda: repairs(fleet))


@one_cell
def test_dead_disk_does_not_delay_the_repair_from_a_backup(fleet, account):
    disk = mount(fleet, "dead")
    fleet.run("disk", "add", "c1-1", disk, SHARED_DEVICE)
    fleet.run("node", "stop", "c1-1")
    shutil.rmtree(disk)
    fleet.run("node", "start", "c1-1")

    wait("the bucket", lambda: account.s3.create_bucket(Bucket="data"))
    body = account.fill("data", 1)["k0"]
    fleet.backup_target()
    fleet.run("backup", "start", account.id, *WAIT)
    for record in wait_for_copies(fleet, account, 3):
        record.corrupt()
    wait("the repair", lambda: read(account.s3, "data", "k0") == body)
    wait("its log entry", lambda: repairs(fleet))
