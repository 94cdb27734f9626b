"""No object is given up, and no backup is deleted, on a transfer worker's word alone."""

import shutil
import subprocess
from pathlib import Path

from support.fleet import DEADLINE_SECONDS, FAR, one_cell, read, wait
from support.namespaces import require_namespaces
from support.signals import count_in_logs
from support.storage import damaged, is_unreadable, repairs


def back_up(fleet, account):
    return fleet.run("backup", "start", account.id, "--wait", DEADLINE_SECONDS, check=False)


def chains(fleet, account):
    return {index.parent for index in Path(fleet.backups, account.id).glob("*/*.index")}


@one_cell
def test_control_plane_finds_the_intact_copy_that_a_worker_reports_as_damaged(fleet, account):
    require_namespaces()
    account.bucket("data")
    bodies = account.fill("data", 1, 400_000, "broken")
    fleet.backup_target()
    assert back_up(fleet, account).returncode == 0

    # In the worker's view of the target, all object data is damaged.
    workers_view = shutil.copytree(fleet.backups, f"{fleet.backups}.damaged")
    for pack in Path(workers_view).rglob("*.pack"):
        pack.write_bytes(bytes(pack.stat().st_size))
    fleet.run("node", "kill", "worker-1")
    script = 'mount --bind "$1" "$2" && shift 2 && exec "$@"'
    worker = [f"{fleet.programs}/bulkhead-worker", "--config", Path(fleet.data, "worker.toml")]
    command = ["unshare", "--mount", "sh", "-c", script, "sh", workers_view, fleet.backups, *worker]
    log = Path(fleet.data, "other-view.txt")

    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output) as process:
        try:
            wait("the worker to connect", lambda: "connected to the control plane" in log.read_text())
            fleet.damage(account.cell())
            # The read makes the cell notice the damage. The repair can finish before the client's last retry.
            read(account.s3, "data", "broken0")
            wait("the search", lambda: repairs(fleet) or damaged(fleet) == [("data", "broken0", True)])
        finally:
            process.kill()

    account.assert_holds("data", bodies)
    assert "was repaired" not in log.read_text()


@one_cell
def test_backups_that_only_workers_may_read_are_kept_while_an_object_is_damaged(fleet, account):
    account.bucket("data")
    account.fill("data", 1, 400_000, "broken")
    with Path(fleet.data, "control-plane.toml").open("a") as config:
        config.write(f'\n[workers]\nregion = "{FAR}"\n')
    fleet.control_plane("kill")
    fleet.control_plane("start")

    wait("the control plane", lambda: fleet.run("backup", "list"))
    fleet.backup_target()
    options = ("--key-file", fleet.backup_key, "--drill-days", 0, "--full-days", 0, "--keep-days", 0)
    fleet.run("backup", "target", fleet.backups, *options)
    fleet.damage(account.cell())
    assert is_unreadable(account, "broken0")
    wait("the search", lambda: damaged(fleet) == [("data", "broken0", True)])

    back_up(fleet, account)
    back_up(fleet, account)
    assert len(chains(fleet, account)) >= 2
    assert count_in_logs(fleet, "expired backups are kept")

    account.s3.delete_object(Bucket="data", Key="broken0")
    wait("the report of the deletion", lambda: all(one["is_deleted"] for one in fleet.json("cell", "damaged")))
    assert back_up(fleet, account).returncode == 0
    assert len(chains(fleet, account)) == 1
