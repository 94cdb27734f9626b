"""An operator's decisions survive a directory that goes back in time."""

import contextlib
import shutil
from pathlib import Path

import pytest
from support.disasters import (
    PoweredOffCell,
    back_up,
    health,
    is_in_index,
    recover_directory,
    recover_directory_on_hold,
    recover_from_third_node,
    snapshot,
    stop_third_node,
    wait_for_review,
)
from support.errors import DENIED, outcome
from support.fleet import FAR, Account, moment, one_cell, read, wait
from support.identities import (
    accounts_in_two_cells,
    create_user,
    wait_for_setting,
    with_key,
)
from support.outside import Outside
from support.policies import allow, policy
from support.unsent import fail_over

pytestmark = pytest.mark.release


def write(account, key="k"):
    wait("the write", lambda: account.s3.put_object(Bucket="data", Key=key, Body=b"body"))


def assert_no_purge_is_pending(fleet, account):
    shown = fleet.json("account", "show", account.id)
    assert shown["state"] in ("active", "suspended"), f"{shown}\n{health(fleet)}"


@one_cell
def test_undeletion_that_only_the_old_cell_knows_cancels_the_purge(fleet, account):
    account.bucket("data")
    fleet.standby(account)
    fleet.run("account", "delete", account.id, "--purge", "--yes")
    fleet.caught_up()
    older = snapshot(fleet)
    fleet.nodes("kill", "c3")
    fleet.run("account", "undelete", account.id)
    write(account)
    fleet.nodes("kill", "c1")
    fleet.control_plane("stop")
    fleet.nodes("start", "c3")
    recover_directory_on_hold(fleet, older)
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))

    fleet.nodes("start", "c1")
    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])
    fleet.caught_up()

    assert_no_purge_is_pending(fleet, account)


@one_cell
def test_account_that_was_restored_after_its_deletion_is_not_purged_again(fleet, account):
    account.bucket("data")
    back_up(fleet, account)
    fleet.run("account", "delete", account.id, "--purge", "--yes")
    older = snapshot(fleet)
    # This stands for the end of the waiting period.
    fleet.purge(account)
    fleet.run("backup", "restore", account.id, "--yes")
    write(account)

    recover_directory(fleet, older)

    assert_no_purge_is_pending(fleet, account)


@one_cell
def test_replicas_stay_in_the_allowed_region_after_a_recovery_from_the_cells(fleet, account):
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    abroad = Account(fleet, fleet.json("account", "create", "--name", "far", "--email", "far@example.org", "--region", FAR))
    wait("the account's key", abroad.s3.list_buckets)
    account.bucket("data", versions=True)
    abroad.bucket("mirror", versions=True)
    grant = allow("s3:Replicate*", "arn:aws:s3:::mirror/*", Principal={"AWS": account.id})
    abroad.s3.put_bucket_policy(Bucket="mirror", Policy=policy(grant))
    account.replicate("data", "mirror")

    def replicate(key):
        write(account, key)
        wait("the attempt", lambda: account.s3.head_object(Bucket="data", Key=key)["ReplicationStatus"] != "PENDING")
        return read(abroad.s3, "mirror", key)

    assert replicate("before") == "NoSuchKey"

    recover_directory(fleet, "--from-cells")

    assert replicate("after") == "NoSuchKey", f"{fleet.json('account', 'show', account.id)}\n{health(fleet)}"


def test_restore_of_a_cell_skips_an_account_whose_purge_is_in_the_backup_target(fleet, account):
    home = account.cell()
    account.bucket("data")
    write(account)
    back_up(fleet, account)
    older = snapshot(fleet)
    fleet.purge(account)
    wait("the purge in the target", lambda: any(Path(fleet.backups).rglob("purged.*")))
    fleet.nodes("kill", home)
    recover_directory_on_hold(fleet, older)
    wait("the write-off", lambda: fleet.run("cell", "write-off", home, "--yes"))
    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])

    report = fleet.run("backup", "restore", "--cell", home, "--yes", check=False).output

    assert account.id in report
    assert not fleet.has(account), f"{report}\nThe old key reads {read(account.s3, 'data', 'k')}\n{health(fleet)}"


@one_cell
def test_older_directory_does_not_shorten_the_retention_of_backups(fleet, account):
    account.bucket("data")
    fleet.backup_target()
    target = ("backup", "target", fleet.backups, "--key-file", fleet.backup_key, "--drill-days", 0, "--full-days", 0)
    fleet.run(*target, "--keep-days", 0)
    older = snapshot(fleet)
    fleet.run(*target, "--keep-days", 365)
    write(account)
    back_up(fleet, account)
    before = moment()
    moment()
    account.s3.put_object(Bucket="data", Key="k", Body=b"damage")
    wait("the cell's note of the retention", lambda: is_in_index(fleet, "c1", '"keep_days":365'))

    recover_directory(fleet, older)
    back_up(fleet, account)

    done = fleet.run("backup", "restore", account.id, "--bucket", "data", "--at", before, "--yes", check=False)
    assert read(account.s3, "data", "k") == b"body", f"{done.output}\n{fleet.run('backup', 'list').output}\n{health(fleet)}"


@one_cell
def test_token_that_the_revoked_initial_one_creates_during_a_recovery_is_deleted(fleet):
    token = Path(fleet.dir, "own.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "own", "--role", "admin")["token"])
    own = ("--token-file", token)
    older = snapshot(fleet)
    fleet.run(*own, "token", "revoke", "admin")
    wait("the cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))
    fleet.nodes("kill", "c1")
    fleet.lose_directory()
    fleet.fails(*own, "control-plane", "recover", older, "--wait", 1)
    wait("the snapshot", lambda: fleet.run("token", "create", "--name", "new", "--role", "admin"))

    fleet.nodes("start", "c1")

    wait_for_review(fleet, *own)
    fleet.fails("token", "list")
    [conflict] = fleet.json(*own, "control-plane", "recovery")["conflicts"]
    assert "token admin made changes after its revocation" in conflict
    assert [one["name"] for one in fleet.json(*own, "token", "list")] == ["own"], fleet.run(*own, "health", check=False).output


@one_cell
def test_timers_are_paused_if_only_a_backup_remembers_a_failover(fleet, account):
    rule = {"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}
    account.bucket("data")
    account.s3.put_bucket_lifecycle_configuration(Bucket="data", LifecycleConfiguration={"Rules": [rule]})
    kms = account.client("kms")
    kms.schedule_key_deletion(KeyId=kms.create_key()["KeyMetadata"]["KeyId"], PendingWindowInDays=7)
    fleet.standby(account)
    back_up(fleet, account)
    fleet.caught_up()
    older = snapshot(fleet)
    fleet.nodes("kill", "c1")
    fail_over(fleet, account, "c3")
    back_up(fleet, account)
    fleet.nodes("kill", "c3")
    fleet.control_plane("stop")
    fleet.nodes("start", "c1")

    recover_directory_on_hold(fleet, older)

    wait("the warning", lambda: f"account timers {account.id}" in health(fleet))
    report = fleet.run("account", "timers", account.id).output
    assert "lifecycle rules are paused" in report and "deletions are paused" in report


def wait_for_history(fleet):
    """Events are recorded in rounds, so earlier ones have been handled once a later purge appears in the target."""
    later = wait("a new account", lambda: fleet.account("later"))
    back_up(fleet, later)
    fleet.purge(later)
    wait("the later purge in the target", lambda: any(Path(fleet.backups, later.id).rglob("purged.*")))


@pytest.mark.parametrize("target", ["readable", "unreadable", "earlier_format", "failed_restore"])
def test_purge_that_only_the_backup_target_knows_survives_a_cell_recovery(fleet, account, target):
    home, other = account.cell(), account.other_cell()
    account.bucket("data")
    account.fill("data", 1)
    back_up(fleet, account)
    older = snapshot(fleet)
    stop_third_node(fleet, home)
    write(account)
    fleet.purge(account)
    wait("the purge in the target", lambda: any(Path(fleet.backups).rglob("purged.*")))
    if target == "earlier_format":
        for file in Path(fleet.backups, account.id).rglob("*.restrictions"):
            file.unlink()
    if target == "failed_restore":
        for pack in Path(fleet.backups, account.id).rglob("*.pack"):
            pack.write_bytes(bytes(pack.stat().st_size))
        fleet.fails("backup", "restore", account.id, "--to", other, "--yes")
        # A new leader saves the restrictions of purged accounts again.
        fleet.control_plane("stop")
        fleet.control_plane("start")
        wait_for_history(fleet)
    fleet.run("node", "kill", f"{home}-1", f"{home}-2")
    unmounted = Path(fleet.dir, "unmounted")
    if target == "unreadable":
        Path(fleet.backups).rename(unmounted)
    recover_directory_on_hold(fleet, older)

    recover_from_third_node(fleet, home)

    if target == "unreadable":
        wait("the warning", lambda: "revocations in backups" in health(fleet))
        unmounted.rename(fleet.backups)
        wait("the end of the warning", lambda: "revocations in backups" not in health(fleet))
    assert fleet.json("account", "show", account.id)["state"] == "suspended"
    wait("the suspension", lambda: outcome(account.s3.list_buckets) == DENIED)


@one_cell
def test_purge_that_only_a_written_off_cell_knows_suspends_the_account(fleet, account):
    account.bucket("data")
    fleet.standby(account)
    fleet.caught_up()
    older = snapshot(fleet)
    fleet.nodes("kill", "c3")
    fleet.purge(account)
    machines = PoweredOffCell(fleet, "c1")
    fleet.control_plane("stop")
    fleet.nodes("start", "c3")
    recover_directory_on_hold(fleet, older)
    fail_over(fleet, account, "c3")
    wait("the write-off", lambda: fleet.run("cell", "write-off", "c1", "--yes"))

    with machines.powered_on():
        # Only this cell has the fleet's first account.
        wait("the rescue", lambda: "no cell serves the account" in health(fleet))

    assert fleet.json("account", "show", account.id)["state"] == "suspended"


@one_cell
def test_access_that_a_revoked_token_grants_during_a_recovery_is_withdrawn(fleet, account):
    token = Path(fleet.dir, "former.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "former", "--role", "admin")["token"])
    former = ("--token-file", token)
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    suspended = Account(fleet, fleet.json("account", "create", "--name", "a", "--email", "a@example.org", "--region", FAR))
    other = Account(fleet, fleet.json("account", "create", "--name", "b", "--email", "b@example.org", "--region", FAR))
    fleet.run("account", "suspend", suspended.id)
    wait("the user", lambda: fleet.run("user", "create", other.id, "reader"))
    other.client("iam").put_user_policy(UserName="reader", PolicyName="own", PolicyDocument=policy(allow("s3:*", "*")))
    older = snapshot(fleet)
    fleet.nodes("kill", "c3")
    fleet.run("token", "revoke", "former")
    wait("the cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))
    fleet.nodes("kill", "c1")
    fleet.control_plane("stop")
    fleet.nodes("start", "c3")
    recover_directory_on_hold(fleet, older)
    fleet.run(*former, "account", "resume", suspended.id)
    keys = [fleet.json(*former, "key", "create", other.id), fleet.json(*former, "user", "key", "create", other.id, "reader")]
    intruders = [suspended.s3] + [with_key(other, key["access_key_id"], key["secret_access_key"]).s3 for key in keys]
    wait("the access", lambda: all(s3.list_buckets() for s3 in intruders))
    root = with_key(other, keys[0]["access_key_id"], keys[0]["secret_access_key"])
    accomplice = create_user(root, "accomplice", policy(allow()))
    wait("the indirect access", accomplice.s3.list_buckets)

    fleet.nodes("start", "c1")

    wait_for_review(fleet)
    assert fleet.json("account", "show", suspended.id)["state"] == "suspended"
    wait("the suspension", lambda: outcome(accomplice.s3.list_buckets) == DENIED)
    fleet.run("account", "resume", other.id)
    wait("the owner's access", other.s3.list_buckets)
    wait("the withdrawal", lambda: all(outcome(s3.list_buckets) in (DENIED, "InvalidAccessKeyId") for s3 in intruders))

    fleet.control_plane("stop")
    fleet.control_plane("start")
    [conflict] = wait("the control plane", lambda: fleet.json("control-plane", "recovery"))["conflicts"]
    assert "token former made changes after its revocation" in conflict
    assert fleet.json("control-plane", "recovery", "--finish")["conflicts"] == []


@one_cell
@pytest.mark.parametrize("scope", ["account", "all"])
def test_older_directory_does_not_start_stopped_backups(fleet, account, scope):
    kept = fleet.account("kept")
    back_up(fleet, kept)
    selection = account.id if scope == "account" else "--all"
    fleet.run("backup", "start", selection)
    older = snapshot(fleet)
    fleet.run("backup", "stop", selection)
    back_up(fleet, kept)
    before = fleet.json("backup", "list")
    # A cell receives its notes as a whole.
    fleet.run("token", "create", "--name", "marker", "--role", "admin")
    fleet.run("token", "revoke", "marker")
    wait("the cell's notes", lambda: is_in_index(fleet, "c1", '{"token":'))

    recover_directory(fleet, older)

    after = fleet.json("backup", "list")
    assert after["scopes"] == before["scopes"] == []
    assert [backup["account_id"] for backup in after["accounts"]] == [kept.id]


def test_write_off_reserves_bucket_names_that_only_a_backup_has(fleet):
    account, neighbour = accounts_in_two_cells(fleet)
    home = account.cell()
    back_up(fleet, account)
    older = snapshot(fleet)
    account.bucket("newer")
    bodies = account.fill("newer", 1)
    back_up(fleet, account)
    fleet.nodes("kill", home)
    recover_directory_on_hold(fleet, older)

    wait("the write-off", lambda: fleet.run("cell", "write-off", home, "--yes"))

    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])
    wait("the neighbour", lambda: neighbour.s3.create_bucket(Bucket="unrelated"))
    assert outcome(neighbour.s3.create_bucket, Bucket="newer") == "BucketAlreadyExists"
    fleet.run("backup", "restore", account.id, "--yes")
    account.assert_holds("newer", bodies)


def test_failover_mentions_a_newer_backup_from_a_cell_that_the_directory_has_forgotten(fleet, account):
    home, other = account.cell(), account.other_cell()
    account.bucket("data")
    fleet.standby(account)
    back_up(fleet, account)
    fleet.caught_up()
    older = snapshot(fleet)
    fleet.nodes("kill", "c3")
    fleet.run("account", "move", account.id, "--to", other)
    write(account)
    back_up(fleet, account)
    for cell in (home, other):
        fleet.nodes("kill", cell)
    fleet.control_plane("stop")
    fleet.nodes("start", "c3")
    recover_directory_on_hold(fleet, older)

    done = wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))

    assert "is newer than the copy in cell c3" in done.output


@one_cell
def test_recovered_cell_receives_the_revoked_tokens_again(fleet, account):
    token = Path(fleet.dir, "former.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "former", "--role", "admin")["token"])
    older = snapshot(fleet)
    stop_third_node(fleet, "c1")
    fleet.run("token", "revoke", "former")
    wait("the cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))
    fleet.run("node", "kill", "c1-1", "c1-2")
    for node in (1, 2):
        shutil.rmtree(Path(fleet.data, "cells/c1", str(node), "data"))

    recover_from_third_node(fleet, "c1")

    wait("the recovered cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))
    recover_directory(fleet, older)
    fleet.fails("--token-file", token, "account", "list")


def test_older_directory_does_not_repeat_the_purge_of_a_restored_account_in_the_backup_target(fleet, account):
    home, other = account.cell(), account.other_cell()
    account.bucket("data")
    back_up(fleet, account)
    fleet.purge(account)
    wait("the purge in the target", lambda: any(Path(fleet.backups).rglob("purged.*")))
    older = snapshot(fleet)
    wait("the restore", lambda: fleet.run("backup", "restore", account.id, "--to", home, "--yes"))
    write(account)
    back_up(fleet, account)
    fleet.nodes("kill", home)
    recover_directory_on_hold(fleet, older)
    wait("the write-off", lambda: fleet.run("cell", "write-off", home, "--yes"))
    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])

    wait_for_history(fleet)
    fleet.run("backup", "restore", "--all", "--yes", check=False)

    assert fleet.json("account", "show", account.id)["cell"] == other
    account.assert_holds("data", {"k": b"body"})


def test_bucket_name_stays_with_the_owner_that_an_older_directory_does_not_know(fleet):
    former, owner = accounts_in_two_cells(fleet)
    lost = former.cell()
    former.bucket("data")
    back_up(fleet, former)
    older = snapshot(fleet)
    former.s3.delete_bucket(Bucket="data")
    wait("the name", lambda: owner.s3.create_bucket(Bucket="data"))
    write(owner)
    fleet.nodes("kill", lost)
    recover_directory_on_hold(fleet, older)
    wait("the write-off", lambda: fleet.run("cell", "write-off", lost, "--yes"))
    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])

    report = fleet.run("backup", "restore", "--cell", lost, "--yes", check=False).output

    assert "bucket data: the name now belongs to another account" in report
    assert fleet.has(former)
    owner.assert_holds("data", {"k": b"body"})


def test_key_that_only_an_unreachable_cell_knows_is_not_called_invalid(fleet):
    neighbours = accounts_in_two_cells(fleet)
    older = snapshot(fleet)
    account = fleet.account("newer")
    home = account.cell()
    neighbour = next(one for one in neighbours if one.cell() != home)
    fleet.nodes("kill", home)

    recover_directory_on_hold(fleet, older)

    # Only the recovered routing table has this key.
    key = wait("a new key", lambda: fleet.json("key", "create", neighbour.id))
    wait("the new table", with_key(account, key["access_key_id"], key["secret_access_key"]).s3.list_buckets)
    wait("a temporary error", lambda: outcome(account.s3.list_buckets) == "ServiceUnavailable")
    fleet.run("cell", "write-off", home, "--yes")
    wait("a permanent error", lambda: outcome(account.s3.list_buckets) == "InvalidAccessKeyId")


def test_token_that_is_revoked_during_a_recovery_stays_revoked_in_the_next_one(fleet):
    fleet.run("token", "create", "--name", "former", "--role", "admin")
    older = snapshot(fleet)
    fleet.nodes("kill", "c2")
    recover_directory_on_hold(fleet, older)
    fleet.run("token", "revoke", "former")
    wait("the cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))

    recover_directory_on_hold(fleet, older)

    assert "former" not in fleet.run("token", "list").output


@one_cell
def test_repeated_revocation_does_not_hide_the_misuse_of_a_token(fleet):
    token = Path(fleet.dir, "former.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "former", "--role", "admin")["token"])
    older = snapshot(fleet)
    fleet.run("token", "revoke", "former")
    wait("the cell's note of the token", lambda: is_in_index(fleet, "c1", '{"token":'))
    fleet.nodes("kill", "c1")
    fleet.lose_directory()
    fleet.fails("control-plane", "recover", older, "--wait", 1)
    wait("the snapshot", lambda: fleet.run("--token-file", token, "token", "create", "--name", "new", "--role", "admin"))
    fleet.run("token", "revoke", "former")

    fleet.nodes("start", "c1")

    wait_for_review(fleet)
    assert [one["name"] for one in fleet.json("token", "list")] == ["admin"]


@one_cell
def test_removed_webhook_host_is_refused_by_a_cell_that_missed_its_removal(fleet, account):
    sns = account.client("sns")
    topic = sns.create_topic(Name="news")["TopicArn"]
    fleet.standby(account)

    with contextlib.ExitStack() as stack:
        origin = f"http://127.0.0.1:{Outside(stack, fleet.dir).mock(lambda request: (204, {}, ''))}"

        def subscribe():
            return outcome(sns.subscribe, TopicArn=topic, Protocol="http", Endpoint=origin)

        fleet.run("setting", "set", "cell.webhook-hosts", origin, "--bake-seconds", 0)
        wait_for_setting(fleet, "cell.webhook-hosts", origin)
        copy = snapshot(fleet)
        fleet.nodes("kill", "c3")
        fleet.run("setting", "set", "cell.webhook-hosts", "none", "--bake-seconds", 0)
        wait("the notes", lambda: is_in_index(fleet, "c1", '"value":"none"'))

        recover_directory_on_hold(fleet, copy)
        fleet.nodes("kill", "c1")
        fleet.nodes("start", "c3")
        fail_over(fleet, account, "c3")

        wait("the refusal", lambda: subscribe() == "InvalidParameter")


def test_changes_of_a_revoked_token_wait_for_a_review(fleet):
    account, bystander = accounts_in_two_cells(fleet)
    home, other = account.cell(), bystander.cell()
    token = Path(fleet.dir, "former.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "former", "--role", "admin")["token"])
    back_up(fleet, bystander)
    older = snapshot(fleet)
    fleet.nodes("kill", home)
    fleet.run("token", "revoke", "former")
    wait("the cell's note of the token", lambda: is_in_index(fleet, other, '{"token":'))
    fleet.nodes("kill", other)
    fleet.control_plane("stop")
    fleet.nodes("start", home)
    recover_directory_on_hold(fleet, older)
    elsewhere = Path(fleet.dir, "elsewhere")
    elsewhere.mkdir()
    fleet.run("--token-file", token, "backup", "target", elsewhere, "--key-file", fleet.backup_key)
    fleet.run("--token-file", token, "account", "timers", account.id, "--confirm", "--restore-access", "--yes")

    fleet.nodes("start", other)

    wait("the conflict", lambda: fleet.json("control-plane", "recovery")["conflicts"])
    assert [fleet.json("account", "show", one.id)["state"] for one in (account, bystander)] == ["suspended", "active"]
    wait_for_review(fleet)
    fleet.run("backup", "target", fleet.backups, "--key-file", fleet.backup_key)
    fleet.run("control-plane", "recovery", "--finish")
    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])
    back_up(fleet, bystander)
    assert not (elsewhere / bystander.id).exists()
