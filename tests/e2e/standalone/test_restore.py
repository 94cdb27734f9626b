"""A lost server comes back with one command, from a recovery file that `health` has asked for."""

import os
import shutil
import signal
import tempfile
import time
from pathlib import Path

import pytest
from support.declared_team import reported
from support.fleet import wait
from support.standalone import Server

FLEET_FILE = """[backups]
target = "{target}"
drill_days = 0

[accounts.team]
email = "team@example.org"
buckets.docs = {{ versioning = true }}
"""
WEBHOOK_HOST = "hooks.example.org"


@pytest.fixture
def original(programs):
    """A server whose fleet file leaves the backup key to be generated."""
    server = Server(programs)
    server.fleet_file, server.recovery_file = Path(server.dir, "fleet.toml"), Path(server.dir, "recovery.toml")
    try:
        os.mkdir(server.backups)
        server.fleet_file.write_text(FLEET_FILE.format(target=server.backups))
        server.start("--file", server.fleet_file)
        server.run("setting", "set", "cell.webhook-hosts", WEBHOOK_HOST, "--bake-seconds", 0)
        server.root().bucket("data")
        server.bodies = server.root().fill("data", 2)
        server.run("backup", "start", "--all")
        yield server
    finally:
        server.down()


def another(server):
    server.others.append(Server(server.programs))
    return server.others[-1]


def wait_for_health(server, backups, asks_for_file):
    def matches():
        health = server.run("health", check=False).stdout
        return backups in health and ("recovery-file save" in health) == asks_for_file

    wait(f"{backups} in the health report", matches)


def keys_in(account):
    return {item["Key"] for item in account.s3.list_objects_v2(Bucket="data")["Contents"]}


def files_in(directory):
    return sorted(path for path in Path(directory).rglob("*") if path.is_file())


def test_lost_server_is_restored_with_one_command(original):
    wait_for_health(original, "0 of 2 accounts backed up", asks_for_file=True)
    assert "does not count" in original.run("recovery-file", "save", Path(original.data, "recovery.toml")).stdout
    assert original.json("secret", "list")["is_backup_key_unsaved"]
    outdated_file = Path(original.dir, "outdated.toml")
    original.run("recovery-file", "save", outdated_file)
    wait_for_health(original, "2 of 2 accounts backed up", asks_for_file=False)

    original.run("secret", "rotate", "backup-key")
    original.run("backup", "start", "--all")
    wait_for_health(original, "0 of 2 accounts backed up", asks_for_file=True)
    original.recovery_file.write_text(original.run("recovery-file", "save", "-").stdout)
    wait_for_health(original, "2 of 2 accounts backed up", asks_for_file=False)
    root = original.root()
    original.stop(signal.SIGKILL)
    shutil.rmtree(original.data)

    new = another(original)
    usual = ("--file", original.fleet_file)
    wrong_key, elsewhere = Path(new.dir, "wrong.key"), Path(new.dir, "elsewhere.toml")
    wrong_key.write_text(os.urandom(32).hex())
    elsewhere.write_text(FLEET_FILE.format(target="unmounted"))
    for options, reason in [
        (usual, "--restore RECOVERY_FILE"),
        ((*usual, "--restore", "missing"), "was not found"),
        ((*usual, "--restore", original.fleet_file), "is not a recovery file"),
        ((*usual, "--restore", wrong_key), "does not match the backups"),
        ((*usual, "--restore", outdated_file), "has been rotated"),
        (("--file", elsewhere, "--restore", original.recovery_file), "there are no backups"),
    ]:
        assert reason in new.refuses_to_start(*options)
    assert not Path(new.data, "server.json").exists() and not Path(new.dir, "unmounted").exists()

    # A restore that fails halfway is not served, and continues later.
    restore = (*usual, "--restore", original.recovery_file)
    pack = max(Path(original.backups, root.id).rglob("*.pack"))
    hidden = pack.rename(Path(new.dir, "hidden"))
    assert "the restore is incomplete" in new.refuses_to_start(*restore)
    assert "a restore has not finished" in new.refuses_to_start(*usual)
    hidden.rename(pack)
    new.start(*restore)

    root.on(new).assert_holds("data", original.bodies)
    assert WEBHOOK_HOST in new.run("setting", "show", "cell.webhook-hosts").stdout
    wait_for_health(new, "2 of 2 accounts backed up", asks_for_file=False)
    assert "backup-key" in new.run("secret", "rotate", "--all").stdout

    later = root.on(new).fill("data", 1, prefix="later")
    new.stop()
    original.recovery_file.unlink()
    new.start(*restore)
    root.on(new).assert_holds("data", original.bodies | later)
    new.run("backup", "start", "--all")


def test_restore_to_an_earlier_time_keeps_later_purges_and_backups(original):
    root = original.root()
    team = original.json("account", "show", "team")["account_id"]
    original.run("recovery-file", "save", original.recovery_file)
    before_copy = int(time.time())
    at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(before_copy))
    original.stop()
    wait("the next second", lambda: time.time() >= before_copy + 1)

    # To the target, this is the same as a test copy that the original never notices.
    original.start("--file", original.fleet_file)
    root.on(original).fill("data", 1, prefix="test")
    original.run("setting", "set", "cell.webhook-hosts", "test.example.org", "--bake-seconds", 0)
    original.run("backup", "start", root.id)
    original.run("account", "delete", team, "--purge", "--now", "--yes")
    wait("the record of the purge", lambda: any(Path(original.backups, team, "history").glob("purged.*")))
    original.stop()

    new = another(original)
    restore = ("--file", original.fleet_file, "--restore", original.recovery_file)
    assert "has no backup up to" in new.refuses_to_start(*restore, "--at", "2020-01-01")
    new.start(*restore, "--at", at)
    assert [account["display_name"] for account in new.json("account", "list")] == ["root"]
    wait("the difference", lambda: "account team does not exist" in reported(new))
    assert keys_in(root.on(new)) == original.bodies.keys()
    assert WEBHOOK_HOST in new.run("setting", "show", "cell.webhook-hosts").stdout
    bodies = original.bodies | root.on(new).fill("data", 1, prefix="later")
    new.run("backup", "start", "--all")
    wait("the kept backup", lambda: "backup of" in new.run("account", "timers", root.id).output)
    new.stop()

    second = another(original)
    second.start(*restore)
    assert keys_in(root.on(second)) == bodies.keys()
    assert WEBHOOK_HOST in second.run("setting", "show", "cell.webhook-hosts").stdout


def test_recovered_server_keeps_its_target_and_asks_for_the_unsaved_key(original):
    original.stop()
    shutil.rmtree(Path(original.data, "control-plane"))
    original.run("control-plane", "recover", "--from-cells")
    original.start("--file", original.fleet_file)

    wait("a backup", lambda: original.run("backup", "start", "--all"))
    wait_for_health(original, "0 of 2 accounts backed up", asks_for_file=True)
    original.run("recovery-file", "save", original.recovery_file)
    wait_for_health(original, "2 of 2 accounts backed up", asks_for_file=False)


def test_rehearsal_changes_nothing_in_the_target(original):
    root = original.root()
    original.run("recovery-file", "save", original.recovery_file)
    original.stop()
    original.start("--file", original.fleet_file)
    original.run("backup", "start", "--all")
    original.stop()
    before = files_in(original.backups)
    options = ("--file", original.fleet_file, "--restore", original.recovery_file, "--rehearse")
    assert "not that of a rehearsal" in original.refuses_to_start(*options)

    rehearsal = another(original)
    rehearsal.start(*options)
    root.on(rehearsal).assert_holds("data", original.bodies)
    assert "If that was a test copy" in rehearsal.logs()
    rehearsal.fails("backup", "start", "--all")
    rehearsal.stop()

    # Production is about to move to another target, and the rehearsal restarts first.
    next_target = Path(original.dir, "next-target")
    original.fleet_file.write_text(FLEET_FILE.format(target=next_target))
    rehearsal.start("--file", original.fleet_file)
    rehearsal.stop()
    assert files_in(original.backups) == before and not next_target.exists()


@pytest.fixture
def disks():
    """A host refuses to join with a file system in memory, which the test's directory may be."""
    with tempfile.TemporaryDirectory(prefix="hosts-", dir="/var/tmp") as directory:
        yield directory


@pytest.mark.release
@pytest.mark.unstarted
def test_init_restores_a_lost_server_onto_three_hosts(disks, hosts, original):
    for host in hosts.hosts.values():
        host.disk = Path(disks, host.name)
        host.disk.mkdir()

    root = original.root()
    original.run("recovery-file", "save", original.recovery_file)
    original.stop()

    hosts.init("--restore", original.recovery_file, "--file", original.fleet_file)
    root.on(hosts).assert_holds("data", original.bodies)
    assert WEBHOOK_HOST in hosts.run("setting", "show", "cell.webhook-hosts").stdout
    wait_for_health(hosts, "2 of 2 accounts backed up", asks_for_file=False)
    assert original.backups in hosts.recovery_file.read_text()
    assert "backup-key" in hosts.run("secret", "rotate", "--all").stdout
