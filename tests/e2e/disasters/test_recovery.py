"""A directory that is restored from an older copy, or from the cells, while a cell is down."""

import os

import pytest
from support.fleet import DEADLINE_SECONDS, compliance, read, wait


def place(fleet, account, cell):
    if account.cell() != cell:
        fleet.run("account", "move", account.id, "--to", cell)


def recovery(fleet):
    return fleet.json("control-plane", "recovery")


def restore_without(fleet, cell, *source):
    """Loses a cell and the directory, and restores the directory as far as that is possible without the cell."""
    fleet.nodes("kill", cell)
    fleet.lose_directory()
    fleet.fails("control-plane", "recover", *source, "--wait", 1)
    return wait("the cells that answer", lambda: fleet.json("control-plane", "recovery", "--finish"))


def standby_states(fleet, account):
    return {
        standby["cell"]: standby["state"]
        for standby in fleet.json("account", "standby")
        if standby["account_id"] == account.id
    }


# In CI, the control plane's tests and the fleet simulation combine failovers with older directories.
@pytest.mark.release
def test_a_failover_after_an_older_directory_keeps_newer_buckets_and_moved_accounts(fleet):
    stayed, moved = fleet.account("stayed"), fleet.account("moved")
    for account, cell in ((stayed, "c2"), (moved, "c1")):
        place(fleet, account, cell)
        fleet.standby(account)
    moved.bucket("moved")
    bodies = moved.fill("moved", 2)
    copy = os.path.join(fleet.dir, "directory.copy")
    fleet.run("control-plane", "backup", copy)
    stayed.bucket("younger", lock=True)
    stayed.s3.put_object(Bucket="younger", Key="k", Body=b"locked", **compliance())
    fleet.run("account", "move", moved.id, "--to", "c2")
    bodies |= moved.fill("moved", 1, prefix="after")
    fleet.caught_up()

    restore_without(fleet, "c2", copy)
    assert (moved.cell(), standby_states(fleet, moved)) == ("c2", {"c3": "following"})
    assert "failover" in fleet.fails("cell", "write-off", "c2", "--yes")
    for account in (stayed, moved):
        fleet.run("account", "failover", account.id, "--to", "c3", "--force", "--yes")
    stayed.assert_holds("younger", {"k": b"locked"})
    moved.assert_holds("moved", bodies)
    moved.s3.put_object(Bucket="moved", Key="newest", Body=b"newest")

    # The cell returns with a later epoch of the moved account than the copy of the directory had.
    fleet.nodes("start", "c2")
    wait("the end of the recovery", lambda: recovery(fleet)["whole"])
    wait(
        "the first cell to follow",
        lambda: all(standby_states(fleet, one) == {"c2": "following"} for one in (stayed, moved)),
    )
    assert (moved.cell(), recovery(fleet)["conflicts"]) == ("c3", [])
    moved.assert_holds("moved", bodies | {"newest": b"newest"})
    fleet.run("account", "failover", stayed.id, "--yes")
    assert stayed.cell() == "c2"
    stayed.assert_holds("younger", {"k": b"locked"})


def test_a_restore_from_cells_waits_for_a_stopped_cell_and_recovers_standbys_backups_and_undo_days(fleet):
    protected, plain, other = (fleet.account(name) for name in ("protected", "plain", "other"))
    for account, cell in ((protected, "c2"), (plain, "c2"), (other, "c1")):
        place(fleet, account, cell)
    fleet.backup_target()
    fleet.run("backup", "start", other.id, "--wait", DEADLINE_SECONDS)
    protected.bucket("protected")
    plain.bucket("plain")
    bodies, plain_bodies = protected.fill("protected", 2), plain.fill("plain", 2)
    fleet.standby(protected)
    fleet.caught_up()

    finished = restore_without(fleet, "c2", "--from-cells")
    try:
        other.bucket("plain")
        raise AssertionError("another account got the name of a bucket in the stopped cell")
    except other.s3.exceptions.ClientError as error:
        assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 503
    assert (finished["publishes"], finished["whole"], finished["unheard"]) == (True, False, ["c2"])
    wait("health to report the hold", lambda: "being recovered" in fleet.fails("health"))
    assert "being recovered" in fleet.fails("cell", "stamp", "--name", "c2", "--blueprint", "dev")
    fleet.run("account", "failover", protected.id, "--force", "--yes")
    protected.assert_holds("protected", bodies)

    fleet.nodes("start", "c2")
    wait("the end of the recovery", lambda: recovery(fleet)["whole"])
    plain.assert_holds("plain", plain_bodies)
    assert {cell["cell"]: cell["state"] for cell in fleet.json("cell", "list")} == dict.fromkeys(
        ("c1", "c2", "c3"), "active"
    )
    backups = fleet.run("backup", "list", "--json").stdout
    assert fleet.backups in backups and other.id in backups, backups
    assert fleet.json("setting", "show", "cell.undo-days")["fleet"]["value"] == 7


# In CI, the control plane's tests and the fleet simulation purge accounts whose old cells return.
@pytest.mark.release
def test_a_purged_account_stays_deleted_when_its_deposed_cell_returns(fleet):
    account = fleet.account("purged")
    account.bucket("erased")
    account.s3.put_object(Bucket="erased", Key="k", Body=b"secret")
    home = account.cell()
    fleet.standby(account)
    fleet.nodes("kill", home)
    fleet.run("account", "failover", account.id, "--force", "--yes")
    fleet.purge(account)

    # Only the cell that purged the account knows of that now.
    fleet.lose_directory()
    fleet.nodes("start", home)
    fleet.run("control-plane", "recover", "--from-cells", "--wait", DEADLINE_SECONDS)
    assert not fleet.has(account)
    wait(
        "the deposed cell to erase the account",
        lambda: fleet.json("account", "standby") == [] and fleet.objects(home) == 0,
    )
    assert read(account.s3, "erased", "k") != b"secret"


def test_writing_off_a_cell_that_the_restored_directory_never_had_ends_the_recovery(fleet):
    account = fleet.account("survivor")
    lost = account.other_cell()
    restore_without(fleet, lost, "--from-cells")
    fleet.run("cell", "write-off", lost, "--yes")
    assert recovery(fleet)["whole"]
    wait("a new bucket", lambda: account.bucket("afterwards") or True)
