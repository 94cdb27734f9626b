"""Moves of an account between cells: complete, undone, cancelled and interrupted."""

import pytest


def test_everything_that_a_tenant_has_moves_and_comes_back(fleet):
    fleet.script("moves", "everything")


def test_cancelled_move_leaves_nothing_and_drain_skips_an_account_that_cannot_move(fleet):
    fleet.script("moves", "hindrances")


# In CI, the control plane's tests and the fleet simulation recover directories during moves.
@pytest.mark.release
def test_a_restored_directory_finds_accounts_that_have_moved_or_are_fenced(fleet):
    fleet.script("moves", "lost_directory")
