"""Loses cells and directories, and brings their accounts back."""

import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path
from urllib.request import urlopen

from support.fleet import DEADLINE_SECONDS, moment, wait
from support.processes import processes


def back_up(fleet, account):
    if not os.path.exists(fleet.backups):
        fleet.backup_target()
    fleet.run("backup", "start", account.id, "--wait", DEADLINE_SECONDS)


def write_off(fleet, cell):
    fleet.nodes("kill", cell)
    wait("the write-off", lambda: fleet.run("cell", "write-off", cell, "--yes"))


def snapshot(fleet):
    path = os.path.join(fleet.dir, "directory.copy")
    fleet.run("control-plane", "backup", path)
    return path


def recover_directory(fleet, *source):
    fleet.lose_directory()
    fleet.run("control-plane", "recover", *source, "--wait", DEADLINE_SECONDS)


def recover_directory_on_hold(fleet, *source):
    """Recovers the directory as far as that is possible while a cell is down."""
    fleet.lose_directory()
    fleet.fails("control-plane", "recover", *source, "--wait", 1)
    wait("the other cells", lambda: fleet.run("control-plane", "recovery", "--finish"))


def wait_for_log(fleet, cell):
    """Waits until every node has all changes so far."""
    nodes = processes(fleet, cell=cell)
    newest = max(node.admin("GET", "status")["applied"] for node in nodes)
    wait("the log", lambda: all(node.admin("GET", "status")["applied"] >= newest for node in nodes))


def stop_third_node(fleet, cell):
    """The node has all changes so far, and misses the later ones."""
    wait_for_log(fleet, cell)
    fleet.run("node", "stop", f"{cell}-3")
    fleet.run("node", "stop", f"{cell}-3")


def recover_from_third_node(fleet, cell):
    fleet.run("node", "start", "--wait=0", f"{cell}-3")
    wait("the plan", lambda: "never rejoin" in fleet.fails("cell", "recover", cell))
    return fleet.run("cell", "recover", cell, "--yes", "--wait", DEADLINE_SECONDS, check=False)


def health(fleet):
    return fleet.run("health", "--json", check=False).stdout


def is_in_index(fleet, cell, text):
    """Whether a node has recently written the text to its log."""
    files = (file for file in Path(fleet.data, "cells", cell).rglob("*") if "index" in file.parts and file.is_file())
    return any(text.encode() in file.read_bytes() for file in files if file.suffix == ".log")


class PoweredOffCell:
    """Machines that the provisioner cannot reach, so that their disks survive a write-off."""

    def __init__(self, fleet, cell):
        self.nodes = [json.loads(file.read_text()) for file in Path(fleet.data, "run").glob(f"{cell}-?.json")]
        self.home = Path(fleet.data, "cells", cell)
        fleet.nodes("kill", cell)
        self.disks = shutil.copytree(self.home, Path(fleet.dir, "disks"), symlinks=True, copy_function=os.link)

    @contextlib.contextmanager
    def powered_on(self):
        self.disks.rename(self.home)
        with contextlib.ExitStack() as stack:
            for node in self.nodes:
                process = stack.enter_context(subprocess.Popen(node["argv"], stderr=subprocess.DEVNULL))
                stack.callback(process.kill)
            yield

    def is_ready(self):
        try:
            for node in self.nodes:
                urlopen(f"http://{node['addresses']['admin']}/readyz", timeout=DEADLINE_SECONDS).close()
        except OSError:
            return False
        return True


def fetch_restrictions(fleet, account):
    """A change of an account's settings makes the directory fetch its restrictions."""
    fleet.run("account", "quota", account.id, "--bytes", "1GiB")


def lose_majority(fleet, account):
    """Recovers c1 from its third node, after the directory has received the account's restrictions."""
    fetch_restrictions(fleet, account)
    fleet.run("node", "kill", "c1-1", "c1-2")
    recover_from_third_node(fleet, "c1")
    wait("the account", account.s3.list_buckets)


def rewind_target(fleet, account):
    wait("the undo log", lambda: fleet.json("account", "undo-log", account.id)["earliest"])
    return moment()


def lose(fleet, account, change, way="cell"):
    """Makes a change, and then brings back the state before it."""
    if way == "cell":
        stop_third_node(fleet, "c1")
        change()
        lose_majority(fleet, account)
    elif way == "restore":
        back_up(fleet, account)
        change()
        fetch_restrictions(fleet, account)
        write_off(fleet, account.cell())
        fleet.run("backup", "restore", account.id, "--yes")
    else:
        before = rewind_target(fleet, account)
        change()
        fleet.run("account", "rewind", account.id, "--at", before, "--yes")
    wait("the account", account.s3.list_buckets)


def wait_for_review(fleet, *options):
    """Waits until a recovery has heard every cell, and has found changes by a revoked token."""
    wait("the review", lambda: "must review" in fleet.run(*options, "control-plane", "recovery", check=False).stdout)
