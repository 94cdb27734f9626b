"""Upgrades the standalone server that release 0.1.0 has stored, and finishes the upgrade.

Usage: upgrade_server.py PROGRAMS DIRECTORY. It must run as root, in new mount and process namespaces.
"""

import datetime
import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from support import stored
from support.declared_team import reported, signer
from support.errors import error
from support.fleet import wait
from support.network import private_network
from support.signals import problems
from support.stored import DIRECTORY, SERVER_OPTIONS, STORED

WEEK_SECONDS = 7 * 24 * 3600
NEW_FEATURE = ("account", "undo-log", "root", "--bucket", "plain", "--days", 0, "--yes")


def upgrade_notices(server):
    notices = json.loads(server.run("health", "--json", check=False).stdout)["notices"]
    return [notice for notice in notices if "rollout finish" in notice]


def is_finished(server):
    return server.json("rollout", "status")["server_upgrade"]["is_finished"]


def declare_bucket(name):
    with open(DIRECTORY / "fleet.toml", "a") as file:
        file.write(f"\n[accounts.team-a.buckets.{name}]\n")


def upgrade(server, description):
    state_file = Path(server.data, "server.json")
    upgrade_file = Path(server.data, "upgrade.json")
    earlier_state = json.loads(state_file.read_text())
    variables = description["variables"]
    owner = description["keys"]["owner"]
    team = signer(server, owner["access_key_id"], owner["secret_access_key"]).s3

    def buckets():
        return {bucket["Name"] for bucket in team.list_buckets()["Buckets"]}

    server.start(*SERVER_OPTIONS, variables=variables)
    assert "admin:ReadUndoLog" in wait("the notice", lambda: upgrade_notices(server))[0]
    assert "upgrade" in server.fails(*NEW_FEATURE)
    server.run("backup", "start", "--all")
    assert "rollout finish" in server.fails("host", "invite", "--az", "a")
    assert "previous program" in server.fails("rollout", "rollback")
    assert server.stop() == 0
    assert earlier_state.items() <= json.loads(state_file.read_text()).items()

    # The variables and the file apply meanwhile, and a held upgrade does not finish.
    build = json.loads(subprocess.check_output([f"{server.programs}/bulkhead", "about"]))["build"]
    upgrade_file.write_text(json.dumps({"build": build, "healthy_seconds": WEEK_SECONDS}))
    variables |= {"MINIO_ROOT_PASSWORD": "second-secret"}
    declare_bucket("declared")
    server.start(*SERVER_OPTIONS, "--hold-upgrade", variables=variables)
    assert error(server.root(password="second-secret").s3.list_buckets) is None
    assert "--hold-upgrade" in wait("the notice", lambda: upgrade_notices(server))[0]
    team.delete_bucket(Bucket="declared")
    assert not is_finished(server) and server.stop() == 0

    server.start(*SERVER_OPTIONS, variables=variables)
    wait("the upgrade to finish by itself", lambda: is_finished(server))
    wait("the new formats", lambda: server.run(*NEW_FEATURE))
    wait("the end of the notice", lambda: not upgrade_notices(server))
    server.run("rollout", "finish")
    assert server.stop() == 0

    # The record of the file has survived: its new bucket is created, and the deleted one is not.
    declare_bucket("declared-later")
    server.start(*SERVER_OPTIONS, variables=variables)
    assert buckets() & {"declared", "declared-later"} == {"declared-later"}
    wait("the difference", lambda: reported(server))

    # So have its claims of the backup target, and the file's key counts as saved.
    server.run("backup", "start", "--all")
    assert not server.json("secret", "list")["is_backup_key_unsaved"]
    assert server.stop() == 0


def return_to_snapshot(server, snapshot):
    """Starts the directory of release 0.1.0 again, without the file that supplies the backup key."""
    shutil.rmtree(server.data)
    snapshot.rename(server.data)
    server.start(variables={})
    assert "older-copy" in problems(server)
    server.run("backup", "take-over", "--yes")
    assert server.stop(signal.SIGKILL)

    server.start(variables={})
    server.run("backup", "start", "--all")
    wait("the warning", lambda: "recovery-file save" in server.run("health", check=False).stdout)
    server.run("recovery-file", "save", DIRECTORY / "recovery.toml")
    assert not server.json("secret", "list")["is_backup_key_unsaved"]
    assert not is_finished(server) and server.stop() == 0


def main():
    stored.mount(*sys.argv[1:])
    with private_network():
        description = json.loads((STORED / "769d0e0a-server.json").read_text())
        server = stored.new_installation("server")
        subprocess.run(["tar", "--extract", "--file", STORED / "769d0e0a-server.tar.xz", "--directory", DIRECTORY], check=True)
        now = datetime.datetime.fromisoformat(description["time"]) + datetime.timedelta(hours=1)
        server.env |= stored.set_clock(pytest.MonkeyPatch(), now)
        snapshot = shutil.copytree(server.data, DIRECTORY / "snapshot", symlinks=True)
        upgrade(server, description)
        return_to_snapshot(server, snapshot)


if __name__ == "__main__":
    main()
