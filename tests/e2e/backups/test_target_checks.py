"""The control plane checks that it can still read the backup target, and says so if it cannot."""

import os
import shutil
from pathlib import Path

from support.fleet import one_cell, wait
from support.signals import problems

UNUSABLE = "backup-target-unusable"


def health(fleet):
    return fleet.run("health", check=False).stdout


def check_now(fleet):
    """A node checks the target when it starts."""
    fleet.control_plane("stop")
    fleet.control_plane("start")


@one_cell
def test_account_is_not_backed_up_while_the_key_is_wrong(fleet, account):
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    key_file = Path(fleet.backup_key)
    key = key_file.read_text()

    key_file.write_text(os.urandom(32).hex())
    check_now(fleet)
    wait("the warning", lambda: "does not match" in health(fleet) and "Backups: 0 of" in health(fleet))
    assert "the latest backup cannot be read" in fleet.run("backup", "list").stdout
    assert "backup-target-on-fleet-host" not in problems(fleet)

    key_file.write_text(key)
    wait("the end of the warning", lambda: UNUSABLE not in problems(fleet))
    assert "Backups: 1 of" in health(fleet)


@one_cell
def test_lost_backup_is_reported_with_the_command_that_replaces_it(fleet, account):
    fleet.backup_target()
    fleet.run("backup", "start", account.id)

    shutil.rmtree(Path(fleet.backups, account.id))
    check_now(fleet)
    problem = wait("the warning", lambda: problems(fleet).get(UNUSABLE))
    assert problem["help"] == f"bulkhead backup start {account.id}"
    assert "Backups: 0 of" in health(fleet)

    fleet.run(*problem["help"].split()[1:])
    wait("the end of the warning", lambda: UNUSABLE not in problems(fleet))
