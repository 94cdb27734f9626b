"""The nodes of a written-off cell start again."""


import pytest
from support.cell_endpoints import clients
from support.disasters import (
    PoweredOffCell,
    back_up,
    health,
    is_in_index,
    recover_directory,
    recover_directory_on_hold,
    snapshot,
    write_off,
)
from support.errors import outcome
from support.fleet import DEADLINE_SECONDS, read, wait
from support.identities import accounts_in_two_cells, create_user
from support.policies import allow, policy
from support.unsent import merge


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


@pytest.mark.release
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


@pytest.mark.release
def test_written_off_cell_is_remembered_after_a_recovery_from_the_cells(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 1)
    home, other = account.cell(), account.other_cell()
    machines = PoweredOffCell(fleet, home)
    write_off(fleet, home)
    wait("the note of the write-off", lambda: is_in_index(fleet, other, '"written_off":[{'))
    recover_directory(fleet, "--from-cells")

    with machines.powered_on():
        wait("the advice", lambda: f"account standby add {account.id}" in health(fleet))
        fleet.run("account", "standby", "add", account.id, "--to", other, "--wait", DEADLINE_SECONDS)
        fleet.run("account", "failover", account.id, "--to", other, "--force", "--yes")

    account.assert_holds("data", bodies)


@pytest.mark.release
def test_older_directory_reports_that_it_has_undone_a_write_off(fleet):
    older = snapshot(fleet)
    write_off(fleet, "c1")
    wait("the note of the write-off", lambda: is_in_index(fleet, "c2", '"written_off":[{'))

    recover_directory_on_hold(fleet, older)

    wait("the report", lambda: "cell c1 was written off" in fleet.run("control-plane", "recovery", check=False).output)
    fleet.run("cell", "write-off", "c1", "--yes")
    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])
    wait("the end of the report", lambda: fleet.json("control-plane", "recovery")["conflicts"] == [])


@pytest.mark.release
def test_restored_account_is_not_deleted_as_empty_while_its_cell_may_return(fleet, account):
    back_up(fleet, account)
    account.bucket("data")
    home = account.cell()
    write_off(fleet, home)
    fleet.run("backup", "restore", account.id, "--yes")

    assert f"written-off cell {home}" in fleet.fails("account", "delete", account.id, "--yes")

    assert "last known size" in fleet.fails("cell", "write-off", home, "--discard-writes")
    fleet.run("cell", "write-off", home, "--discard-writes", "--yes")
    fleet.run("account", "delete", account.id, "--yes")


@pytest.mark.release
def test_account_is_not_copied_into_a_cell_where_its_bucket_name_is_taken(fleet, account):
    account.bucket("data")
    home = account.cell()
    machines = PoweredOffCell(fleet, home)
    write_off(fleet, home)
    neighbour = fleet.account("neighbour")
    wait("the name", lambda: neighbour.s3.create_bucket(Bucket="data"))

    with machines.powered_on():
        wait("the advice", lambda: f"standby add {account.id}" in health(fleet))
        refusal = fleet.fails("account", "standby", "add", account.id, "--to", neighbour.cell(), "--wait", 0)

    assert "has taken the bucket name data" in refusal
