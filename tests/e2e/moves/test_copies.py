"""The last copy of an account is never deleted automatically, and the copy that a move leaves can serve the account."""

import pytest
from botocore.exceptions import ClientError
from support.fleet import DEADLINE_SECONDS, code, compliance, read, wait


def kept(fleet, account):
    return [copy for copy in fleet.json("account", "moves")["copies"] if copy["account_id"] == account.id]


def standbys(fleet, account):
    return [one for one in fleet.json("account", "standby") if one["account_id"] == account.id]


def has_followed(fleet, account, cell):
    progress = fleet.json("account", "move", account.id, "--to", cell, "--dry-run")["progress"]
    return progress["objects_copied"] == progress["objects"]


def account_in(fleet, name, cell):
    """An account in the cell, with one bucket of its name and no copy."""
    account = fleet.account(name)
    if account.cell() != cell:
        fleet.run("account", "move", account.id, "--to", cell)
        fleet.run("account", "moves", "release", account.id, "--yes")
        wait("the deletion of the copy", lambda: not kept(fleet, account))
    account.bucket(name, lock=name == "late")
    return account


def recover_from_cells(fleet, lost):
    """Rebuilds the directory, which then has no record of the accounts that were written off with the cell `lost`."""
    wait(
        "the end of the write-off",
        lambda: (lost, "retired") in [(cell["cell"], cell["state"]) for cell in fleet.json("cell", "list")],
    )
    fleet.lose_directory()
    fleet.run("control-plane", "recover", "--from-cells", "--wait", DEADLINE_SECONDS)


def test_a_kept_copy_serves_before_and_after_the_new_cell_is_written_off(fleet):
    accounts = {name: account_in(fleet, name, "c1") for name in ("early", "late")}
    early, late = accounts.values()
    late.s3.put_object(Bucket="late", Key="locked", Body=b"locked", **compliance())
    bodies = {}
    for name, account in accounts.items():
        bodies[name] = account.fill(name, 1, prefix="before")
        fleet.run("account", "move", account.id, "--to", "c2")
        bodies[name] |= account.fill(name, 1, prefix="after")
    wait("the copies to follow", lambda: all(has_followed(fleet, account, "c1") for account in (early, late)))

    fleet.nodes("kill", "c2")
    assert "account failover --cell c2" in fleet.fails("cell", "write-off", "c2", "--yes")
    assert "all that is left" in fleet.fails("account", "moves", "release", late.id, "--yes")
    assert "object lock" in fleet.fails("account", "moves", "release", late.id, "--yes", "--force")
    fleet.run("account", "failover", early.id, "--force", "--yes")
    early.assert_holds("early", bodies["early"])

    # The write-off begins while the cell with the copy is down too, and ends when that cell is back.
    fleet.nodes("kill", "c1")
    written_off = wait("the write-off", lambda: fleet.run("cell", "write-off", "c2", "--yes", "--wait", 0))
    assert f"account failover {late.id} --to c1" in written_off.output
    fleet.nodes("start", "c1")
    early.assert_holds("early", bodies["early"])
    wait("the end of the write-off", lambda: any(cell["state"] == "retired" for cell in fleet.json("cell", "list")))
    try:
        early.bucket("late")
        raise AssertionError("another account has taken the bucket name")
    except ClientError as error:
        assert code(error) == "BucketAlreadyExists"

    fleet.run("account", "failover", "--cell", "c2", "--yes")
    late.assert_holds("late", bodies["late"] | {"locked": b"locked"})
    late.assert_holds("late", late.fill("late", 1, prefix="again"))
    assert (late.cell(), kept(fleet, late)) == ("c1", [])


def test_a_copy_is_deleted_only_after_a_tombstone_or_a_read_of_the_surviving_copy(fleet):
    removed, released = account_in(fleet, "removed", "c1"), account_in(fleet, "released", "c2")
    lost, purged = account_in(fleet, "lost", "c1"), account_in(fleet, "purged", "c1")
    bodies = {"removed": removed.fill("removed", 1, 400_000), "released": released.fill("released", 1, 400_000)}
    fleet.run("account", "move", released.id, "--to", "c1")
    bodies["lost"] = lost.fill("lost", 1, 100)
    for account in (removed, lost, purged):
        fleet.standby(account)
    fleet.purge(purged)
    wait("the deletion of the purged account's standby", lambda: not standbys(fleet, purged))

    # A copy may go only once the damaged object has been repaired from it.
    fleet.damage("c1", 200_000)
    fleet.damage("c1", 600_000)
    fleet.run("account", "standby", "remove", removed.id, "c3", "--yes")
    fleet.run("account", "moves", "release", released.id, "--yes", check=False)
    deleted_too_early = []
    for name, account, copies in (("removed", removed, standbys), ("released", released, kept)):
        wait(
            "a deletion or its refusal",
            lambda copies=copies, account=account: all(copy["why"] for copy in copies(fleet, account)),
        )
        if not copies(fleet, account) and read(account.s3, name, "k0") != bodies[name]["k0"]:
            deleted_too_early.append(name)
    assert not deleted_too_early, deleted_too_early

    # A standby that is removed while its account's cell is lost is the last copy.
    fleet.nodes("kill", "c1")
    fleet.run("account", "standby", "remove", lost.id, "c3", "--yes")
    fleet.run("cell", "write-off", "c1", "--yes")
    wait("the reason", lambda: "this copy stays" in (standbys(fleet, lost)[0]["why"] or ""))
    assert "--to c3 --force" in fleet.fails("account", "failover", lost.id, "--yes")
    fleet.run("account", "failover", lost.id, "--to", "c3", "--force", "--yes")
    lost.assert_holds("lost", bodies["lost"])


def test_a_standby_that_is_newer_than_the_restored_backup_is_kept(fleet):
    account = fleet.account("team")
    account.bucket("data")
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    bodies = account.fill("data", 1)
    fleet.standby(account)
    fleet.caught_up()

    # The standby misses a move, so it does not prevent the write-off.
    first, lost = account.cell(), account.other_cell()
    fleet.nodes("kill", "c3")
    fleet.run("account", "move", account.id, "--to", lost)
    fleet.run("account", "moves", "release", account.id)
    fleet.nodes("kill", lost)
    wait("the write-off", lambda: fleet.run("cell", "write-off", lost, "--yes"))
    fleet.run("backup", "restore", account.id)
    fleet.nodes("start", "c3")

    def outcome():
        [standby] = fleet.json("account", "standby")
        return (
            "copied again"
            if standby["state"] == "following" and standby.get("lag_changes") == 0
            else "may have data" in str(standby) and "kept"
        )

    assert wait("a decision about the standby", outcome) == "kept"
    recover_from_cells(fleet, lost)
    assert wait("a decision after the recovery", outcome) == "kept"
    fleet.nodes("kill", first)
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c3", "--force", "--yes"))
    account.assert_holds("data", bodies)


# In CI, another test compares a standby with a restored backup in the same way.
@pytest.mark.release
def test_a_kept_copy_that_is_newer_than_the_restored_backup_survives_a_move_and_a_drain(fleet):
    account = account_in(fleet, "team", "c1")
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev")
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    bodies = account.fill("team", 1)
    fleet.run("account", "move", account.id, "--to", "c2")
    for cell in ("c1", "c2"):
        fleet.nodes("kill", cell)
    wait("the write-off", lambda: fleet.run("cell", "write-off", "c2", "--yes", "--wait", 0))
    fleet.nodes("start", "c1")
    wait("the end of the write-off", lambda: any(cell["state"] == "retired" for cell in fleet.json("cell", "list")))
    fleet.run("backup", "restore", account.id)
    recover_from_cells(fleet, "c2")

    # A drain makes the copy due for deletion.
    fleet.run("cell", "drain", "c1", "--yes", "--wait", 0, check=False)
    wait("a decision about the copy", lambda: all("may have data" in str(copy) for copy in kept(fleet, account)))
    assert kept(fleet, account), "the copy was deleted"
    assert "may have data" in fleet.fails("account", "move", account.id, "--to", "c1")
    fleet.nodes("kill", "c3")
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--to", "c1", "--force", "--yes"))
    account.assert_holds("team", bodies)
