"""Bucket replication and failovers to a second region."""

import pytest


def test_buckets_are_replicated_as_in_s3_and_a_dead_destination_holds_up_nothing(fleet):
    fleet.script("replication", "everything")


# In CI, the standby guide fails over and back, and the fleet simulation adds the crashes.
@pytest.mark.release
def test_account_switches_to_its_standby_and_fails_back_through_crashes(fleet):
    fleet.script("regions", "switchover")


# In CI, test_unsent.py and the runbook for a lost region cover this without load.
@pytest.mark.release
def test_a_region_is_killed_under_load_and_exactly_the_unsent_changes_are_named(fleet):
    fleet.script("regions", "disaster")
