"""After a disaster, no copy is overlooked, and none acts as if it still owned its account."""

import time

import pytest
from support.cell_endpoints import clients
from support.disasters import (
    PoweredOffCell,
    back_up,
    health,
    recover_directory,
    write_off,
)
from support.errors import outcome
from support.fleet import DEADLINE_SECONDS, FAR, compliance, one_cell, read, wait
from support.identities import accounts_in_two_cells
from support.unsent import fail_over_without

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


def test_written_off_cell_that_starts_again_serves_nothing_and_is_reported(fleet):
    account, neighbour = accounts_in_two_cells(fleet)
    account.bucket("data")
    account.bucket("deleted")
    back_up(fleet, account)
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
