"""Clients that keep the address of a cell from which their account was taken by force."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from support.cell_endpoints import account_in_c1, assert_value, clients, processes
from support.fleet import DEADLINE_SECONDS, code, read, wait

UNAVAILABLE = "ServiceUnavailable"


def router(fleet, verb):
    fleet.run("node", verb, processes(fleet, "router")[0]["name"])


def confirm_routes(fleet, cell):
    Path(fleet.data, "cells", cell, "1", "data", "confirm-routes").touch()


def await_value(nodes, bucket, value):
    for s3 in nodes:
        wait(f"{s3.meta.endpoint_url} to return {value}", lambda s3=s3: read(s3, bucket, "k") == value)


def assert_unavailable(nodes, bucket):
    assert_value(nodes, bucket, UNAVAILABLE)
    for s3 in nodes:
        try:
            result = s3.put_object(Bucket=bucket, Key="k", Body=b"lost")
        except ClientError as error:
            result = code(error)
        assert result == UNAVAILABLE, result


@contextlib.contextmanager
def paused(fleet, cell):
    pids = [node["pid"] for node in processes(fleet, f"{cell}-")]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def decline(fleet, *words):
    """Runs a command on a terminal, and declines to confirm that the cell is stopped."""
    ours, theirs = os.openpty()
    os.write(ours, b"no\n")
    command, shown = [f"{fleet.programs}/bulkhead", "--data", fleet.data, *words], b""
    done = subprocess.run(command, check=False, stdin=theirs, stderr=theirs, timeout=DEADLINE_SECONDS)
    os.close(theirs)
    # Linux reports the end of a terminal's output as an error.
    with open(ours, "rb") as terminal, contextlib.suppress(OSError):
        for line in terminal:
            shown += line
    assert done.returncode != 0 and b"cancelled" in shown, shown
    assert b"only disconnected" in shown and b"you confirm" in shown, shown


# In CI, the fleet simulation cuts off a cell before a failover.
@pytest.mark.release
def test_an_isolated_cell_does_not_serve_an_account_that_failed_over_to_its_standby(fleet):
    fleet.run("cell", "close", "c2")
    account, old = account_in_c1(fleet, "protected")
    _, neighbour = account_in_c1(fleet, "neighbour")
    await_value(old, "protected", b"old")
    fleet.standby(account)
    fleet.nodes("kill", "c1")
    decline(fleet, "account", "failover", account.id)
    assert account.cell() == "c1"
    assert "only disconnected" in fleet.run("account", "failover", account.id, "--force", "--yes").output
    account.s3.put_object(Bucket="protected", Key="k", Body=b"new")
    decline(fleet, "cell", "write-off", "c1")

    fleet.control_plane("kill")
    router(fleet, "kill")
    fleet.nodes("start", "c1")
    assert_unavailable(neighbour, "neighbour")
    confirm_routes(fleet, "c1")
    await_value(neighbour, "neighbour", b"old")
    assert_unavailable(old, "protected")
    # The old cell becomes the standby, so the new cell must relay from the start.
    assert_unavailable(clients(account, "c3"), "protected")

    router(fleet, "start")
    await_value(old, "protected", b"new")

    fleet.control_plane("start")
    fleet.caught_up()
    fleet.run("account", "standby", "remove", account.id, "c1")
    router(fleet, "kill")
    await_value(clients(account, "c3"), "protected", b"new")


# In CI, the fleet simulation lets a cell return after a failover.
@pytest.mark.release
def test_a_paused_cell_learns_of_a_failover_to_a_kept_copy_and_remembers_it(fleet):
    fleet.run("cell", "close", "c2")
    account, _ = account_in_c1(fleet, "moved")
    other, _ = account_in_c1(fleet, "neighbour")
    fleet.run("cell", "open", "c2")
    for one in (account, other):
        fleet.run("account", "move", one.id, "--to", "c2")
    old, neighbour = clients(account, "c2"), clients(other, "c2")
    # The kernel would send SIGHUP to the paused nodes when the process that started them exits.
    fleet.control_plane("kill")
    fleet.control_plane("start")
    await_value(old, "moved", b"old")

    with paused(fleet, "c2"):
        wait("c2 to be reported down", lambda: fleet.json("cell", "show", "c2").get("down"))
        fleet.run("account", "failover", account.id, "--yes")
        account.s3.put_object(Bucket="moved", Key="k", Body=b"new")
        # Without the control plane, c2 is not fenced and only the router knows of the failover.
        fleet.control_plane("kill")
    assert_value(old, "moved", b"new")

    router(fleet, "kill")
    fleet.nodes("kill", "c2")
    fleet.nodes("start", "c2")
    confirm_routes(fleet, "c2")
    await_value(neighbour, "neighbour", b"old")
    assert_unavailable(old, "moved")
