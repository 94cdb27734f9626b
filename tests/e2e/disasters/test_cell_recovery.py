"""A cell is recovered from a node that has missed a move or a switchover."""

import pytest
from support.fleet import read, wait
from support.processes import processes


@pytest.fixture
def bodies(account):
    account.bucket("data")
    return account.fill("data", 3)


def leave_only_outdated_node(fleet, cell):
    fleet.run("node", "kill", f"{cell}-1", f"{cell}-2")
    fleet.run("node", "start", "--wait=0", f"{cell}-3")


def wait_for_plan(fleet, cell):
    wait("the warning", lambda: "never rejoin" in fleet.fails("cell", "recover", cell))


def move_until_switch(fleet, account, target):
    """The fourth step of a move records the switch in the directory. The target is not active yet."""

    def has_aborted():
        fleet.run("account", "move", account.id, "--to", target, "--wait", 0, check=False)
        return processes(fleet, name="control-plane-1", alive=False)

    fleet.control_plane("kill")
    fleet.run("node", "start", "control-plane-1", env={"BULKHEAD_FAIL_POINT": "move-step:4"})
    wait("the control plane to abort in the move", has_aborted)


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


def test_account_whose_departure_is_lost_stays_in_its_new_cell_and_can_return(fleet, account, bodies):
    source, target = account.cell(), account.other_cell()
    fleet.run("node", "stop", f"{source}-3")
    wait("the move", lambda: fleet.run("account", "move", account.id, "--to", target))
    bodies |= account.fill("data", 1, prefix="late")
    leave_only_outdated_node(fleet, source)

    wait_for_plan(fleet, source)
    fleet.run("cell", "recover", source, "--yes")
    fleet.run("node", "replace", f"{source}-1", f"{source}-2", "--lost")
    assert account.cell() == target
    account.assert_holds("data", bodies)

    wait("the move back", lambda: fleet.run("account", "move", account.id, "--to", source))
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
