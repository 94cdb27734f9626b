"""What `health` tells operators, and what routers follow, during a disaster."""

import json
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from support.fleet import DEADLINE_SECONDS, one_cell, wait
from support.processes import start_s3_server
from support.signals import problems


def fresh_health(fleet):
    """The result of `health` after the control plane has run two more of its periodic checks."""
    times = set()

    def third():
        (node,) = fleet.json("control-plane", "jobs")
        times.update(job["last_step"] for job in node["jobs"]["jobs"] if job["job"] == "health")
        return len(times) >= 3 and json.loads(fleet.run("health", "--json", check=False).stdout)

    return wait("two more checks of health", third)


@one_cell
def test_health_is_green_only_while_the_data_is_protected(fleet):
    account = fleet.account("a")
    fleet.backup_target()
    assert "backup start --all" in problems(fleet)["account-backup-missing"]["help"]
    fleet.run("backup", "start", "--all", "--wait", DEADLINE_SECONDS)
    wait("the backups to be reported", lambda: "account-backup-missing" not in problems(fleet))
    assert "2 of 2 accounts backed up" in fleet.run("health", check=False).stdout

    # A file in place of the account's directory makes its next backup fail.
    shutil.rmtree(Path(fleet.backups, account.id))
    Path(fleet.backups, account.id).touch()
    fleet.fails("backup", "start", account.id, "--wait", DEADLINE_SECONDS)
    assert account.id in problems(fleet)["account-backup-old"]["subject"]

    fleet.control_plane("stop")
    assert fleet.run("health", check=False).returncode == 2


def test_a_good_drill_of_another_account_hides_no_failed_drill(fleet):
    account, other = fleet.account("a"), fleet.account("b")
    account.bucket("files")
    account.fill("files", 1)
    fleet.backup_target()
    fleet.run("backup", "start", "--all")
    [pack] = Path(fleet.backups, account.id).glob("*/packs/*.pack")
    pack.write_bytes(b"x" * 99 + pack.read_bytes()[99:])
    fleet.fails("backup", "drill", account.id)
    fleet.run("backup", "drill", other.id)
    assert account.id in problems(fleet)["drill-old"]["help"]
    fleet.run("backup", "start", account.id)
    fleet.run("backup", "drill", account.id)
    wait("the next check of health", lambda: "drill-old" not in problems(fleet))


def test_a_later_restore_hides_no_failed_drill(fleet):
    account = fleet.account("a")
    account.bucket("files")
    account.bucket("restored")
    account.fill("files", 1)
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    [pack] = Path(fleet.backups, account.id).glob("*/packs/*.pack")
    pack.write_bytes(b"x" * 99 + pack.read_bytes()[99:])
    fleet.fails("backup", "drill", account.id)
    fleet.run("backup", "start", account.id)
    for _ in range(2):
        fleet.run("backup", "restore", account.id, "--bucket", "files", "--into", "restored")
    subjects = [problem["subject"] for problem in fresh_health(fleet)["problems"]]
    assert f"drills of account {account.id}" in subjects, subjects
    fleet.run("backup", "drill", account.id)
    wait("the good drill to be reported", lambda: "drill-old" not in problems(fleet))


def test_a_lost_backup_is_reported_until_it_is_replaced(fleet):
    account = fleet.account("a")
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    # Opening a pipe blocks this backup, and all later ones wait for it.
    [index] = Path(fleet.backups, account.id).glob("*/00000000.index")
    index.unlink()
    os.mkfifo(index)
    fleet.run("backup", "start", account.id, "--wait", 0)
    assert fresh_health(fleet)["backups"].startswith("1 of")
    pipe = index.rename(Path(fleet.dir, "pipe"))
    try:
        assert "is missing from the target" in fleet.fails("backup", "drill", account.id)
        fleet.run("backup", "start", account.id, "--wait", 0)
        health = fresh_health(fleet)
    finally:
        # This fails unless the backup is still blocked.
        os.close(os.open(pipe, os.O_WRONLY | os.O_NONBLOCK))
    assert health["backups"].startswith("0 of"), health
    assert f"backups of account {account.id}" in [problem["subject"] for problem in health["problems"]], health
    fleet.run("backup", "start", account.id, "--wait", DEADLINE_SECONDS)
    wait(
        "the new backup to be reported",
        lambda: not {"account-backup-old", "account-backup-missing"} & set(problems(fleet)),
    )


def test_backups_that_are_missing_from_the_target_are_made_again(fleet):
    account = fleet.account("a")
    fleet.backup_target()
    fleet.run("backup", "start", account.id)
    shutil.rmtree(Path(fleet.backups, account.id))
    assert "is missing from the target" in fleet.fails("backup", "drill", account.id)
    wait("a new backup", lambda: list(Path(fleet.backups, account.id).glob("*/00000000.index")))


@one_cell
def test_a_backup_that_is_stopped_is_not_reported_as_made(fleet):
    account = fleet.account("a")
    fleet.backup_target()
    [first] = fleet.json("backup", "start", account.id)
    # Opening a pipe blocks, so the next backup neither finishes nor fails.
    [index] = Path(fleet.backups, account.id).glob("*/00000000.index")
    index.unlink()
    os.mkfifo(index)
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(fleet.fails, "backup", "start", account.id)
        wait("the backup to be due", lambda: fleet.json("backup", "list")["accounts"][0]["due"] != first["due"])
        fleet.run("backup", "stop", account.id)
        assert "backups were stopped" in waiting.result()
    fleet.control_plane("kill")


def test_a_router_follows_a_failover_after_the_directory_was_restored(fleet):
    account, copy = fleet.account("a"), os.path.join(fleet.dir, "directory.copy")
    account.bucket("older")
    bodies = account.fill("older", 1, size=1000)
    home = account.cell()
    fleet.standby(account)
    fleet.run("control-plane", "backup", copy)
    # The router's table is now one change ahead of the copy.
    account.bucket("younger")
    fleet.caught_up()
    fleet.nodes("kill", home)
    command = f"bulkhead account failover {account.id} --to c3"
    wait("health to suggest the standby", lambda: command in problems(fleet).get("cell-down", {}).get("help", ""))

    known = fleet.json("status")["routing_version"]
    fleet.lose_directory()
    fleet.run("control-plane", "recover", copy, "--wait", 3, check=False)
    wait("the recovery", lambda: fleet.run("control-plane", "recovery", "--finish"))
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
    account.assert_holds("older", bodies)
    # A router fetches the whole table every minute, so being served does not prove that it noticed the change.
    assert fleet.json("status")["routing_version"] > known, "the router's version stands for another table"


@one_cell
def test_a_router_with_an_empty_fleet_id_follows_nobody_until_the_id_is_written(fleet):
    account, file = fleet.account("a"), Path(fleet.data, "router-1", "fleet")
    account.bucket("files")
    bodies = account.fill("files", 1, size=1000)
    fleet.run("node", "stop", "router-1")
    file.write_text("")
    start_s3_server(fleet, "router-1")
    account.assert_holds("files", bodies)
    wait("health to miss the router", lambda: "router-down" in problems(fleet) or file.read_text())
    assert file.read_text() == "", "the router has joined the first fleet that answered"

    file.write_text(fleet.json("control-plane", "recovery")["fleet"])
    fleet.account("b")
    wait("the router to report", lambda: "router-down" not in problems(fleet))


def test_health_suggests_the_copy_that_a_move_has_left(fleet):
    account = fleet.account("a")
    account.bucket("files")
    bodies = account.fill("files", 1, size=1000)
    first, second = account.cell(), account.other_cell()
    fleet.run("account", "move", account.id, "--to", second, "--wait", DEADLINE_SECONDS)
    fleet.nodes("kill", second)
    command = f"account failover {account.id} --to {first}"
    wait("health to suggest the copy", lambda: problems(fleet).get("cell-down", {}).get("help", "").endswith(command))
    fleet.run(*command.split(), "--yes")
    account.assert_holds("files", bodies)


@one_cell
def test_the_control_plane_lists_its_jobs_with_their_last_error(fleet):
    def jobs():
        (node,) = fleet.json("control-plane", "jobs")
        return {job["job"]: job for job in node["jobs"]["jobs"]}

    wait("every job has run", lambda: all(job["last_step_ms"] is not None for job in jobs().values()))
    assert {"accounts", "cells", "moves", "standbys", "backups", "recovery"} <= set(jobs())
    snapshots = Path(fleet.data, "backups", "control-plane")
    wait("the first snapshot", lambda: jobs()["snapshots"]["failures"] == 0 and snapshots.is_dir())
    snapshots.rename(snapshots.with_name("away"))
    snapshots.write_text("not a directory")
    wait("the job fails", lambda: jobs()["snapshots"]["failures"] > 0)
    shown = fleet.run("control-plane", "jobs").stdout
    assert "snapshots has failed" in shown and str(snapshots) in shown, shown
