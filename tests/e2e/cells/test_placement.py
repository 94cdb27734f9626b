"""The placement of accounts, and the automatic stamping of cells."""

import pytest
from support.certification import MODEST_BLUEPRINT
from support.fleet import wait
from support.traffic import uninterrupted_writes


def test_accounts_are_placed_in_both_cells(fleet, account):
    # Placement depends on recent load, so only closing a cell makes it predictable.
    fleet.run("cell", "close", account.cell())
    second = fleet.account("second")
    fleet.run("cell", "open", account.cell())

    assert second.cell() != account.cell()
    account.bucket("first")
    second.bucket("second")


# In CI, the control plane's tests stamp a cell when headroom is short, and the test of three servers certifies one.
@pytest.mark.release
@pytest.mark.alone
@pytest.mark.unstarted
def test_new_cell_is_stamped_and_certified_before_accounts_are_refused(fleet):
    fleet.up(MODEST_BLUEPRINT, "--floor", 100, certified=True)
    placements = {}

    def create_account():
        """A cell has room for 14 of these accounts. The command fails if all cells are full."""
        name = f"a{len(placements)}"
        created = fleet.json("account", "create", "--name", name, "--email", f"{name}@example.org", "--bytes", "1GiB")
        placements[created["account_id"]] = created["cell"]
        assert len(placements) <= 2 * 14 + 1

    def third_cell_state():
        state = next((cell["state"] for cell in fleet.json("cell", "list") if cell["cell"] == "c3"), "")
        assert "failed" not in state
        return state

    with uninterrupted_writes(fleet.dev_account()):
        while fleet.json("fleet")["headroom_percent"] >= 100 and not third_cell_state():
            create_account()
        wait("the control plane to stamp c3", third_cell_state)
        create_account()

        wait("the certification of c3", lambda: third_cell_state() == "active")
        while "c3" not in placements.values():
            create_account()

    assert [list(cell["certificate"]) for cell in fleet.json("fleet")["cells"]] == [["held"]] * 3
    assert placements.items() <= {(row["account_id"], row["cell"]) for row in fleet.json("account", "list")}
