"""Backups of accounts, combined with damage, destroyed keys, lost cells and a second fleet."""

import os
import runpy
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest
from support.fleet import read, wait
from support.tools import REPOSITORY

READER = str(REPOSITORY / "deploy" / "package" / "read-backup")


def postdate(fleet, account, point):
    """Gives a stored backup a later date, as a disconnected worker would after a failover."""
    reader, place = runpy.run_path(READER), f"index {point['index']}"
    chain = reader["Chain"](
        Path(fleet.backups, account.id, point["chain"]), bytes.fromhex(Path(fleet.backup_key).read_text()), set()
    )
    file, end, summary = chain.indexes[point["index"]]
    old, nonce, at = file.read_bytes(), os.urandom(12), summary["point"]["at"]
    plain = reader["unseal"](chain.key, place, old[4:end]).replace(b'"at":%d' % at, b'"at":%d' % (at + 86_400_000))
    file.write_bytes(old[:4] + nonce + reader["AESGCM"](chain.key).encrypt(nonce, plain, place.encode()) + old[end:])


def points(fleet, account):
    return fleet.json("backup", "list", account.id)[0]["points"]


def test_a_restore_of_objects_replaces_damaged_ones_and_lists_those_it_skips(fleet):
    account = fleet.account("team")
    fleet.run("setting", "set", "cell.lifecycle-day-seconds", 1, "--expected-version", 0, "--bake-seconds", 0)
    s3, kms = account.s3, account.client("kms")
    account.bucket("data")
    bodies = account.fill("data", 1, size=400_000)
    key = kms.create_key()["KeyMetadata"]["KeyId"]
    s3.put_object(Bucket="data", Key="secret", Body=b"contents", ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
    fleet.backup_target()
    fleet.run("backup", "start", account.id)

    s3.copy_object(Bucket="data", Key="secret", CopySource="data/secret", ServerSideEncryption="AES256")

    def is_due_soon():
        is_soon = (
            kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=7)["DeletionDate"].timestamp() < time.time() + 3600
        )
        if not is_soon:
            kms.cancel_key_deletion(KeyId=key)
        return is_soon

    wait("the short days to reach the cell", is_due_soon)
    wait("the key's destruction", lambda: key not in str(kms.list_keys()["Keys"]))
    report = fleet.fails("backup", "restore", account.id, "--bucket", "data")
    assert f"data/secret: its KMS key {key} has been destroyed" in report and " 1 object (" in report, report
    account.assert_holds("data", bodies | {"secret": b"contents"})

    cell = account.cell()
    fleet.nodes("stop", cell)
    fleet.damage(cell)
    fleet.nodes("start", cell)
    wait("the cell", lambda: s3.head_object(Bucket="data", Key="k0"))
    fleet.run("backup", "restore", account.id, "--bucket", "data", "--key", "k0")
    account.assert_holds("data", bodies)


def test_damage_starts_a_new_chain_and_every_restore_can_be_cancelled(fleet):
    account = fleet.account("team")
    account.bucket("data")
    account.fill("data", 1)
    fleet.backup_target()
    fleet.run("backup", "start", account.id)

    # The next backup finds a damaged index by itself.
    [index] = Path(fleet.backups, account.id).glob("*/00000000.index")
    os.truncate(index, index.stat().st_size - 10)
    fleet.run("backup", "start", account.id)
    fleet.run("backup", "drill", account.id)

    # Only a drill finds a changed byte in a pack, and a full backup follows without a command.
    chain = points(fleet, account)[-1]["chain"]
    [pack] = Path(fleet.backups, account.id, chain).glob("packs/*.pack")
    pack.write_bytes(b"x" * 99 + pack.read_bytes()[99:])
    assert f"{pack.name} is damaged" in fleet.fails("backup", "drill", account.id)
    wait("a new chain", lambda: points(fleet, account)[-1]["chain"] != chain)
    fleet.run("backup", "drill", account.id)

    # A directory in place of the pack makes every read fail, so restores cannot continue.
    [pack] = Path(fleet.backups, account.id, points(fleet, account)[-1]["chain"]).glob("packs/*.pack")
    aside = pack.rename(pack.with_suffix(".aside"))
    pack.mkdir()

    def cancel(*restore):
        fleet.run("backup", *restore, "--wait", 0)
        assert "cancelled it" in fleet.run("backup", "cancel", account.id).output

    cancel("drill", account.id)

    # A restore of objects would use the blob that the cell still has, so it needs a stopped cell to wait for.
    home, other = account.cell(), account.other_cell()
    fleet.nodes("stop", home)
    cancel("restore", account.id, "--bucket", "data")
    fleet.nodes("start", home)

    # While the cell of the copy is down, the cancellation is not reported as done.
    fleet.run("backup", "drill", account.id, "--wait", 0)
    fleet.nodes("stop", other)
    assert "written off" in fleet.fails("backup", "cancel", account.id, "--wait", 1)
    fleet.nodes("start", other)
    wait("the end of the drill", lambda: "no restore" in fleet.run("backup", "cancel", account.id, check=False).output)

    # A purged account returns only if it is asked for by its id.
    fleet.purge(account)
    assert "was deleted" in fleet.fails("backup", "restore", "--all")
    wait("a restore to begin", lambda: fleet.run("backup", "restore", account.id, "--wait", 0))
    assert "cancelled it" in fleet.run("backup", "cancel", account.id).output
    assert not fleet.has(account)
    pack.rmdir()
    aside.rename(pack)
    fleet.run("backup", "restore", account.id)
    wait("the account", lambda: isinstance(read(account.s3, "data", "k0"), bytes))


def test_a_rehearsal_only_reads_the_target_and_a_lost_cell_gets_exactly_its_accounts_back(fleet):
    purged, moved, unprotected = (fleet.account(name) for name in ("purged", "moved", "unprotected"))
    lost, other = purged.cell(), purged.other_cell()

    def move(account, to):
        if account.cell() != to:
            fleet.run("account", "move", account.id, "--to", to)
            fleet.run("account", "moves", "release", account.id)

    move(moved, other)
    move(unprotected, lost)
    purged.bucket("erased")
    moved.bucket("wanted")
    bodies = moved.fill("wanted", 1)
    fleet.backup_target()
    fleet.run("backup", "start", purged.id)
    fleet.purge(purged)
    fleet.run("backup", "start", moved.id)
    wait("the record of the purge", lambda: any(Path(fleet.backups, purged.id).glob("history/purged.*")))

    rehearsal = fleet.another()
    assert (
        "read-only"
        in rehearsal.run("backup", "target", fleet.backups, "--key-file", fleet.backup_key, "--drill-days", 0).output
    )
    stored = rehearsal.run("backup", "list", "--stored").output
    assert f"moved ({moved.id})" in stored and f"purged ({purged.id}) (purged)" in stored, stored
    rehearsal.run("backup", "restore", "--all")
    moved.on(rehearsal).assert_holds("wanted", bodies)
    assert not rehearsal.has(purged)
    bodies |= moved.fill("wanted", 1, prefix="later")
    fleet.run("backup", "start", moved.id)
    assert "another fleet" in rehearsal.fails("backup", "start", "--all")
    assert "another fleet" in rehearsal.fails("backup", "remove", purged.id, "--yes")

    move(moved, lost)
    fleet.nodes("kill", lost)
    wait("the write-off", lambda: fleet.run("cell", "write-off", lost, "--yes"))
    wait("the record of the write-off", lambda: any(Path(fleet.backups, moved.id).glob(f"history/left.{lost}.*")))
    report = fleet.fails("backup", "restore", "--cell", lost)
    assert f"unprotected ({unprotected.id}) was not restored" in report, report
    moved.assert_holds("wanted", bodies)
    assert not fleet.has(purged)

    rehearsal.run("backup", "take-over", "--yes")
    rehearsal.run("backup", "start", "--all")
    assert "another fleet" in fleet.fails("backup", "start", moved.id)

    def read_back(*options):
        return set(
            subprocess.check_output(
                [sys.executable, READER, fleet.backups, fleet.backup_key, moved.id, *options], text=True
            ).split()[1::2]
        )

    first, late, *newer = points(fleet, moved)
    postdate(fleet, moved, late)
    assert read_back() == {"wanted/k0"}, "the rehearsal's chain is the newest"
    for chain in {point["chain"] for point in newer}:
        shutil.rmtree(Path(fleet.backups, moved.id, chain))
    Path(fleet.backups, moved.id, "history", f"left.{other}.99.{first['at']}").touch()
    assert read_back("--at", time.strftime("%FT%T+00:00", time.gmtime())) == {"wanted/k0", "wanted/later0"}


def test_restoring_a_lost_cell_skips_accounts_that_were_deleted_but_not_purged(fleet):
    active, deleted = fleet.account("active"), fleet.account("deleted")
    lost = active.cell()
    if deleted.cell() != lost:
        fleet.run("account", "move", deleted.id, "--to", lost)
        fleet.run("account", "moves", "release", deleted.id)
    deleted.bucket("files")
    bodies = deleted.fill("files", 1)
    fleet.backup_target()
    fleet.run("backup", "start", "--all")
    fleet.run("account", "delete", deleted.id, "--purge", "--yes")
    fleet.nodes("kill", lost)
    wait("the write-off", lambda: fleet.run("cell", "write-off", lost, "--yes"))

    report = fleet.run("backup", "restore", "--cell", lost).output
    assert not fleet.has(deleted) and f"deleted ({deleted.id}) was deleted" in report, report
    assert fleet.has(active)
    wait("the record of the deletion", lambda: any(Path(fleet.backups, deleted.id).glob("history/purged.*")))
    assert not any(Path(fleet.backups, active.id).glob("history/purged.*"))
    fleet.run("backup", "restore", deleted.id)
    deleted.assert_holds("files", bodies)


@pytest.mark.release
def test_rehearsal_fleet_is_told_what_it_lacks_when_it_takes_over(fleet):
    account, deleted = fleet.account("team"), fleet.account("deleted")
    account.bucket("data")
    fleet.backup_target()
    fleet.run("account", "delete", deleted.id, "--purge", "--yes")
    for one in (account, deleted):
        fleet.run("backup", "start", one.id)
    rehearsal = fleet.another()
    rehearsal.run("backup", "target", fleet.backups, "--key-file", fleet.backup_key, "--drill-days", 0)
    assert f"{deleted.id} is suspended" in rehearsal.run("backup", "restore", "--all").output
    bodies = account.fill("data", 1)
    fleet.run("backup", "start", account.id)

    report = rehearsal.run("backup", "take-over", "--yes").output

    assert f"({account.id}) lacks the changes" in report and deleted.id not in report
    rehearsal.purge(account)
    wait("the restore", lambda: rehearsal.run("backup", "restore", account.id, "--yes"))
    account.on(rehearsal).assert_holds("data", bodies)
