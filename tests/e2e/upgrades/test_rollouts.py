"""Rollouts of good and bad builds."""

import pytest
from support.fleet import blueprint

# More than a test can send, so that its load does not close a cell to new accounts.
pytestmark = [blueprint(gets_per_second=100_000), pytest.mark.load]


def test_each_kind_of_bad_build_is_taken_back_from_its_first_node(fleet):
    fleet.script("rollouts", "bad_builds")


def test_dev_up_after_a_rebuild_upgrades_the_fleet_and_a_rollback_undoes_it(fleet):
    fleet.script("rollouts", "rebuild")


def test_good_build_reaches_all_processes_under_load_despite_a_control_plane_crash(fleet):
    fleet.script("rollouts", "good_build")
