"""A cell is recovered from a node that has missed a move or a switchover."""

import pytest
from support.disasters import (
    back_up,
    health,
    recover_directory_on_hold,
    snapshot,
    stop_third_node,
)
from support.errors import DENIED, outcome
from support.fleet import FAR, moment, one_cell, read, wait
from support.identities import create_user, with_key
from support.policies import allow, policy
from support.processes import processes
from support.storage import wait_for_copies


@pytest.fixture
def bodies(account):
    account.bucket("data")
    return account.fill("data", 3)


def leave_only_outdated_node(fleet, cell):
    fleet.run("node", "kill", f"{cell}-1", f"{cell}-2")
    fleet.run("node", "start", "--wait=0", f"{cell}-3")


def wait_until_applied(fleet, cell):
    nodes = processes(fleet, cell=cell)
    newest = max(node.admin("GET", "status")["applied"] for node in nodes)
    wait("all nodes to apply the log", lambda: all(node.admin("GET", "status")["applied"] >= newest for node in nodes))


def wait_for_plan(fleet, cell):
    wait("the warning", lambda: "never rejoin" in fleet.fails("cell", "recover", cell))


def abort_at_step(fleet, step, *command):
    def has_aborted():
        fleet.run(*command, "--wait", 0, check=False)
        return processes(fleet, name="control-plane-1", alive=False)

    fleet.control_plane("kill")
    fleet.run("node", "start", "control-plane-1", env={"BULKHEAD_FAIL_POINT": f"move-step:{step}"})
    wait("the control plane to abort", has_aborted)


def move_until_switch(fleet, account, target):
    """The fourth step of a move records the switch in the directory. The target is not active yet."""
    abort_at_step(fleet, 4, "account", "move", account.id, "--to", target)


@pytest.mark.parametrize("move", ["finished", pytest.param("interrupted", marks=pytest.mark.release)])
def test_account_whose_arrival_is_lost_fails_over_to_its_old_cell(fleet, account, bodies, move):
    source, target = account.cell(), account.other_cell()
    fleet.run("node", "stop", f"{target}-3")
    if move == "finished":
        wait("the move", lambda: fleet.run("account", "move", account.id, "--to", target))
        leave_only_outdated_node(fleet, target)
    else:
        move_until_switch(fleet, account, target)
        leave_only_outdated_node(fleet, target)
        fleet.control_plane("start")

    wait_for_plan(fleet, target)
    failover = f"account failover {account.id} --to {source} --force"
    assert failover in fleet.fails("cell", "recover", target, "--yes")
    assert read(account.s3, "data", "k0") not in ("NoSuchBucket", "NoSuchKey")

    fleet.run(*failover.split(), "--yes")
    account.assert_holds("data", bodies)
    fleet.run("cell", "recover", target)


# In CI, the previous test loses the arrival of an account.
@pytest.mark.release
def test_account_whose_arrival_and_old_copy_are_lost_is_not_served_empty_and_can_be_restored(fleet, account, bodies):
    target = account.other_cell()
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    backed_up_at = moment()
    fleet.run("node", "stop", f"{target}-3")
    wait("the move", lambda: fleet.run("account", "move", account.id, "--to", target))
    fleet.run("account", "moves", "release", account.id, "--force", "--yes")
    leave_only_outdated_node(fleet, target)

    wait_for_plan(fleet, target)
    accept = f"cell recover {target} --accept-incomplete {account.id}"
    assert accept in fleet.fails("cell", "recover", target, "--yes")
    fleet.run("node", "replace", f"{target}-1", f"{target}-2", "--lost")
    assert "its entries are lost" in fleet.run("audit", "--requests", check=False).output
    fleet.run(*accept.split())
    assert "does not list account" in fleet.fails(*accept.split())

    fleet.purge(account)
    fleet.run("backup", "restore", account.id, "--at", backed_up_at)
    # Accepting the empty account deleted its key, and a restore brings back no deleted key.
    key = fleet.json("key", "create", account.id)
    with_key(account, key["access_key_id"], key["secret_access_key"]).assert_holds("data", bodies)


@pytest.mark.parametrize("move", [pytest.param("finished", marks=pytest.mark.release), "interrupted"])
def test_account_whose_departure_is_lost_stays_in_its_new_cell_and_can_return(fleet, account, bodies, move):
    source, target = account.cell(), account.other_cell()
    wait_until_applied(fleet, source)
    fleet.run("node", "stop", f"{source}-3")
    bodies |= wait("a write that the node misses", lambda: account.fill("data", 1, prefix="missed"))
    if move == "finished":
        wait("the move", lambda: fleet.run("account", "move", account.id, "--to", target))
        bodies |= account.fill("data", 1, prefix="late")
        leave_only_outdated_node(fleet, source)
    else:
        move_until_switch(fleet, account, target)
        leave_only_outdated_node(fleet, source)
        fleet.control_plane("start")

    wait_for_plan(fleet, source)
    fleet.run("cell", "recover", source, "--yes")
    wait("the end of the move", lambda: account.cell() == target)
    assert not any(copy["follows"] for copy in fleet.json("account", "moves")["copies"])
    fleet.run("node", "replace", f"{source}-1", f"{source}-2", "--lost")
    assert account.cell() == target
    account.assert_holds("data", bodies)

    wait("the move back", lambda: fleet.run("account", "move", account.id, "--to", source))
    account.assert_holds("data", bodies)


@pytest.mark.release
def test_outdated_copy_becomes_stale_although_the_directory_is_on_hold(fleet, account, bodies):
    source, target = account.cell(), account.other_cell()
    wait_until_applied(fleet, source)
    fleet.run("node", "stop", f"{source}-3")
    bodies |= wait("a write that the node misses", lambda: account.fill("data", 1, prefix="missed"))
    wait("the move", lambda: fleet.run("account", "move", account.id, "--to", target))
    fleet.run("control-plane", "backup", "directory.copy")
    leave_only_outdated_node(fleet, source)
    fleet.lose_directory()

    fleet.run("control-plane", "recover", "directory.copy", "--wait", 1, check=False)
    wait("the routing table", lambda: fleet.run("control-plane", "recovery", "--finish"))
    wait_for_plan(fleet, source)
    fleet.run("cell", "recover", source, "--yes")
    assert [copy["follows"] for copy in fleet.json("account", "moves")["copies"]] == [False]
    account.assert_holds("data", bodies)


@pytest.mark.release
def test_move_finishes_if_its_recovered_source_never_had_the_account(fleet):
    fleet.run("node", "stop", "c1-3")
    fleet.run("cell", "close", "c2")
    account = wait("the account", lambda: fleet.account("new"))
    fleet.run("cell", "open", "c2")
    account.bucket("data")
    bodies = account.fill("data", 1)
    move_until_switch(fleet, account, "c2")
    leave_only_outdated_node(fleet, "c1")
    fleet.control_plane("start")

    wait_for_plan(fleet, "c1")
    fleet.run("cell", "recover", "c1", "--yes")
    wait("a stale copy", lambda: [copy["follows"] for copy in fleet.json("account", "moves")["copies"]] == [False])
    account.assert_holds("data", bodies)


@pytest.mark.release
def test_interrupted_failover_does_not_serve_a_standby_that_the_recovered_cell_lacks(fleet, account, bodies):
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    fleet.run("node", "stop", "c3-3")
    wait("the standby", lambda: fleet.standby(account) or True)
    fleet.nodes("kill", account.cell())
    abort_at_step(fleet, 1, "account", "failover", account.id, "--to", "c3", "--force", "--yes")
    leave_only_outdated_node(fleet, "c3")
    fleet.control_plane("start")

    wait_for_plan(fleet, "c3")
    assert f"{account.id} is out of service" in fleet.fails("cell", "recover", "c3", "--yes")


@pytest.mark.release
def test_target_of_a_move_back_is_offered_if_it_is_newer_than_the_recovered_source(fleet, account, bodies):
    target, source = account.cell(), account.other_cell()
    fleet.run("account", "move", account.id, "--to", source)
    stop_third_node(fleet, source)
    bodies |= account.fill("data", 2, prefix="later")
    move_back = ("account", "move", account.id, "--to", target)
    wait("the kept copy", lambda: fleet.json(*move_back, "--dry-run")["progress"]["objects_copied"] == len(bodies))
    abort_at_step(fleet, 1, *move_back)
    leave_only_outdated_node(fleet, source)
    fleet.control_plane("start")
    wait_for_plan(fleet, source)

    report = fleet.run("cell", "recover", source, "--yes", check=False).output

    assert f"account failover {account.id} --to {target} --force" in report
    fleet.run("account", "failover", account.id, "--to", target, "--force", "--yes")
    account.assert_holds("data", bodies)


@pytest.mark.release
@pytest.mark.parametrize("decision", ["failover", "cancel"])
def test_target_of_a_first_move_is_offered_if_it_is_newer_than_the_recovered_source(fleet, account, bodies, decision):
    source, target = account.cell(), account.other_cell()
    stop_third_node(fleet, source)
    later = account.fill("data", 2, prefix="later")
    # The second step records the beginning of the cutover, so the copy is complete.
    abort_at_step(fleet, 2, "account", "move", account.id, "--to", target)
    leave_only_outdated_node(fleet, source)
    fleet.control_plane("start")
    wait_for_plan(fleet, source)

    report = fleet.run("cell", "recover", source, "--yes", check=False).output

    assert f"account failover {account.id} --to {target} --force" in report
    if decision == "failover":
        fleet.run("account", "failover", account.id, "--to", target, "--force", "--yes")
        account.assert_holds("data", bodies | later)
    else:
        fleet.run("account", "moves", "cancel", account.id, "--wait", 0, check=False)
        wait("the account", lambda: fleet.run("cell", "recover", source, "--yes"))
        account.assert_holds("data", bodies)


def test_standby_is_rebuilt_if_its_cell_has_lost_the_switchover(fleet, account, bodies):
    source = account.cell()
    fleet.standby(account)
    fleet.run("node", "stop", f"{source}-3")
    wait("the switchover", lambda: fleet.run("account", "failover", account.id, "--to", "c3", "--yes"))
    bodies |= account.fill("data", 1, prefix="late")
    leave_only_outdated_node(fleet, source)

    wait_for_plan(fleet, source)
    fleet.run("cell", "recover", source, "--yes")
    fleet.run("node", "replace", f"{source}-1", f"{source}-2", "--lost")
    wait("the switch back", lambda: fleet.run("account", "failover", account.id, "--to", source, "--yes"))
    account.assert_holds("data", bodies)


def test_cell_is_recovered_together_with_an_older_directory(fleet, account, bodies):
    cell = account.cell()
    wait_for_copies(fleet, account, 9)
    fleet.run("control-plane", "backup", "directory.copy")
    account.bucket("later")
    wait_until_applied(fleet, cell)
    fleet.run("node", "kill", f"{cell}-1", f"{cell}-2")
    fleet.lose_directory()

    fleet.run("control-plane", "recover", "directory.copy", "--wait", 1, check=False)
    wait("the routing table", lambda: fleet.run("control-plane", "recovery", "--finish"))
    wait_for_plan(fleet, cell)
    fleet.run("cell", "recover", cell, "--yes")
    wait("the replacement", lambda: fleet.run("node", "replace", f"{cell}-1", f"{cell}-2", "--lost"))
    account.assert_holds("data", bodies)
    account.assert_holds("later", {})


def recover_directory_without(fleet, cell, *source):
    leave_only_outdated_node(fleet, cell)
    recover_directory_on_hold(fleet, *source)
    wait_for_plan(fleet, cell)


# In CI, the two previous tests lose a switchover and recover with an older directory.
@pytest.mark.release
def test_newer_standby_is_found_although_the_directory_has_forgotten_a_switchover(fleet, account, bodies):
    standby = account.cell()
    fleet.standby(account)
    fleet.run("account", "failover", account.id, "--yes")
    fleet.caught_up()
    wait_until_applied(fleet, "c3")
    fleet.run("node", "stop", "c3-3")
    bodies |= wait("a write that the node misses", lambda: account.fill("data", 1, prefix="missed"))
    fleet.caught_up()
    recover_directory_without(fleet, "c3", "--from-cells")

    failover = f"account failover {account.id} --to {standby} --force"
    assert failover in fleet.fails("cell", "recover", "c3", "--yes")

    fleet.run(*failover.split(), "--yes")
    account.assert_holds("data", bodies)


@pytest.mark.release
def test_backup_that_is_newer_than_the_index_and_the_directory_is_listed_and_its_revocations_apply(fleet, account):
    cell = account.cell()
    user = create_user(account, "leaver", policy(allow()))
    back_up(fleet, account)
    older = snapshot(fleet)
    wait_until_applied(fleet, cell)
    fleet.run("node", "stop", f"{cell}-3")
    wait("the revocation", lambda: account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own"))
    back_up(fleet, account)
    recover_directory_without(fleet, cell, older)

    assert account.id in fleet.run("cell", "recover", cell, "--yes").output

    wait("the account", account.s3.list_buckets)
    assert outcome(user.s3.list_buckets) == DENIED


@pytest.mark.release
@one_cell
def test_standby_that_neither_the_index_nor_the_directory_knew_is_kept_when_it_returns(fleet, account, bodies):
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    older = snapshot(fleet)
    wait_until_applied(fleet, "c1")
    fleet.run("node", "stop", "c1-3")
    wait("a write that the node misses", lambda: account.fill("data", 1, prefix="missed"))
    fleet.standby(account)
    fleet.nodes("kill", "c3")
    recover_directory_without(fleet, "c1", older)
    fleet.run("cell", "recover", "c1", "--yes")

    fleet.nodes("start", "c3")

    wait("the refusal to rebuild it", lambda: "never reached" in health(fleet))
    wait("its objects", lambda: fleet.objects("c3") == len(bodies) + 1)


@pytest.mark.release
@pytest.mark.parametrize("directory", ["current", "older"])
def test_expelled_majority_does_not_serve_if_it_starts_before_the_recovered_node(fleet, account, bodies, directory):
    cell, other = account.cell(), account.other_cell()
    older = snapshot(fleet)
    stop_third_node(fleet, cell)
    leave_only_outdated_node(fleet, cell)
    wait_for_plan(fleet, cell)
    fleet.run("cell", "recover", cell, "--yes")
    wait("a write", lambda: account.s3.put_object(Bucket="data", Key="later", Body=b"body"))
    witness = processes(fleet, cell=other)[0]
    wait("the other cell's notes", lambda: "expelled_node" in witness.admin("GET", "holdings/configuration")["notes"])
    fleet.run("node", "kill", f"{cell}-3")
    fleet.control_plane("kill")

    fleet.run("node", "start", "--wait=0", f"{cell}-1", f"{cell}-2")
    if directory == "older":
        recover_directory_on_hold(fleet, older)
    else:
        fleet.control_plane("start")

    wait("the expulsion", lambda: health(fleet).count("cannot rejoin") == 2)
    assert read(account.s3, "data", "later") != "NoSuchKey"
    fleet.run("node", "start", f"{cell}-3")
    account.assert_holds("data", bodies | {"later": b"body"})
