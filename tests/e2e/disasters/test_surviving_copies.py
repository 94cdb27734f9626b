"""After a disaster, no copy is overlooked, and none acts as if it still owned its account."""

import time

import pytest
from support.cell_endpoints import clients
from support.disasters import (
    PoweredOffCell,
    back_up,
    fetch_restrictions,
    health,
    recover_directory,
    snapshot,
    write_off,
)
from support.errors import DENIED, outcome
from support.fleet import DEADLINE_SECONDS, FAR, compliance, one_cell, read, wait
from support.identities import accounts_in_two_cells, create_user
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


def test_written_off_cell_that_starts_again_serves_nothing_and_has_its_writes_saved(fleet):
    account, neighbour = accounts_in_two_cells(fleet)
    account.bucket("data")
    account.bucket("deleted")
    back_up(fleet, account)
    unsent = account.fill("data", 2)
    home = account.cell()
    old_endpoint = clients(account, home)[0]
    fleet.control_plane("stop")
    account.s3.delete_bucket(Bucket="deleted")
    machines = PoweredOffCell(fleet, home)
    fleet.control_plane("start")
    write_off(fleet, home)
    fleet.run("backup", "restore", account.id, "--yes")
    fleet.control_plane("stop")
    fleet.run("node", "stop", "router-1")

    with machines.powered_on():
        wait("the old cell's leader", machines.is_ready)
        assert read(old_endpoint, "data", "k") == "ServiceUnavailable"
        fleet.control_plane("start")
        fleet.run("node", "start", "router-1")

        wait("the report", lambda: "its nodes are running" in health(fleet))
        assert outcome(neighbour.s3.create_bucket, Bucket="deleted") == "BucketAlreadyExists"
        account.assert_holds("deleted", {})
        wait("the end of the rescue", lambda: "its writes have been saved" in health(fleet))

    wait("the request to merge them", lambda: f"account unsent {account.id}" in health(fleet))
    assert merge(fleet, account) == {}
    account.assert_holds("data", unsent)
    wait("the end of that request", lambda: "account unsent" not in health(fleet))


def test_returned_cell_keeps_an_account_without_a_backup_until_it_is_given_up(fleet, account):
    home = account.cell()
    assert "not been written off" in fleet.fails("cell", "write-off", home, "--discard-writes", "--yes")
    machines = PoweredOffCell(fleet, home)
    write_off(fleet, home)

    with machines.powered_on():
        wait("the reason", lambda: "copy it out of this cell" in health(fleet))
        fleet.run("cell", "write-off", home, "--discard-writes", "--yes")
        wait("the end of the rescue", lambda: "saved or given up" in health(fleet))


def test_account_without_a_backup_is_brought_back_from_its_returned_cell(fleet):
    account, neighbour = accounts_in_two_cells(fleet)
    account.bucket("data")
    bodies = account.fill("data", 2)
    user = create_user(account, "reader", policy(allow()))
    home = account.cell()
    machines = PoweredOffCell(fleet, home)
    fleet.run("account", "suspend", account.id, check=False)
    write_off(fleet, home)

    with machines.powered_on():
        wait("the advice", lambda: f"account standby add {account.id}" in health(fleet))
        assert outcome(neighbour.s3.create_bucket, Bucket="data") == "BucketAlreadyExists"
        fleet.run("account", "standby", "add", account.id, "--to", neighbour.cell(), "--wait", DEADLINE_SECONDS)
        fleet.run("account", "failover", account.id, "--yes")
        wait("the end of the rescue", lambda: "its writes have been saved" in health(fleet))

    assert fleet.json("account", "show", account.id)["state"] == "suspended"
    fleet.run("account", "resume", account.id)
    account.assert_holds("data", bodies)
    user.assert_holds("data", bodies)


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
    fleet.lose_directory()
    fleet.nodes("start", "c1")
    fleet.fails("control-plane", "recover", latest, "--wait", 1)
    wait("the first cell", lambda: fleet.run("control-plane", "recovery", "--finish"))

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


def replicate_to(source, destination):
    source.bucket("data", versions=True)
    destination.bucket("mirror", versions=True)
    grant = allow("s3:Replicate*", "arn:aws:s3:::mirror/*", Principal={"AWS": source.id})
    destination.s3.put_bucket_policy(Bucket="mirror", Policy=policy(grant))
    source.replicate("data", "mirror")


def replicating_accounts(fleet):
    source, destination = accounts_in_two_cells(fleet)
    replicate_to(source, destination)
    return source, destination


def replication_status(source):
    return source.s3.head_object(Bucket="data", Key="k")["ReplicationStatus"]


def replicate_one(source):
    source.s3.put_object(Bucket="data", Key="k", Body=b"body")
    wait("the replica", lambda: replication_status(source) == "COMPLETED")


def test_lost_replica_that_may_not_enter_the_new_region_has_failed(fleet):
    source, destination = replicating_accounts(fleet)
    fleet.standby(destination)

    fail_over_without(fleet, destination, lambda: replicate_one(source))

    wait("the new status", lambda: replication_status(source) == "FAILED")


def test_bucket_that_a_failover_has_lost_keeps_its_name_and_its_replicas_have_failed(fleet):
    source, destination = accounts_in_two_cells(fleet)
    fleet.standby(destination)

    def create_and_fill():
        replicate_to(source, destination)
        replicate_one(source)

    fail_over_without(fleet, destination, create_and_fill)

    wait("the new status", lambda: replication_status(source) == "FAILED")
    assert outcome(source.s3.create_bucket, Bucket="mirror") == "BucketAlreadyExists"
    destination.bucket("mirror")


def test_replicas_that_a_restored_destination_lacks_are_sent_again(fleet):
    source, destination = replicating_accounts(fleet)
    source.s3.put_object(Bucket="data", Key="deleted", Body=b"old")
    wait("the first replica", lambda: read(destination.s3, "mirror", "deleted") == b"old")
    back_up(fleet, destination)
    source.s3.delete_object(Bucket="data", Key="deleted")
    wait("the delete marker", lambda: read(destination.s3, "mirror", "deleted") == "NoSuchKey")
    replicate_one(source)

    write_off(fleet, destination.cell())
    wait("the new status", lambda: replication_status(source) == "FAILED")
    fleet.run("backup", "restore", destination.id, "--yes")

    wait("the second delivery", lambda: read(destination.s3, "mirror", "k") == b"body")
    wait("the delete marker again", lambda: read(destination.s3, "mirror", "deleted") == "NoSuchKey")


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
