"""After a disaster, no copy is overlooked, and none acts as if it still owned its account."""

import time

import pytest
from support.disasters import (
    back_up,
    fetch_restrictions,
    health,
    is_in_index,
    recover_directory,
    recover_directory_on_hold,
    snapshot,
    write_off,
)
from support.errors import DENIED, outcome
from support.fleet import DEADLINE_SECONDS, FAR, compliance, one_cell, read, wait
from support.identities import create_user
from support.policies import allow, policy
from support.unsent import fail_over_without, merge

pytestmark = pytest.mark.release
RETENTION_SECONDS = 60


@one_cell
def test_failover_points_to_a_backup_that_is_newer_than_the_standby(fleet, account):
    account.bucket("data")
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    account.fill("data", 1)
    back_up(fleet, account)
    fleet.nodes("kill", "c1")
    fleet.nodes("start", "c3")

    wait("the comparison", lambda: "is newer than the copy" in fleet.fails("account", "failover", account.id, "--yes"))
    assert "bulkhead backup restore" in fleet.run("account", "failover", account.id, "--force", "--yes").output


@one_cell
def test_account_that_may_have_unsent_writes_is_not_deleted_without_purge(fleet, account):
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: account.bucket("unsent"))

    assert "may have unsent writes" in fleet.fails("account", "delete", account.id, "--yes")


@one_cell
def test_newer_second_standby_survives_a_recovery_of_the_directory(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    fleet.run("cell", "stamp", "--name", "c4", "--blueprint", "dev", "--region", FAR)
    fleet.run("account", "standby", "add", account.id, "--to", "c4", "--wait", DEADLINE_SECONDS)

    def write_to_second_standby():
        account.s3.put_object(Bucket="data", Key="k", Body=b"locked", **compliance())
        wait("the second standby", lambda: fleet.objects("c4") == 1)
        fleet.nodes("kill", "c4")

    write_off(fleet, fail_over_without(fleet, account, write_to_second_standby))
    fleet.nodes("start", "c4")
    recover_directory(fleet, "--from-cells")

    wait("the refusal to rebuild it", lambda: "never reached" in fleet.run("account", "standby", "--json").stdout)
    wait("its object", lambda: fleet.objects("c4") == 1)


@one_cell
def test_health_reports_a_lost_standby_and_failed_replication(fleet, account):
    for bucket in ("data", "mirror"):
        account.bucket(bucket, versions=True)
    account.replicate("data", "mirror")
    account.s3.delete_bucket(Bucket="mirror")
    account.fill("data", 1)
    fleet.standby(account)
    write_off(fleet, "c3")

    wait("the failed replication", lambda: "could not be replicated" in health(fleet))
    wait("the lost standby", lambda: "written off with its cell" in health(fleet))
    fleet.run("account", "standby", "remove", account.id, "c3", "--yes")
    wait("the end of the warning", lambda: "written off with its cell" not in health(fleet))


@one_cell
def test_deposed_cell_takes_over_again_while_the_directory_waits_for_a_lost_cell(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 1)
    user = create_user(account, "leaver", policy(allow()))
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: None)
    account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own")
    fetch_restrictions(fleet, account)
    latest = snapshot(fleet)
    fleet.nodes("kill", "c3")
    fleet.control_plane("stop")
    fleet.nodes("start", "c1")
    recover_directory_on_hold(fleet, latest)

    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c1", "--force", "--yes"))

    account.assert_holds("data", bodies)
    assert outcome(user.s3.list_buckets) == DENIED


def test_failover_reports_a_kept_copy_that_is_newer_than_the_standby(fleet, account):
    account.bucket("data")
    first = account.cell()
    fleet.run("account", "move", account.id, "--to", account.other_cell())
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    account.fill("data", 1)
    wait("the kept copy to have the object", lambda: fleet.objects(first) == 1)
    fleet.nodes("kill", account.cell())
    fleet.nodes("start", "c3")

    done = wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c3", "--force", "--yes"))

    assert f"the copy in cell {first}" in done.output
    wait("the warning", lambda: "never reached" in health(fleet))


def test_removed_standby_is_kept_if_its_account_is_then_restored_from_an_older_backup(fleet, account):
    account.bucket("data")
    back_up(fleet, account)
    account.fill("data", 1)
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    fleet.run("account", "standby", "remove", account.id, "c3", "--yes")
    write_off(fleet, account.cell())
    fleet.run("backup", "restore", account.id, "--yes")

    fleet.nodes("start", "c3")

    wait("the decision", lambda: not (standbys := fleet.json("account", "standby")) or "never reached" in str(standbys))
    assert fleet.json("account", "standby"), "the standby was deleted"
    wait("the warning", lambda: "never reached" in health(fleet))
    fleet.run("account", "standby", "remove", account.id, "c3", "--yes")
    wait("the deletion", lambda: not fleet.json("account", "standby"))


def test_moved_account_is_still_backed_up_after_a_recovery_from_the_cells(fleet, account):
    back_up(fleet, account)
    fleet.run("account", "move", account.id, "--to", account.other_cell())
    fleet.run("account", "moves", "release", account.id, "--yes")
    wait("the cell's note of the backup", lambda: is_in_index(fleet, account.cell(), f'"backed_up":["{account.id}"]'))

    recover_directory(fleet, "--from-cells")

    assert account.id in fleet.run("backup", "list").stdout


def test_standby_follows_a_move_without_a_rebuild(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 3)
    fleet.standby(account)
    bodies |= account.fill("data", 1, prefix="before")

    fleet.run("account", "move", account.id, "--to", account.other_cell())

    assert fleet.json("account", "standby")[0]["state"] == "following"
    bodies |= account.fill("data", 1, prefix="after")
    fleet.run("account", "failover", account.id, "--yes")
    assert account.cell() == "c3"
    account.assert_holds("data", bodies)


@one_cell
def test_unsent_first_write_with_a_customer_key_is_saved(fleet, account):
    key = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
    account.bucket("data")
    rules = [{"BlockedEncryptionTypes": {"EncryptionType": ["NONE"]}}]
    account.s3.put_bucket_encryption(Bucket="data", ServerSideEncryptionConfiguration={"Rules": rules})
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: account.s3.put_object(Bucket="data", Key="k", Body=b"first", **key))
    account.fill("data", 1, prefix="later")

    fleet.nodes("start", "c1")
    fleet.caught_up()

    assert merge(fleet, account) == {}
    assert read(account.s3, "data", "k", **key) == b"first"


def send_message(account):
    """Returns a function that receives the message."""
    sqs = account.client("sqs")
    url = sqs.create_queue(QueueName="jobs", Attributes={"MessageRetentionPeriod": str(RETENTION_SECONDS)})["QueueUrl"]
    sqs.send_message(QueueUrl=url, MessageBody="job")
    return lambda: sqs.receive_message(QueueUrl=url).get("Messages")


@one_cell
def test_messages_do_not_expire_while_their_account_is_suspended(fleet, account):
    receive = send_message(account)
    expiry = time.time() + RETENTION_SECONDS
    fleet.run("account", "suspend", account.id)
    wait("the end of the retention period", lambda: time.time() > expiry)

    fleet.run("account", "resume", account.id)

    assert wait("the message", receive)[0]["Body"] == "job"
