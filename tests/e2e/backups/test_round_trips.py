"""Whole accounts are damaged or lost, and then restored from a backup or from the undo log."""

import pytest


def test_backups_go_to_a_bucket_with_object_lock_and_a_full_bucket_is_reported(fleet):
    fleet.script("backups", "to_a_bucket")


# In CI, test_backups.py restores a lost cell and damages backups, and the fleet simulation adds the crashes.
@pytest.mark.release
def test_the_accounts_of_a_lost_cell_come_back_from_their_backups_through_crashes_and_damage(fleet):
    fleet.script("backups", "lost_cell")


# In CI, the rewind guides and test_undo_logs.py rewind accounts, and the fleet simulation adds the crashes.
@pytest.mark.release
def test_an_account_goes_back_to_a_moment_through_crashes_and_forward_again(fleet):
    fleet.script("restores", "everything")
