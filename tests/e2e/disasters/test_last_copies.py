"""A recovery keeps the last copy of some data, or says that it cannot."""

import json
import os
from pathlib import Path

import pytest
from support.disasters import (
    PoweredOffCell,
    back_up,
    health,
    lose,
    recover_directory_on_hold,
    rewind_target,
    snapshot,
    write_off,
)
from support.errors import outcome
from support.fleet import compliance, one_cell, read, wait
from support.identities import accounts_in_two_cells, create_user
from support.policies import allow, policy
from support.processes import processes
from support.unsent import (
    bring_back_first_cell,
    fail_over,
    fail_over_unnoticed,
    fail_over_without,
    merge,
)


def listed_keys(kms):
    return {key["KeyId"] for key in kms.list_keys()["Keys"]}


@one_cell
@pytest.mark.parametrize("backup", ["full", "incremental"])
def test_damaged_backup_that_may_have_lost_writes_is_listed(fleet, account, backup):
    account.bucket("data")
    fleet.standby(account)
    if backup == "incremental":
        back_up(fleet, account)

    def write_and_damage_backup():
        intact = set(Path(fleet.backups).rglob("*.index"))
        account.fill("data", 1)
        back_up(fleet, account)
        for index in set(Path(fleet.backups).rglob("*.index")) - intact:
            index.write_bytes(bytes(index.stat().st_size))

    fail_over_without(fleet, account, write_and_damage_backup)
    back_up(fleet, account)

    wait("the backup to be listed", lambda: fleet.json("account", "timers", account.id)[0].get("newer_backups"))


@one_cell
def test_overwritten_objects_that_the_undo_log_lacks_are_reported(fleet, account):
    fleet.run("account", "undo-log", account.id, "--days", 0)
    for name in ("plain", "data"):
        account.bucket(name)
    fleet.standby(account)
    versioning = {"Bucket": "data", "VersioningConfiguration": {"Status": "Enabled"}}
    fail_over_unnoticed(fleet, account, lambda: account.s3.put_bucket_versioning(**versioning))
    for body in (b"first", b"last"):
        for name in ("plain", "data"):
            account.s3.put_object(Bucket=name, Key="k", Body=body)
    fleet.nodes("kill", "c3")
    fleet.nodes("start", "c1")
    fail_over(fleet, account, "c1")

    fleet.nodes("start", "c3")

    wait("the warning", lambda: "overwritten by data/k" in health(fleet))
    abandoned = fleet.json("account", "unsent", account.id, "--abandon", "--yes")["versions"]
    assert abandoned == ["any object that was overwritten by data/k (version null)"]
    fleet.caught_up()
    assert merge(fleet, account) == {}
    account.assert_holds("data", {"k": b"last"})


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("search", ["feed", "full"])
def test_unsent_kms_keys_are_saved_disabled(fleet, account, search):
    kms = account.client("kms")
    account.bucket("data")
    fleet.standby(account)
    keys = []

    def encrypt():
        if search == "full":
            account.s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
        for _ in range(10):
            key = kms.create_key()["KeyMetadata"]["KeyId"]
            account.s3.put_object(Bucket="data", Key=key, Body=b"body", ServerSideEncryption="aws:kms", SSEKMSKeyId=key)
            keys.append(key)

    fail_over_without(fleet, account, encrypt)
    bring_back_first_cell(fleet)

    assert set(keys) <= listed_keys(kms)
    assert "the tenant must enable them" in fleet.run("account", "unsent", account.id).output
    assert fleet.fails("account", "unsent", account.id, "--download", "saved").count("is not enabled") == len(keys)
    assert merge(fleet, account) == {}
    for key in keys:
        assert read(account.s3, "data", key) == "KMS.DisabledException"
        kms.enable_key(KeyId=key)
        assert read(account.s3, "data", key) == b"body"


@pytest.mark.release
@one_cell
def test_destroyed_kms_key_returns_only_if_its_deletion_was_cancelled(fleet, account):
    kms = account.client("kms")
    create_user(account, "leaver")
    account.bucket("data")
    fleet.standby(account)
    root, leaver = (allow("kms:*", Principal={"AWS": f"arn:aws:iam::{account.id}:{who}"}) for who in ("root", "user/leaver"))
    keys = [kms.create_key(Policy=policy(root, leaver))["KeyMetadata"]["KeyId"] for _ in range(3)]
    cancelled, restricted, deleted = keys
    account.s3.put_object(Bucket="data", Key="k", Body=b"body", ServerSideEncryption="aws:kms", SSEKMSKeyId=cancelled)
    fleet.run("setting", "set", "cell.lifecycle-day-seconds", 2, "--expected-version", 0, "--bake-seconds", 0)

    def has_short_waiting_period(key):
        outcome(kms.cancel_key_deletion, KeyId=key)
        due = kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=30)["DeletionDate"]
        return (due - kms.describe_key(KeyId=key)["KeyMetadata"]["CreationDate"]).days == 0

    def cancel():
        for key in (cancelled, restricted):
            kms.cancel_key_deletion(KeyId=key)
        kms.update_key_description(KeyId=deleted, Description="unsent")

    wait("the first key", lambda: has_short_waiting_period(cancelled))
    wait("the second key", lambda: has_short_waiting_period(restricted))
    fail_over_unnoticed(fleet, account, cancel)
    kms.put_key_policy(KeyId=restricted, Policy=policy(root))
    kms.schedule_key_deletion(KeyId=deleted, PendingWindowInDays=7)
    fleet.run("account", "timers", account.id, "--confirm", "--yes")
    wait("the destruction", lambda: listed_keys(kms).isdisjoint(keys))

    bring_back_first_cell(fleet)

    assert {cancelled, deleted} & listed_keys(kms) == {cancelled}
    assert "leaver" not in kms.get_key_policy(KeyId=restricted)["Policy"]
    kms.enable_key(KeyId=cancelled)
    account.assert_holds("data", {"k": b"body"})


@one_cell
def test_bucket_that_an_unsent_rewind_has_recreated_is_kept(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 1)
    fleet.standby(account)
    before = rewind_target(fleet, account)

    def delete_and_rewind():
        account.s3.delete_object(Bucket="data", Key="k0")
        account.s3.delete_bucket(Bucket="data")
        wait("the directory", lambda: fleet.json("account", "show", account.id)["buckets"] == 0)
        fleet.run("account", "rewind", account.id, "--at", before, "--yes")
        account.assert_holds("data", bodies)
        account.bucket("unsent")

    fail_over_without(fleet, account, delete_and_rewind)

    assert [bucket["Name"] for bucket in account.s3.list_buckets()["Buckets"]] == ["data"]
    account.assert_holds("data", bodies)
    assert fleet.json("account", "show", account.id)["buckets"] == 1
    account.s3.delete_object(Bucket="data", Key="k0")
    account.s3.delete_bucket(Bucket="data")
    wait("the release of the name", lambda: fleet.json("account", "show", account.id)["buckets"] == 0)


@pytest.mark.release
@one_cell
def test_bucket_is_kept_if_its_saved_writes_are_lost_with_the_new_cell(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: account.s3.put_object(Bucket="data", Key="k", Body=b"x", **compliance()))
    account.s3.delete_bucket(Bucket="data")
    wait("the directory", lambda: fleet.json("account", "show", account.id)["buckets"] == 0)
    fleet.control_plane("kill")
    fleet.nodes("start", "c1")
    node = processes(fleet, cell="c1")[0]

    def has_become_copy():
        fleet.run("node", "start", "--wait=0", "control-plane-1", env={"BULKHEAD_FAIL_POINT": "move-step:2"})
        wait("the next two steps", lambda: processes(fleet, name="control-plane-1", alive=False))
        return any(copy["kind"] != "fenced" for copy in node.admin("GET", "holdings/copies"))

    wait("the end of the rescue", has_become_copy)
    fleet.nodes("kill", "c3")
    fleet.control_plane("start")

    fail_over(fleet, account, "c1")

    assert [bucket["Name"] for bucket in account.s3.list_buckets()["Buckets"]] == ["data"]
    account.assert_holds("data", {"k": b"x"})


@pytest.mark.release
@pytest.mark.parametrize("target", ["returns", "replaced"])
def test_directory_stays_on_hold_while_the_backup_target_is_unreadable(fleet, target):
    account, neighbour = accounts_in_two_cells(fleet)
    home = account.cell()
    back_up(fleet, account)
    older = snapshot(fleet)
    account.bucket("newer")
    back_up(fleet, account)
    fleet.nodes("kill", home)
    unmounted = Path(fleet.backups).rename(Path(fleet.dir, "unmounted"))
    recover_directory_on_hold(fleet, older)
    wait("the warning", lambda: "revocations in backups" in health(fleet))

    wait("the write-off", lambda: fleet.run("cell", "write-off", home, "--yes", "--wait", 0))

    def recovery():
        return fleet.run("control-plane", "recovery", "--json", check=False).stdout

    wait("the recovery to wait or end", lambda: "set a new one" in recovery() or json.loads(recovery())["whole"])
    assert outcome(neighbour.s3.create_bucket, Bucket="newer") == "ServiceUnavailable"

    if target == "returns":
        unmounted.rename(fleet.backups)
    else:
        fleet.backups += "-new"
        fleet.backup_target()
    wait("the end of the hold", lambda: neighbour.s3.create_bucket(Bucket="unrelated"))
    if target == "returns":
        assert outcome(neighbour.s3.create_bucket, Bucket="newer") == "BucketAlreadyExists"


@pytest.mark.release
@one_cell
def test_health_reports_freshness_markers_that_cannot_be_written(fleet):
    nodes = processes(fleet, cell="c1")
    for node in nodes:
        node.mark()
    for node in nodes:
        node.inject({"slow_disk": {"ms": 20_000}})

    wait("the warning", lambda: "freshness markers of cell c1" in health(fleet))

    for node in nodes:
        node.inject("mend")
    wait("its end", lambda: "freshness markers of cell c1" not in health(fleet))


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("has_new_key", [False, True])
def test_objects_are_restored_although_their_account_key_was_lost(fleet, account, has_new_key):
    for name in ("data", "dedup"):
        account.bucket(name)
    account.run(f"{fleet.programs}/bulkhead", "dedup", "enable", "s3://dedup")
    large = os.urandom(3 << 20)
    bodies = {"small": b"small", "large": large, "similar": b"prefix" + large}

    def write_and_back_up():
        for name in ("data", "dedup"):
            for key, body in bodies.items():
                account.s3.put_object(Bucket=name, Key=key, Body=body)
        back_up(fleet, account)
        fleet.run("backup", "stop", account.id)

    lose(fleet, account, write_and_back_up)
    if has_new_key:
        account.s3.put_object(Bucket="data", Key="later", Body=b"later")
    # Uploads of large objects need a second node.
    fleet.run("node", "replace", "c1-1", "c1-2", "--lost")

    for name in ("data", "dedup"):
        fleet.run("backup", "restore", account.id, "--bucket", name, "--yes")
        account.assert_holds(name, bodies)


@pytest.mark.release
def test_unreadable_notes_of_a_returned_cell_are_reported_after_its_accounts(fleet, account):
    home = account.cell()
    account.bucket("data")
    back_up(fleet, account)
    bodies = account.fill("data", 1)
    fleet.control_plane("stop")
    processes(fleet, cell=home)[0].admin("PUT", "fleet/notes", "damaged")
    machines = PoweredOffCell(fleet, home)
    fleet.control_plane("start")
    write_off(fleet, home)

    with machines.powered_on():
        wait("the advice for the account", lambda: "copy it out of this cell" in health(fleet))
        fleet.run("backup", "restore", account.id, "--yes")
        wait("the report", lambda: "have been saved, but its list of revoked tokens" in health(fleet))

    assert merge(fleet, account) == {}
    account.assert_holds("data", bodies)
