"""All nodes of a cell start from older snapshots of their disks, without `cell recover`."""

import shutil
import subprocess
from pathlib import Path

import pytest
from support.disasters import back_up, fetch_restrictions, health, write_off
from support.errors import DENIED, OK, outcome
from support.fleet import DEADLINE_SECONDS, one_cell, wait
from support.identities import create_user
from support.policies import allow, policy
from support.unsent import fail_over


@pytest.fixture
def bodies(account):
    account.bucket("data")
    return account.fill("data", 1)


def snapshot_disks(fleet, cell):
    fleet.nodes("kill", cell)
    subprocess.run(["cp", "-a", "--sparse=always", Path(fleet.data, "cells", cell), f"{fleet.dir}/old"], check=True)
    fleet.nodes("start", cell)


def wait_until_observed(fleet, cell, objects):
    """The controller of freshness markers has seen a report that includes these objects."""
    steps = set()

    def has_run_twice():
        (node,) = fleet.json("control-plane", "jobs")
        steps.update(job["last_step"] for job in node["jobs"]["jobs"] if job["job"] == "checkpoints")
        return len(steps) >= 3

    wait("the cell's report", lambda: fleet.objects(cell) == objects)
    wait("the controller", has_run_twice)


def roll_back_disks(fleet, cell):
    fleet.nodes("kill", cell)
    shutil.rmtree(Path(fleet.data, "cells", cell))
    Path(fleet.dir, "old").rename(Path(fleet.data, "cells", cell))
    fleet.nodes("start", cell)


def write(account, prefix, count=1):
    return wait("the writes", lambda: account.fill("data", count, size=10, prefix=prefix))


def test_rollback_is_reported_and_neither_revives_access_nor_breaks_backups(fleet, account, bodies):
    home = account.cell()
    user = create_user(account, "leaver", policy(allow()))
    back_up(fleet, account)
    snapshot_disks(fleet, home)
    write(account, "lost")
    account.client("iam").delete_user_policy(UserName="leaver", PolicyName="own")
    fetch_restrictions(fleet, account)
    back_up(fleet, account)
    wait_until_observed(fleet, home, 2)
    assert "older disks" not in health(fleet)

    fleet.nodes("kill", home)
    fleet.control_plane("kill")
    fleet.control_plane("start")
    wait("the directory", account.cell)
    roll_back_disks(fleet, home)

    assert wait("the first answer", lambda: {outcome(user.s3.list_buckets)} & {OK, DENIED}) == {DENIED}
    wait("the report", lambda: "older disks" in health(fleet))
    assert "has a backup from" in fleet.run("cell", "recover", home, "--wait", DEADLINE_SECONDS).output
    bodies |= write(account, "later", 20)
    back_up(fleet, account)
    write_off(fleet, home)
    fleet.run("backup", "restore", account.id, "--yes")
    account.assert_holds("data", bodies)


@pytest.mark.release
@one_cell
@pytest.mark.parametrize("is_control_plane_down", [True, False])
def test_standby_keeps_the_writes_that_its_source_has_lost(fleet, account, bodies, is_control_plane_down):
    fleet.standby(account)
    snapshot_disks(fleet, "c1")
    bodies |= write(account, "lost", 50)
    for cell in ("c1", "c3"):
        wait_until_observed(fleet, cell, len(bodies))

    if is_control_plane_down:
        fleet.control_plane("kill")
    roll_back_disks(fleet, "c1")
    if is_control_plane_down:
        fleet.control_plane("start")
    wait("the report", lambda: "older disks" in health(fleet))

    # The standby's own controller can find the difference before the recovery does.
    wait("the offer", lambda: "--to c3 --force" in health(fleet) + fleet.run("cell", "recover", "c1", check=False).output)
    fleet.nodes("kill", "c1")
    fail_over(fleet, account, "c3")
    account.assert_holds("data", bodies)


@pytest.mark.release
def test_account_whose_arrival_was_rolled_back_fails_over_to_its_kept_copy(fleet, account, bodies):
    source, target = account.cell(), account.other_cell()
    snapshot_disks(fleet, target)
    wait("the move", lambda: fleet.run("account", "move", account.id, "--to", target))
    wait_until_observed(fleet, target, 1)

    roll_back_disks(fleet, target)

    wait("the offer", lambda: f"--to {source} --force" in fleet.run("cell", "recover", target, check=False).output)
    fail_over(fleet, account, source)
    account.assert_holds("data", bodies)
