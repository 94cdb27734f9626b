"""The changes of a revoked token are found after the recovery of the directory has ended."""

from pathlib import Path

from support.disasters import (
    PoweredOffCell,
    back_up,
    health,
    is_in_index,
    recover_directory_on_hold,
    snapshot,
    wait_for_review,
    write_off,
)
from support.fleet import wait
from support.identities import accounts_in_two_cells


def test_misuse_that_a_written_off_cell_reveals_stops_backups_until_the_review(fleet):
    account, neighbour = accounts_in_two_cells(fleet)
    home = account.cell()
    lost = neighbour.cell()
    token = Path(fleet.dir, "former.token")
    token.touch(0o600)
    token.write_text(fleet.json("token", "create", "--name", "former", "--role", "admin")["token"])
    fleet.backup_target()
    older = snapshot(fleet)

    fleet.nodes("kill", home)
    fleet.run("token", "revoke", "former")
    wait("the cell's note of the token", lambda: is_in_index(fleet, lost, '{"token":'))
    machines = PoweredOffCell(fleet, lost)
    fleet.control_plane("stop")
    fleet.nodes("start", home)
    recover_directory_on_hold(fleet, older)
    write_off(fleet, lost)
    wait("the recovery", lambda: fleet.json("control-plane", "recovery")["whole"])

    elsewhere = Path(fleet.dir, "elsewhere")
    elsewhere.mkdir()
    fleet.run("--token-file", token, "backup", "target", elsewhere, "--key-file", fleet.backup_key)

    with machines.powered_on():
        wait("the revocation", lambda: "former" not in fleet.run("token", "list").stdout)
        assert "backups are paused until you review" in health(fleet)
        wait_for_review(fleet)
        fleet.run("backup", "start", account.id, "--wait", 1, check=False)
        account.s3.list_buckets()

        fleet.run("backup", "target", fleet.backups, "--key-file", fleet.backup_key)
        fleet.run("control-plane", "recovery", "--finish", check=False)
        wait("the end of the hold", lambda: fleet.json("control-plane", "recovery")["whole"])
        back_up(fleet, account)
        wait("the rescue", lambda: "no cell serves the account" in health(fleet))

    assert not (elsewhere / account.id).exists()
    assert "revoked token" not in health(fleet)
