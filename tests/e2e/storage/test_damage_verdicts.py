"""Damage is remembered, and is checked again before anything depends on it."""

import os
import re
import subprocess
import sys
from pathlib import Path

from support.coded import MIB, Cell, coded
from support.fleet import DEADLINE_SECONDS, one_cell, read, wait
from support.signals import problems
from support.storage import (
    SHARED_DEVICE,
    damaged,
    is_unreadable,
    mount,
    wait_for_copies,
)
from support.tools import REPOSITORY
from support.traffic import Writer

WAIT = ("--wait", DEADLINE_SECONDS)


def give_up_five_disks(fleet, cell):
    """Makes all coded chunks of a cell lost. Returns a function that brings the disks back."""
    lost = [(node, disk) for node in cell.nodes for disk in cell.disks(node)][:5]
    mounts = [mount(fleet, f"away-{number}") for number in range(5)]
    for (node, disk), path in zip(lost, mounts, strict=True):
        disk.rename(path / node)
    for node, disk in lost:
        cell.wait_for_disk(node, disk, "missing")
    cell.replace_disks(lost, "--lost")
    wait("the verdict", lambda: damaged(fleet) == [("data", "k0", True)])

    def bring_back():
        for (node, _), path in zip(lost, mounts, strict=True):
            fleet.run("disk", "add", node, path, "--reuse", SHARED_DEVICE)

    return bring_back


@coded
def test_returned_data_reaches_the_backup_and_its_only_copy_is_not_released(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 1, 2 * MIB)
    home = Cell(fleet, account.cell())
    home.wait_for_shards_only(2 * MIB)
    fleet.backup_target()
    bring_back = give_up_five_disks(fleet, home)

    def verdicts():
        return {found["cell"]: found["is_unrecoverable"] for found in fleet.json("cell", "damaged")}

    fleet.fails("account", "move", account.id, "--to", account.other_cell(), *WAIT)
    wait("the verdict in both cells", lambda: verdicts() == {"c1": True, "c2": True})
    # The backup waits until the node that it reads from has the verdict on every chunk.
    wait("a backup", lambda: "data/k0" in fleet.fails("backup", "start", account.id, *WAIT))
    bring_back()
    wait("an intact kept copy", lambda: home.name not in verdicts())

    wait("the release", lambda: not fleet.json("account", "moves")["copies"] or release(fleet, account))
    account.assert_holds("data", bodies)

    assert "data/k0" in fleet.fails("backup", "drill", account.id, *WAIT)
    wait("the end of the report", lambda: verdicts() == {})
    fleet.run("backup", "start", account.id, *WAIT)
    fleet.run("backup", "drill", account.id, *WAIT)


def release(fleet, account):
    return fleet.run("account", "moves", "release", account.id, "--yes")


@one_cell
@coded
def test_damage_in_a_deleted_object_only_warns_and_blocks_no_replacement(fleet, account):
    account.bucket("data")
    account.fill("data", 1, 2 * MIB)
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["days"])
    cell = Cell(fleet, "c1")
    cell.wait_for_shards_only(2 * MIB)
    give_up_five_disks(fleet, cell)

    account.s3.delete_object(Bucket="data", Key="k0")
    wait("the warning", lambda: problems(fleet).get("data-unreadable", {}).get("severity") == "warning")
    fleet.run("node", "replace", "c1-1", *WAIT)


@one_cell
def test_damage_is_reported_after_a_restart_and_restores_lose_only_its_block(fleet, account):
    account.bucket("data")
    body = account.fill("data", 1, 400_000)["k0"]
    # This object shares the chunk, but needs only blocks that stay intact.
    s3, tail = account.s3, {"Bucket": "data", "Key": "tail"}
    tail["UploadId"] = s3.create_multipart_upload(**tail)["UploadId"]
    part = s3.upload_part_copy(**tail, PartNumber=1, CopySource="data/k0", CopySourceRange="bytes=270000-399999")
    s3.complete_multipart_upload(
        **tail, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]}
    )
    fleet.damage("c1")
    assert is_unreadable(account, "k0")
    wait("the report", lambda: damaged(fleet))

    fleet.nodes("stop", "c1")
    fleet.nodes("start", "c1")
    wait("the report after the restart", lambda: ("data", "k0", True) in damaged(fleet))
    assert_restores_keep_intact_blocks(fleet, account, body)


def assert_restores_keep_intact_blocks(fleet, account, body):
    s3 = account.s3
    fleet.run("account", "undo-log", account.id, "--days", 0, "--yes")
    fleet.backup_target()
    wait("a backup", lambda: "data/k0" in fleet.fails("backup", "start", account.id, *WAIT))

    out = Path(fleet.dir, "extracted")
    reader = REPOSITORY / "deploy/package/read-backup"
    subprocess.run([sys.executable, reader, fleet.backups, fleet.backup_key, account.id, "--extract", out], check=False)
    assert {file.name: file.read_bytes() for file in out.glob("data/*")} == {"tail": body[270_000:]}

    s3.delete_objects(Bucket="data", Delete={"Objects": [{"Key": "k0"}, {"Key": "tail"}]})
    report = fleet.fails("backup", "restore", account.id, "--bucket", "data", *WAIT)
    assert "data/k0: " in report and "was damaged when it was made" in report
    assert (read(s3, "data", "k0"), read(s3, "data", "tail")) == ("NoSuchKey", body[270_000:])

    fleet.run("backup", "stop", account.id)
    fleet.purge(account)
    fleet.run("backup", "restore", account.id, *WAIT, check=False)
    wait("the restored object", lambda: read(s3, "data", "tail") == body[270_000:])
    assert read(s3, "data", "k0", Range="bytes=0-59999") == body[:60_000]
    assert is_unreadable(account, "k0")


@one_cell
def test_lost_chunk_is_reported_only_while_an_object_needs_it(fleet, account):
    fleet.run("account", "undo-log", account.id, "--days", 0, "--yes")
    account.bucket("data")
    body = account.fill("data", 1, MIB)["k0"]
    # This object shares the blob, but not its first chunk.
    s3, tail = account.s3, {"Bucket": "data", "Key": "tail"}
    tail["UploadId"] = s3.create_multipart_upload(**tail)["UploadId"]
    part = s3.upload_part_copy(**tail, PartNumber=1, CopySource="data/k0", CopySourceRange="bytes=600000-999999")
    s3.complete_multipart_upload(
        **tail, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": part["CopyPartResult"]["ETag"]}]}
    )
    # The two chunks can reach each node in either order.
    for record in wait_for_copies(fleet, account, 6):
        if record.is_first_chunk:
            record.corrupt()
    assert is_unreadable(account, "k0")
    wait("the report", lambda: damaged(fleet) == [("data", "k0", True)] and "data-unreadable" in problems(fleet))

    s3.delete_object(Bucket="data", Key="k0")
    wait("the end of the report", lambda: not damaged(fleet) and "data-unreadable" not in problems(fleet))
    assert read(s3, "data", "tail") == body[600_000:1_000_000]


@one_cell
def test_node_reports_its_damaged_index_and_rebuilds_it(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 20, 15_000)
    # A restart flushes the small objects to a blob file.
    fleet.nodes("stop", "c1")
    for node in ("c1-1", "c1-2"):
        fleet.run("node", "start", node)
    wait("the cell", lambda: account.s3.head_bucket(Bucket="data"))
    blobs = max(Path(fleet.data, "cells/c1/1/data/index/state").rglob("*.blob"), key=os.path.getsize)
    with blobs.open("r+b") as file:
        for offset in range(1_000, blobs.stat().st_size, 10_000):
            os.pwrite(file.fileno(), b"damage", offset)

    def is_reported():
        for key, body in bodies.items():
            found = read(account.s3, "data", key)
            assert found in (body, "InternalError", "ServiceUnavailable", "SlowDown")
        return "index-damaged" in problems(fleet)

    wait("the report", is_reported)
    fleet.run("node", "start", "c1-3")
    wait("the rebuild", lambda: "the damaged index was rebuilt" in Path(fleet.data, "cells/c1/1/log").read_text())
    wait("health", lambda: not {"index-damaged", "node-down", "node-waits"} & set(problems(fleet)))
    account.assert_holds("data", bodies)


@one_cell
def test_node_whose_digests_differ_from_the_majority_rebuilds_its_index(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 3, 100)
    version, build = re.search(r" (\S+) \(build (\w+)", fleet.run("--version").stdout).groups()
    fleet.run("node", "stop", "c1-1")
    fleet.run("node", "start", "c1-1", env={"BULKHEAD_FLAWS": f"{version}+{build}=diverges"})
    writer = Writer(fleet.s3_url, account.key, "data/filler")
    # A digest covers 32 log entries. A write can fail when the node restarts.
    for _ in range(70):
        wait("a write", writer.succeeds)

    def has_rebuilt(node):
        return "the damaged index was rebuilt" in Path(fleet.data, f"cells/c1/{node}/log").read_text()

    wait("the rebuild", lambda: has_rebuilt(1))
    assert not has_rebuilt(2) and not has_rebuilt(3)
    account.assert_holds("data", bodies)
