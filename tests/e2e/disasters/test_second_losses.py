"""An account loses changes again, while a cell or a copy with the changes of an earlier failover is still down."""

import pytest
from support.disasters import (
    PoweredOffCell,
    health,
    recover_directory_on_hold,
    recover_from_third_node,
    snapshot,
    stop_third_node,
    write_off,
)
from support.fleet import DEADLINE_SECONDS, FAR, compliance, one_cell, wait
from support.unsent import fail_over, fail_over_without, merge

pytestmark = pytest.mark.release
LOCKED = {"late": b"locked"}


def write_locked(account):
    wait("the write", lambda: account.s3.put_object(Bucket="data", Key="late", Body=LOCKED["late"], **compliance()))


@one_cell
@pytest.mark.parametrize("directory", ["current", "older"])
def test_bucket_that_was_deleted_as_empty_returns_with_its_unsent_version(fleet, account, directory):
    account.bucket("data", lock=True)
    fleet.standby(account)
    older = snapshot(fleet)
    fail_over_without(fleet, account, lambda: write_locked(account))
    account.s3.delete_bucket(Bucket="data")
    wait("the directory", lambda: fleet.json("account", "show", account.id)["buckets"] == 0)
    if directory == "older":
        recover_directory_on_hold(fleet, older)
    fleet.nodes("kill", "c3")
    fleet.nodes("start", "c1")

    fail_over(fleet, account, "c1")

    account.assert_holds("data", LOCKED)


@one_cell
def test_deposed_cell_is_searched_in_full_if_the_directory_forgot_a_second_failover(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    fleet.run("cell", "stamp", "--name", "c4", "--blueprint", "dev", "--region", FAR)
    fleet.run("account", "standby", "add", account.id, "--to", "c4", "--wait", DEADLINE_SECONDS)
    fleet.nodes("kill", "c4")
    write_locked(account)
    wait("the standby", lambda: fleet.objects("c3") == 1)
    fleet.nodes("kill", "c1")
    fail_over(fleet, account, "c3")
    older = snapshot(fleet)
    fleet.nodes("kill", "c3")
    fleet.nodes("start", "c4")
    fail_over(fleet, account, "c4")
    recover_directory_on_hold(fleet, older)
    wait("the write-off", lambda: fleet.run("cell", "write-off", "c3", "--yes", "--wait", 0))

    fleet.nodes("start", "c1")

    wait("the saved write", lambda: fleet.objects("c4") == 1)
    wait("the merge", lambda: fleet.run("account", "unsent", account.id, "--merge"))
    account.assert_holds("data", LOCKED)


@one_cell
def test_returned_cell_is_searched_in_full_after_an_incomplete_account_was_accepted(fleet, account):
    fleet.purge(fleet.dev_account())
    account.bucket("data", lock=True)
    fleet.standby(account)
    stop_third_node(fleet, "c3")
    write_locked(account)
    wait("the standby", lambda: fleet.objects("c3") == 1)
    fleet.caught_up()
    machines = PoweredOffCell(fleet, "c1")
    fail_over(fleet, account, "c3")
    write_off(fleet, "c1")
    fleet.run("node", "kill", "c3-1", "c3-2")
    assert "--accept-incomplete" in recover_from_third_node(fleet, "c3").output
    fleet.run("cell", "recover", "c3", "--accept-incomplete", account.id)

    with machines.powered_on():
        wait("the end of the rescue", lambda: "its writes have been saved" in health(fleet))

    assert merge(fleet, account) == {}
    account.assert_holds("data", LOCKED)


def test_kept_copy_is_protected_if_the_saved_writes_are_lost_in_a_cell_recovery(fleet, account):
    first, second = account.cell(), account.other_cell()
    account.bucket("data", lock=True)
    fleet.run("account", "move", account.id, "--to", second)
    fleet.standby(account)

    def write_to_kept_copy():
        write_locked(account)
        wait("the kept copy", lambda: fleet.objects(first) == 1)
        fleet.nodes("kill", first)

    fail_over_without(fleet, account, write_to_kept_copy)
    # The feed of c3 becomes longer than the one that the kept copy has read.
    account.fill("data", 40, size=1)
    stop_third_node(fleet, "c3")
    fleet.nodes("start", second)
    fleet.caught_up()
    assert merge(fleet, account) == {}
    write_off(fleet, second)
    fleet.run("node", "kill", "c3-1", "c3-2")
    assert recover_from_third_node(fleet, "c3").returncode == 0

    fleet.nodes("start", first)

    wait("the warning", lambda: "never reached" in health(fleet))
    wait("its object", lambda: fleet.objects(first) == 1)


@one_cell
def test_list_of_unsent_changes_is_incomplete_if_the_deposed_cell_was_recovered(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    stop_third_node(fleet, "c1")
    fail_over_without(fleet, account, lambda: write_locked(account))

    recover_from_third_node(fleet, "c1")

    wait("the list", lambda: "recovered from an older index" in fleet.run("account", "unsent", account.id).output)
