"""A move keeps the account's usage."""

import re

import pytest


@pytest.mark.release
def test_requests_just_before_a_move_are_counted(fleet, account):
    account.bucket("data")
    account.fill("data", 1, size=123_456)

    fleet.run("account", "move", account.id, "--to", account.other_cell())

    assert re.search(r'"bytes_in": ?123456', fleet.run("usage", account.id, "--json").stdout)
