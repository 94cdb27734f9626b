"""A server's directory is self-contained: it can be moved and copied, and lost files are generated again."""

import contextlib
import json
import os
import pty
import re
import socket
import subprocess
from pathlib import Path

import pytest
from support.fleet import DEADLINE_SECONDS, wait
from support.standalone import Server

GENERATED_FILES = """
    server.json host.json orders.json admin.token host.token machine.token peer.token certify.key acme.key
    tls/ca.crt tls/ca.key tls/fleet.crt tls/fleet.key control-plane.toml router.toml router/fleet router/routing.table
    fleet.d/backup.key fleet.d/.received.json control-plane/directory/NODE
"""
NODE_FILES = "admin.token peer.token cell.key node.json blueprint.toml config.toml data/one-copy data/index/NODE"


def start_with_backups(server):
    """Starts the server with a generated backup key, and returns its options and its objects."""
    os.mkdir(server.backups)
    file = Path(server.dir, "fleet.toml")
    file.write_text(f'[backups]\ntarget = "{server.backups}"\ndrill_days = 0')
    server.start("--file", file)
    root = server.root()
    root.bucket("kept")
    return ("--file", file), root.fill("kept", 2)


def copy_of(server):
    copy = Server(server.programs)
    server.others.append(copy)
    subprocess.run(["cp", "-aT", "--sparse=always", server.data, copy.data], check=True)
    return copy


def prompt(server, *words):
    """Runs a command on a terminal, declines its prompt, and returns what it has shown."""
    terminal, device = pty.openpty()
    os.write(terminal, b"n\n")
    command = [f"{server.programs}/bulkhead", "--data", server.data, *words]
    subprocess.run(command, stdin=device, stderr=device, check=False, timeout=DEADLINE_SECONDS)
    os.close(device)
    shown = b""
    with contextlib.suppress(OSError):
        while part := os.read(terminal, 65536):
            shown += part
    os.close(terminal)
    return shown.decode()


@pytest.mark.unstarted
def test_moved_directory_backs_up_with_its_own_key(server, scratch):
    options, bodies = start_with_backups(server)
    assert server.stop() == 0
    moved = copy_of(server)
    Path(server.data, "fleet.d/backup.key").write_text("not the key of the copy")

    moved.start(*options)
    moved.root().assert_holds("kept", bodies)
    moved.run("backup", "start", "--all")
    moved.run("recovery-file", "save", scratch / "recovery.toml")
    assert Path(moved.data, "fleet.d/backup.key").read_text() in (scratch / "recovery.toml").read_text()
    assert moved.json("apply", options[1], "--dry-run")["changes"] == []


def test_copy_reaches_neither_the_original_nor_its_ports(server):
    server.root().bucket("kept")
    assert server.stop() == 0
    copy = copy_of(server)
    addresses = json.loads(Path(server.data, "server.json").read_text())["addresses"]

    server.start()
    purge = ("account", "delete", "root", "--purge", "--now", "--yes")
    assert f"not running in {copy.data}" in copy.fails(*purge)
    assert copy.run(*purge, check=False, env={"BULKHEAD_ENDPOINT": addresses["api"]}).returncode == 1
    assert server.json("account", "show", "root")["state"] == "active"
    assert server.stop() == 0

    # These listeners take the place of the original's.
    listeners = [socket.create_server(("127.0.0.1", int(address.rpartition(":")[2]))) for address in addresses.values()]
    copy.start()
    copy.root().bucket("new")
    for listener in listeners:
        listener.setblocking(False)
        with listener, pytest.raises(BlockingIOError):
            listener.accept()


@pytest.mark.unstarted
def test_lost_and_damaged_files_are_generated_again(server):
    options, bodies = start_with_backups(server)
    names = GENERATED_FILES.split() + [f"nodes/standalone-1/{name}" for name in NODE_FILES.split()]
    files = [Path(server.data, name) for name in names]
    backup_key = Path(server.data, "fleet.d/backup.key").read_text()

    for damage in (Path.unlink, lambda file: file.write_bytes(b""), lambda file: file.write_bytes(b"\xff\0" * 20)):
        wait("all files", lambda: all(file.exists() for file in files))
        assert server.stop() == 0
        for file in files:
            damage(file)
        server.start(*options)
        server.root().assert_holds("kept", bodies)
        assert Path(server.data, "fleet.d/backup.key").read_text() == backup_key
    server.run("backup", "start", "--all")

    assert server.stop() == 0
    Path(server.data, "fleet.key").unlink()
    assert "recovery-file unpack" in server.refuses_to_start()


def test_messages_select_the_server_and_name_none_of_its_parts(server):
    root = server.root()
    root.bucket("kept")
    root.fill("kept", 2)
    server.backup_target()

    def health():
        return server.run("health", check=False).verbatim_output

    wait("the suggestion", lambda: f"bulkhead --data {server.data} backup start --all" in health())
    wait("the amount", lambda: "holds 2 objects with" in prompt(server, "account", "delete", "root", "--purge"))
    assert f"Data directory: {server.data}" in prompt(server, "account", "delete", "root", "--purge")

    start_message = "\n".join(re.findall(r" INFO .*", server.logs()))
    assert f"bulkhead --data {server.data} health" in start_message
    texts = [health(), start_message, server.run("server", "--help").stdout]
    commands = [
        "backup start --all",
        "backup list",
        "backup list root",
        "backup restore root",
        "backup restore --all",
        "account timers root",
        "rollout finish --yes",
        "clock confirm",
        "backup detach",
        "backup take-over --yes",
    ]
    texts += [server.run(*command.split(), check=False).verbatim_output for command in commands]
    assert server.stop() == 0
    for text in [*texts, server.fails("account", "list")]:
        assert not re.search(r"\b(cells?|routers?|control.plane)\b", text, re.IGNORECASE), text
