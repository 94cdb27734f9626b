"""Opens an installation that `store.py` has stored, and compares it and its backup with their description.

Usage: reopen.py PROGRAMS DIRECTORY COMMIT KIND. It must run as root, in new mount and process namespaces.
"""

import datetime
import json
import subprocess
import sys

import pytest
from support import stored
from support.fleet import Account, read, wait
from support.network import private_network
from support.standalone import Server
from support.stored import DIRECTORY, LATE, PROGRAMS, SERVER_OPTIONS, STORED, Caller


def known_fields(found, expected):
    """Leaves out the fields that later versions have added."""
    if isinstance(found, dict) and isinstance(expected, dict) and expected:
        return {field: known_fields(found.get(field), value) for field, value in expected.items()}
    if isinstance(found, list) and isinstance(expected, list) and len(found) == len(expected):
        return [known_fields(*pair) for pair in zip(found, expected, strict=True)]
    return found


def compare_calls(installation, keys, calls):
    caller = Caller(installation, keys)
    wait("the account", lambda: caller.client("owner", "s3").head_bucket(Bucket="photos"))
    answers = ((call, caller.answer(call)) for call in calls)
    differences = [f"{call} is now {found}" for call, found in answers if known_fields(found, call["answer"]) != call["answer"]]
    assert not differences, "\n".join(differences)


def compare(installation, description):
    for command in description["commands"]:
        found = wait("the control plane", lambda words=command["words"]: installation.json(*words))
        assert known_fields(found, command["answer"]) == command["answer"], found
    compare_calls(installation, description["keys"], description["backed_up_calls"] + description["calls"])


def assert_accepts_changes(installation, description):
    """Writes an object, and adds a backup to the stored ones."""
    s3 = Account(installation, description["keys"]["owner"]).s3
    s3.copy_object(Bucket="photos", Key="new", CopySource={"Bucket": "photos", "Key": "chunk"})
    assert read(s3, "photos", "new") == read(s3, "photos", "chunk")
    installation.run("backup", "start", "team-a")


def open_fleet(fleet, description):
    fleet.run("dev", "up", "--port", fleet.port, "--blueprints", DIRECTORY / "blueprints")
    compare(fleet, description)
    fleet.run("account", "move", "team-a")
    compare_calls(fleet, description["keys"], description["backed_up_calls"])
    assert_accepts_changes(fleet, description)
    fleet.run("dev", "down")


def open_server(server, description):
    server.start(*SERVER_OPTIONS, variables=description["variables"])
    compare(server, description)
    assert_accepts_changes(server, description)
    assert server.stop() == 0


def open_hosts(hosts, description):
    stored.assert_tail_is_unapplied()
    # In a cold start, the agents' program takes the place of the build that the hosts run.
    for build in DIRECTORY.glob("*/builds/*"):
        stored.write_program_below_floor(build)
        (build.parents[1] / "cold-start").touch()

    for name in ("a", "b"):
        hosts[name].start()
    compare(hosts, description)
    claim = {"key": "owner", "service": "s3", "operation": "create_bucket", "args": {"Bucket": LATE}}
    assert Caller(hosts, description["keys"]).answer(claim) == {"error": "BucketAlreadyExists"}

    # The dead host catches up, and is then needed for a majority.
    hosts.start()
    hosts["a"].stop()
    compare(hosts.on("c"), description)
    hosts.start()
    hosts.run("rollout", "start", "--no-new-cell", "--bake-seconds", 0, "--requests", 10, "--finish")
    assert_accepts_changes(hosts, description)
    hosts.stop()


def compare_backup(target, description, clock_variables):
    server = Server(PROGRAMS)
    server.env |= clock_variables
    server.start()
    server.run("backup", "target", target, "--key-file", DIRECTORY / "backup.key", "--drill-days", 0)
    server.run("backup", "restore", description["keys"]["owner"]["account_id"])
    compare_calls(server, description["keys"], description["backed_up_calls"])


def reopen(commit, kind):
    description = json.loads((STORED / f"{commit}-{kind}.json").read_text())
    installation = stored.new_installation(kind)
    subprocess.run(["tar", "--extract", "--file", STORED / f"{commit}-{kind}.tar.xz", "--directory", DIRECTORY], check=True)
    stored_backups = DIRECTORY / "stored-backups"
    subprocess.run(["cp", "-a", DIRECTORY / "backups", stored_backups], check=True)

    # It runs an hour after it was stored, so that its certificates, locks, undo log and backups never expire.
    now = datetime.datetime.fromisoformat(description["time"]) + datetime.timedelta(hours=1)
    clock_variables = stored.set_clock(pytest.MonkeyPatch(), now)
    installation.env |= clock_variables

    {"fleet": open_fleet, "hosts": open_hosts, "server": open_server}[kind](installation, description)
    compare_backup(stored_backups, description, clock_variables)


def main():
    programs, directory, commit, kind = sys.argv[1:]
    stored.mount(programs, directory)
    with private_network():
        reopen(commit, kind)


if __name__ == "__main__":
    main()
