"""The search of tenants' requests, and the backup of the operators' audit log."""

import hashlib
import json
from pathlib import Path

from support.disasters import recover_directory, snapshot
from support.fleet import moment, one_cell, wait


def verify(fleet, *options):
    done = fleet.run("audit", "--verify", "--json", *options, check=False)
    result = json.loads(done.stdout)
    assert done.returncode == (1 if result["findings"] else 0)
    return result


def finding_kinds(fleet, *options):
    return [finding["kind"] for finding in verify(fleet, *options)["findings"]]


def create_token_and_wait_for_its_backup(fleet, name):
    fleet.run("token", "create", "--name", name, "--role", "read-only")
    wait("the entry's backup", lambda: f"token {name}" in fleet.run("audit", "--from-backup", check=False).stdout)


def audit_files(fleet):
    return sorted(Path(fleet.backups, "audit").rglob("*.log"))


def replace_in_snapshot(file, old, new):
    """Changes a snapshot as someone would who knows that it ends with a checksum."""
    contents = Path(file).read_bytes()[:-32]
    assert old in contents
    contents = contents.replace(old, new)
    Path(file).write_bytes(contents + hashlib.sha256(contents).digest())


@one_cell
def test_verification_finds_files_that_were_removed_from_the_backup_or_changed(fleet):
    assert "no backup target is set" in fleet.fails("audit", "--verify")
    fleet.backup_target()
    create_token_and_wait_for_its_backup(fleet, "first")
    first = audit_files(fleet)[0]
    create_token_and_wait_for_its_backup(fleet, "second")
    assert "Found no gaps and no tampering" in fleet.run("audit", "--verify").stdout
    assert verify(fleet)["verified_entries"] > 2

    intact = first.read_bytes()
    first.unlink()
    assert finding_kinds(fleet) == ["missing-files", "not-backed-up"]
    assert "audit/000000/000000001.log is missing" in fleet.fails("audit", "--from-backup")

    first.write_bytes(intact[:-1] + bytes([intact[-1] ^ 1]))
    assert finding_kinds(fleet) == ["damaged-file", "not-backed-up"]
    assert finding_kinds(fleet, "--from", moment()) == []


@one_cell
def test_backup_has_the_entries_that_a_recovery_from_a_forged_snapshot_loses_and_changes(fleet):
    fleet.backup_target()
    fleet.run("token", "create", "--name", "intruder", "--role", "read-only")
    fleet.run("token", "create", "--name", "ordinary", "--role", "read-only")
    older = snapshot(fleet)
    create_token_and_wait_for_its_backup(fleet, "after-snapshot")

    replace_in_snapshot(older, b"token intruder", b"token innocent")
    recover_directory(fleet, older)
    create_token_and_wait_for_its_backup(fleet, "after-recovery")

    assert finding_kinds(fleet) == ["lost-entries", "changed-entries"]
    assert "token after-snapshot" not in fleet.run("audit").stdout
    backed_up = json.loads(fleet.run("audit", "--from-backup", "--what", "token create", "--json", check=False).stdout)
    names = ["intruder", "ordinary", "after-snapshot", "after-recovery"]
    assert [entry["target"] for entry in backed_up["entries"]][-4:] == [f"token {name}" for name in names]


def test_the_audit_search_finds_requests_from_before_a_move_and_fails_when_it_is_incomplete(fleet):
    account = fleet.account("a")
    account.bucket("photos")
    first = account.cell()
    fleet.run("account", "move", account.id)
    search = ["audit", "--requests", "--account", account.id]
    assert "CreateBucket" in fleet.run(*search).stdout

    fleet.nodes("kill", first)
    assert f"INCOMPLETE  node {first}-1" in fleet.fails(*search)
