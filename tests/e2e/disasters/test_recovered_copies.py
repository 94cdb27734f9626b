"""After several recoveries, one copy still has an acknowledged write."""

import pytest
from support.disasters import (
    health,
    recover_directory_on_hold,
    recover_from_third_node,
    snapshot,
    stop_third_node,
    write_off,
)
from support.errors import OK, outcome
from support.fleet import DEADLINE_SECONDS, FAR, compliance, one_cell, read, wait
from support.unsent import fail_over, fail_over_without, merge

pytestmark = pytest.mark.release


def write_locked(account, key="late"):
    wait("the write", lambda: account.s3.put_object(Bucket="data", Key=key, Body=b"locked", **compliance()))


def assert_kept_or_saved(fleet, account, cell, keys):
    """The copy in `cell` stays and is reported, or the account has its writes before it is rebuilt."""

    def is_rebuilt():
        return any((one["cell"], one["state"]) == (cell, "following") for one in fleet.json("account", "standby"))

    wait(f"a decision about {cell}", lambda: "never reached" in health(fleet) or is_rebuilt())
    if is_rebuilt():
        assert merge(fleet, account) == {}
        assert [key for key in keys if read(account.s3, "data", key) != b"locked"] == []


def test_newer_copy_keeps_a_lost_bucket_whose_name_another_account_wants(fleet, account):
    first, second = account.cell(), account.other_cell()
    fleet.run("account", "move", account.id, "--to", second)
    fleet.standby(account)

    def write_to_kept_copy():
        account.bucket("data", lock=True)
        write_locked(account)
        wait("the kept copy", lambda: fleet.objects(first) == 1)

    write_off(fleet, fail_over_without(fleet, account, write_to_kept_copy))
    wait("the warning", lambda: "never reached" in health(fleet) and not fleet.json("account", "standby"))

    assert outcome(fleet.account("neighbour").s3.create_bucket, Bucket="data") != OK

    fleet.nodes("kill", "c3")
    fail_over(fleet, account, first)
    wait("the locked version", lambda: account.s3.head_object(Bucket="data", Key="late"))


@one_cell
def test_standby_that_an_older_directory_takes_for_deposed_keeps_its_writes(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    fail_over_without(fleet, account, lambda: None)
    older = snapshot(fleet)
    fleet.nodes("start", "c1")
    fleet.caught_up()
    stop_third_node(fleet, "c3")
    write_locked(account)
    wait("the standby", lambda: fleet.objects("c1") == 1)
    fleet.nodes("kill", "c1")
    fleet.run("node", "kill", "c3-1", "c3-2")
    recover_directory_on_hold(fleet, older)
    recover_from_third_node(fleet, "c3")

    fleet.nodes("start", "c1")

    assert_kept_or_saved(fleet, account, "c1", ["late"])


@one_cell
def test_unsent_writes_are_saved_if_the_standby_was_recovered_from_before_a_failback(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    account.fill("data", 20, size=1)
    fleet.caught_up()
    stop_third_node(fleet, "c3")
    for cell in ("c3", "c1"):
        wait("the switchover", lambda cell=cell: fleet.run("account", "failover", account.id, "--to", cell, "--yes"))
        fleet.caught_up()
    fleet.run("node", "kill", "c3-1", "c3-2")
    # The new feed of c1 becomes longer than the one that c3-3 has read.
    keys = [f"late{number}" for number in range(40)]
    for key in keys:
        write_locked(account, key)
    fleet.nodes("kill", "c1")
    recover_from_third_node(fleet, "c3")
    fail_over(fleet, account, "c3")

    fleet.nodes("start", "c1")

    assert_kept_or_saved(fleet, account, "c1", keys)


@one_cell
def test_recovered_cell_keeps_its_writes_if_the_suggested_failover_goes_to_an_older_standby(fleet, account):
    account.bucket("data", lock=True)
    fleet.standby(account)
    fleet.run("cell", "stamp", "--name", "c4", "--blueprint", "dev", "--region", FAR)
    fleet.run("account", "standby", "add", account.id, "--to", "c4", "--wait", DEADLINE_SECONDS)
    fleet.nodes("kill", "c4")
    write_locked(account)
    wait("the standby", lambda: fleet.objects("c3") == 1)
    stop_third_node(fleet, "c3")
    fleet.nodes("kill", "c1")
    fail_over(fleet, account, "c3")
    write_off(fleet, "c1")
    fleet.run("node", "kill", "c3-1", "c3-2")
    fleet.nodes("start", "c4")
    assert f"account failover {account.id} --to c4 --force" in recover_from_third_node(fleet, "c3").output

    fail_over(fleet, account, "c4")

    fleet.run("node", "replace", "c3-1", "c3-2", "--lost")
    assert_kept_or_saved(fleet, account, "c3", ["late"])
