"""A copy with a write that its account has lost is never deleted unnoticed."""

import pytest
from support.disasters import (
    PoweredOffCell,
    back_up,
    health,
    recover_directory_on_hold,
    snapshot,
    write_off,
)
from support.errors import DENIED, outcome
from support.fleet import DEADLINE_SECONDS, FAR, compliance, one_cell, wait
from support.identities import create_user
from support.policies import allow, policy
from support.unsent import fail_over, merge

pytestmark = pytest.mark.release
LATE = {"late": b"locked"}


def add_standbys(fleet, account):
    """They are in c3 and c4."""
    account.bucket("data", lock=True)
    fleet.standby(account)
    fleet.run("cell", "stamp", "--name", "c4", "--blueprint", "dev", "--region", FAR)
    fleet.run("account", "standby", "add", account.id, "--to", "c4", "--wait", DEADLINE_SECONDS)


def write_late(fleet, account, cell):
    account.s3.put_object(Bucket="data", Key="late", Body=LATE["late"], **compliance())
    wait(f"the object in {cell}", lambda: fleet.objects(cell) == 1)


def lose_write_that_c4_has(fleet, account):
    """Leaves the account in c3, and c4 down."""
    add_standbys(fleet, account)
    fleet.nodes("kill", "c3")
    write_late(fleet, account, "c4")
    machines = PoweredOffCell(fleet, "c4")
    fleet.nodes("kill", "c1")
    fleet.nodes("start", "c3")
    fail_over(fleet, account, "c3")
    wait("the write-off", lambda: fleet.run("cell", "write-off", "c1", "--yes"))
    return machines


@one_cell
def test_newer_standby_survives_a_move_into_its_cell_and_a_purge(fleet, account):
    lose_write_that_c4_has(fleet, account)
    fleet.nodes("start", "c4")
    wait("the warning", lambda: "never reached" in health(fleet))

    assert "writes that the account has lost" in fleet.fails("account", "move", account.id, "--to", "c4")
    account.s3.delete_bucket(Bucket="data")
    wait("the refusal", lambda: "may have unsent writes" in fleet.fails("account", "delete", account.id, "--yes"))
    fleet.run("account", "delete", account.id, "--purge", "--now", "--yes")

    wait("the warning about the lock", lambda: "because it was purged" in health(fleet))
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c4", "--force", "--yes"))
    assert (account.cell(), fleet.objects("c4")) == ("c4", 1)


@one_cell
def test_newer_standby_in_a_returned_cell_has_its_writes_saved(fleet, account):
    machines = lose_write_that_c4_has(fleet, account)
    write_off(fleet, "c4")

    with machines.powered_on():
        wait("the end of the rescue", lambda: "its writes have been saved" in health(fleet))

    assert merge(fleet, account) == {}
    account.assert_holds("data", LATE)


@pytest.mark.parametrize("has_backup", [True, False])
def test_kept_copy_in_a_returned_cell_is_saved(fleet, account, has_backup):
    first, second = account.cell(), account.other_cell()
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev")
    account.bucket("data", lock=True)
    if has_backup:
        back_up(fleet, account)
    write_late(fleet, account, first)
    fleet.run("account", "move", account.id, "--to", second)
    machines = PoweredOffCell(fleet, first)
    write_off(fleet, first)
    write_off(fleet, second)
    if has_backup:
        fleet.run("backup", "restore", account.id, "--yes")

    with machines.powered_on():
        if not has_backup:
            wait("the advice", lambda: f"account standby add {account.id}" in health(fleet))
            fleet.run("account", "standby", "add", account.id, "--to", "c3", "--wait", DEADLINE_SECONDS)
            fail_over(fleet, account, "c3")
        wait("the end of the rescue", lambda: "its writes have been saved" in health(fleet))

    assert merge(fleet, account) == {}
    account.assert_holds("data", LATE)


@one_cell
def test_standby_is_kept_if_one_that_followed_an_earlier_cell_takes_over(fleet, account):
    add_standbys(fleet, account)
    fleet.nodes("kill", "c4")
    fleet.run("account", "failover", account.id, "--to", "c3", "--yes")
    write_late(fleet, account, "c1")
    for cell in ("c1", "c3"):
        fleet.nodes("kill", cell)
    fleet.nodes("start", "c4")
    fail_over(fleet, account, "c4")
    write_off(fleet, "c3")

    fleet.nodes("start", "c1")

    wait("the warning", lambda: "never reached" in health(fleet))
    wait("its object", lambda: fleet.objects("c1") == 1)


@one_cell
def test_later_of_two_failovers_from_the_same_snapshot_wins(fleet, account):
    add_standbys(fleet, account)
    older = snapshot(fleet)
    for cell in ("c1", "c4"):
        fleet.nodes("kill", cell)
    recover_directory_on_hold(fleet, older)
    fail_over(fleet, account, "c3")
    write_late(fleet, account, "c3")
    fleet.nodes("kill", "c3")
    fleet.control_plane("stop")
    fleet.nodes("start", "c4")
    recover_directory_on_hold(fleet, older)
    fail_over(fleet, account, "c4")

    for cell in ("c1", "c3"):
        fleet.nodes("start", cell)

    wait("the saved write", lambda: f"account unsent {account.id}" in health(fleet) and fleet.objects("c4") == 1)
    assert merge(fleet, account) == {}
    account.assert_holds("data", LATE)


def test_copy_that_was_released_before_a_loss_needs_another_release(fleet, account):
    first, second = account.cell(), account.other_cell()
    account.bucket("data", lock=True)
    fleet.run("account", "move", account.id, "--to", second)
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    write_late(fleet, account, first)
    fleet.nodes("kill", first)
    fleet.run("account", "moves", "release", account.id, "--wait", 0, check=False)
    fleet.nodes("kill", second)
    fleet.nodes("start", "c3")
    fail_over(fleet, account, "c3")

    fleet.nodes("start", first)

    wait("the warning", lambda: "never reached" in health(fleet))
    fleet.run("account", "moves", "release", account.id)
    assert not fleet.json("account", "moves")["copies"]


@one_cell
def test_failover_that_the_directory_forgot_leaves_its_writes_and_revocations(fleet, account):
    add_standbys(fleet, account)
    user = create_user(account, "leaver", policy(allow()))
    back_up(fleet, account)
    fleet.caught_up()
    older = snapshot(fleet)
    fleet.nodes("kill", "c1")
    fail_over(fleet, account, "c3")
    write_late(fleet, account, "c4")
    fleet.nodes("kill", "c4")
    account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own")
    back_up(fleet, account)
    fleet.nodes("kill", "c3")
    fleet.control_plane("stop")
    fleet.nodes("start", "c1")
    recover_directory_on_hold(fleet, older)

    wait("the revocation from the backup", lambda: outcome(user.s3.list_buckets) == DENIED)
    wait("the write-off", lambda: fleet.run("cell", "write-off", "c3", "--yes", "--wait", 0))
    fleet.nodes("start", "c4")

    wait("the warning", lambda: "never reached" in health(fleet))
    wait("its object", lambda: fleet.objects("c4") == 1)


@one_cell
def test_legal_hold_from_a_failover_that_the_directory_forgot_survives_a_purge(fleet, account):
    add_standbys(fleet, account)
    fleet.caught_up()
    older = snapshot(fleet)
    fleet.nodes("kill", "c1")
    fail_over(fleet, account, "c3")
    account.s3.put_object(Bucket="data", Key="late", Body=LATE["late"], ObjectLockLegalHoldStatus="ON")
    wait("the object in c4", lambda: fleet.objects("c4") == 1)
    for cell in ("c4", "c3"):
        fleet.nodes("kill", cell)
    fleet.control_plane("stop")
    fleet.nodes("start", "c1")
    recover_directory_on_hold(fleet, older)
    wait("the write-off", lambda: fleet.run("cell", "write-off", "c3", "--yes", "--wait", 0))
    fleet.nodes("start", "c4")
    wait("the warning", lambda: "never reached" in health(fleet))

    wait("the purge", lambda: fleet.run("account", "delete", account.id, "--purge", "--now", "--yes"))

    wait("a decision about the copy", lambda: "because it was purged" in health(fleet) or not fleet.objects("c4"))
    assert fleet.objects("c4") == 1


@one_cell
def test_locked_version_of_a_purged_account_is_copied_out_of_a_returned_cell(fleet, account):
    machines = lose_write_that_c4_has(fleet, account)
    write_off(fleet, "c4")
    fleet.run("account", "delete", account.id, "--purge", "--now", "--yes")

    with machines.powered_on():
        wait("the advice", lambda: f"account standby add {account.id}" in health(fleet))
        fleet.run("account", "standby", "add", account.id, "--to", "c3", "--wait", DEADLINE_SECONDS)
        wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c3", "--force", "--yes"))

    wait("the object", lambda: (account.cell(), fleet.objects("c3")) == ("c3", 1))


def test_returned_cell_is_searched_again_if_its_saved_writes_are_lost(fleet, account):
    first = account.cell()
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev")
    account.bucket("data", lock=True)
    back_up(fleet, account)
    fleet.run("backup", "stop", account.id)
    write_late(fleet, account, first)
    machines = PoweredOffCell(fleet, first)
    write_off(fleet, first)
    fleet.run("backup", "restore", account.id, "--yes")

    with machines.powered_on():
        wait("the first rescue", lambda: "its writes have been saved" in health(fleet))
        write_off(fleet, account.cell())
        fleet.run("backup", "restore", account.id, "--yes")
        wait("the second rescue", lambda: fleet.objects(account.cell()) == 1)

    assert merge(fleet, account) == {}
    account.assert_holds("data", LATE)


@one_cell
def test_standby_is_kept_if_its_source_is_recovered_from_before_the_failover(fleet, account):
    add_standbys(fleet, account)
    older = snapshot(fleet)
    fleet.run("node", "stop", "c3-3")
    fleet.nodes("kill", "c1")
    fail_over(fleet, account, "c3")
    write_late(fleet, account, "c4")
    fleet.nodes("kill", "c4")
    fleet.run("node", "kill", "c3-1", "c3-2")
    fleet.control_plane("stop")
    fleet.nodes("start", "c1")
    fleet.run("node", "start", "--wait=0", "c3-3")
    recover_directory_on_hold(fleet, older)
    wait("the recovery", lambda: fleet.run("cell", "recover", "c3", "--yes"))

    fleet.nodes("start", "c4")

    wait("the warning", lambda: "never reached" in health(fleet))
    wait("its object", lambda: fleet.objects("c4") == 1)
