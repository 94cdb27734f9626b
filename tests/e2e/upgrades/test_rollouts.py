"""Rollouts of good and bad builds."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest
from support.disasters import is_in_index, recover_directory, snapshot
from support.fleet import DEADLINE_SECONDS, blueprint, one_cell, wait

# More than a test can send, so that its load does not close a cell to new accounts.
pytestmark = [blueprint(gets_per_second=100_000), pytest.mark.load]


def test_each_kind_of_bad_build_is_taken_back_from_its_first_node(fleet):
    fleet.script("rollouts", "bad_builds")


def test_dev_up_after_a_rebuild_upgrades_the_fleet_and_a_rollback_undoes_it(fleet):
    fleet.script("rollouts", "rebuild")


# In CI, the test above and the Terraform cell finish rollouts, and the fleet simulation adds the crashes.
@pytest.mark.release
def test_good_build_reaches_all_processes_under_load_despite_a_control_plane_crash(fleet):
    fleet.script("rollouts", "good_build")


def another_build(fleet):
    """Copies the program with another build ID, and returns its directory."""
    original = Path(fleet.programs, "bulkhead")
    own = bytes.fromhex(json.loads(subprocess.check_output([original, "about"]))["build"][-12:])
    programs = Path(fleet.dir, "another")
    programs.mkdir()
    with open(shutil.copy(original, programs), "r+b") as program:
        program.seek(program.read(1 << 20).index(own))
        program.write(own[::-1])
    return programs


@pytest.mark.release
@one_cell
def test_expired_wait_fails_and_a_recovered_directory_knows_the_last_rollout(fleet):
    older = snapshot(fleet)
    start = ("rollout", "start", "--build", another_build(fleet), "--bake-seconds", 1, "--requests", 1)
    fleet.fails(*start, "--wait", 1)
    assert fleet.json("rollout", "status")["rollout"]
    fleet.run(*start, "--wait", 3 * DEADLINE_SECONDS)
    build = fleet.json("rollout", "status")["rollout"]["build"]
    wait("the cell's note", lambda: is_in_index(fleet, "c1", '"state":"finished"'))

    recover_directory(fleet, older)

    assert fleet.json("rollout", "status")["rollout"]["build"] == build
