"""`cell replace` checks the space, moves everything to a successor, retires the old cell, and can be resumed."""

from pathlib import Path

import pytest
from support.fleet import wait


def cells(fleet):
    return {cell["cell"]: cell for cell in fleet.json("cell", "list")}


@pytest.fixture
def tenant(fleet):
    """An account in c1, with one bucket."""
    fleet.run("cell", "close", "c2")
    account = fleet.account("tenant")
    fleet.run("cell", "open", "c2")
    account.bucket("data")
    return account


def test_an_interrupted_replacement_moves_all_accounts_to_the_successor(fleet, tenant):
    bodies = tenant.fill("data", 3)
    fleet.run("cell", "close", "c1")
    version = fleet.json("setting", "show", "cell.undo-days")["version"]
    fleet.run("setting", "set", "cell.undo-days", 9, "--cell", "c1", "--bake-seconds", 0, "--expected-version", version)
    replace = ("cell", "replace", "c1", "--blueprint", "dev")

    assert "same command again" in fleet.run(*replace, "--wait", 0).stdout
    assert "already has a successor" in fleet.fails(*replace, "--name", "other")
    assert "its disks are free" in fleet.run(*replace).stdout

    after = cells(fleet)
    assert (after["c1"]["state"], after["c3"]["successor_of"], tenant.cell()) == ("retired", "c1", "c3")
    assert "successor of c1" in fleet.run("cell", "show", "c3").stdout
    tenant.assert_holds("data", bodies)
    assert fleet.json("setting", "show", "cell.undo-days")["cells"]["c3"]["value"] == 9

    assert "its disks are free" in fleet.run(*replace).stdout
    assert set(cells(fleet)) == {"c1", "c2", "c3"}


def test_a_refused_replacement_changes_nothing(fleet, tenant):
    tiny = fleet.write_blueprint("tiny", {"name": "tiny", "accounts": 2}) / "tiny.toml"
    replace = ("cell", "replace", "c1", "--blueprint")

    assert "too small" in fleet.fails(*replace, tiny)
    assert "does not run on hosts" in fleet.fails(*replace, "fit")
    assert "--erasure requires" in fleet.fails(*replace, "dev", "--erasure", "5+4")
    assert "already exists" in fleet.fails(*replace, "dev", "--name", "c2")
    assert "Nothing was changed" in fleet.run(*replace, "dev", "--dry-run").stdout

    assert {name: cell["state"] for name, cell in cells(fleet).items()} == {"c1": "active", "c2": "active"}
    assert tenant.cell() == "c1"


def test_standbys_are_rebuilt_in_a_successor_that_failed_at_first(fleet, tenant):
    tenant.fill("data", 1)
    fleet.standby(tenant)
    replace = ("cell", "replace", "c3", "--blueprint", "dev")

    obstacle = Path(fleet.data, "cells/c4/1/config.toml")
    obstacle.mkdir(parents=True)
    assert "cell teardown c4" in fleet.fails(*replace)
    obstacle.rmdir()
    fleet.run(*replace)

    after = cells(fleet)
    assert (after["c3"]["state"], after["c4"]["region"]) == ("retired", after["c3"]["region"])
    wait("the standby", lambda: [one["cell"] for one in fleet.json("account", "standby")] == ["c4"])
    fleet.caught_up()
