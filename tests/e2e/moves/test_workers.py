"""Transfer workers continue without the control plane, and replace each other."""

import json
import os
import re
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.request import Request, urlopen

import pytest
from support.fleet import DEADLINE_SECONDS, FAR, NEAR, read, wait

# The control plane stays down for at least this long.
OUTAGE_SECONDS = int(os.environ.get("OUTAGE_SECONDS", "0"))
WAIT = ("--wait", DEADLINE_SECONDS)


def get(address, path, token_file=None):
    headers = {"Authorization": f"Bearer {token_file.read_text().strip()}"} if token_file else {}
    with urlopen(Request(f"http://{address}{path}", headers=headers), timeout=30) as response:
        return response.read().decode()


def workers(fleet):
    return {worker["name"]: "down" if worker["down_since"] else "running" for worker in fleet.json("worker", "list")}


# In CI, the fleet simulation runs workers without the control plane.
@pytest.mark.release
def test_standbys_replication_and_a_running_backup_continue_without_the_control_plane(fleet):
    account = fleet.account("a")
    home, other = account.cell(), account.other_cell()
    for bucket in ("large", "source", "replicas"):
        account.bucket(bucket, versions=True)
    account.replicate("source", "replicas")
    large, bodies = account.fill("large", 12, size=1 << 20), {}
    fleet.standby(account)
    fleet.backup_target()
    worker, standby = (fleet.addresses(name)["admin"] for name in ("worker-1", "c3-1"))

    def is_running(kind):
        return re.search(rf'^bulkhead_worker_jobs.*kind="{kind}".* 1$', get(worker, "/metrics"), re.MULTILINE)

    def objects_in_standby():
        return json.loads(get(standby, "/admin/v1/status", Path(fleet.data, "cells/c3/admin.token")))["usage"][
            "objects"
        ]

    def has_backup():
        return any(Path(fleet.backups).rglob("*.index"))

    def write_and_follow():
        ((key, body),) = account.fill("source", 1, size=50_000, prefix=f"{len(bodies)}-").items()
        bodies[key] = body
        wait("the replica", lambda: read(account.s3, "replicas", key) == body)
        wait("the standby", lambda: objects_in_standby() >= len(large) + 2 * len(bodies))

    # At this rate, the backup takes twelve seconds.
    with Path(fleet.data, "control-plane.toml").open("a") as config:
        config.write(f"\n[moves]\nbytes_per_second = {1 << 20}\n")
    fleet.control_plane("kill")
    fleet.control_plane("start")
    write_and_follow()
    wait("the backup to be accepted", lambda: fleet.run("backup", "start", account.id, "--wait", 0))
    wait("the jobs", lambda: all(map(is_running, ("back-up", "standby", "replicate"))))
    fleet.control_plane("stop")
    assert not has_backup(), "the backup ended before the outage"

    end = time.monotonic() + OUTAGE_SECONDS
    wait("the backup", has_backup)
    wait(
        "the worker to notice",
        lambda: re.search(r"^bulkhead_worker_connected\b.* 0$", get(worker, "/metrics"), re.MULTILINE),
    )
    write_and_follow()
    while time.monotonic() < end:
        write_and_follow()

    # Without the account's cell, the control plane cannot make up for anything that the worker has missed.
    fleet.nodes("kill", home)
    config = Path(fleet.data, "control-plane.toml")
    config.write_text(config.read_text().split("\n[moves]")[0])
    fleet.control_plane("start")
    wait("the drill", lambda: fleet.run("backup", "drill", account.id, "--to", other, *WAIT))
    wait("the failover", lambda: fleet.run("account", "failover", account.id, "--force", "--yes"))
    for bucket, expected in (("large", large), ("source", bodies), ("replicas", bodies)):
        account.assert_holds(bucket, expected)


@contextmanager
def far_worker(fleet, fail_point):
    """Runs a second worker, which gets the jobs whose target is in the far region."""
    config, text = Path(fleet.data, "far.toml"), Path(fleet.data, "worker.toml").read_text()
    text = re.sub(r"^(name|region|admin) = .*\n", "", text, flags=re.MULTILINE)
    config.write_text(f'name = "far"\nregion = "{FAR}"\nadmin = "127.0.0.1:0"\n{text}')
    command, log = [f"{fleet.programs}/bulkhead-worker", "--config", config], config.with_suffix(".log")
    with log.open("w") as output:
        process = subprocess.Popen(
            command, env=os.environ | {"BULKHEAD_FAIL_POINT": fail_point}, stdout=output, stderr=output
        )
    try:
        wait("the worker to connect", lambda: "connected to the control plane" in log.read_text() or process.poll())
        yield process
    finally:
        process.kill()
        process.wait()


def through_crashes(fleet, *words):
    """Runs a command once, while the worker aborts after one call to a cell, then after two, and so on."""
    with ThreadPoolExecutor() as pool:
        command = None
        for calls in range(1, 100):
            with far_worker(fleet, f"worker-call:{calls}") as process:
                command = command or pool.submit(fleet.run, *words, *WAIT)
                wait("a crash or the end", lambda command=command: process.poll() or command.done())
                assert process.poll() in (None, -signal.SIGABRT)
            if command.done():
                break
        command.result()
        assert calls > 2, f"the worker crashed only {calls - 1} times during {words}"


# In CI, the fleet simulation kills workers at every step.
@pytest.mark.release
def test_transfers_lose_nothing_when_their_worker_crashes(fleet):
    account = fleet.account("a")
    account.bucket("photos")
    bodies = account.fill("photos", 2) | account.fill("photos", 2, size=100, prefix="small")
    home = account.cell()
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
    fleet.run("account", "regions", account.id, NEAR, FAR)
    fleet.backup_target()

    through_crashes(fleet, "account", "standby", "add", account.id, "--to", "c3")
    with far_worker(fleet, "worker-cutover:1") as process:
        assert "is running" in fleet.fails("worker", "remove", "worker-1")
        bodies |= account.fill("photos", 1, prefix="late")
        fleet.run("account", "failover", account.id, "--yes", *WAIT)
        assert (process.poll(), account.cell()) == (-signal.SIGABRT, "c3")
    account.assert_holds("photos", bodies)

    def is_reported():
        return "worker-down" in fleet.run("health", "--json", check=False).stdout

    wait("the worker to be reported", is_reported)
    assert workers(fleet) == {"worker-1": "running", "far": "down"}
    fleet.run("worker", "remove", "far")
    assert workers(fleet) == {"worker-1": "running"}
    wait("the warning to end", lambda: not is_reported())

    fleet.run("account", "standby", "remove", account.id, home, "--yes")
    through_crashes(fleet, "backup", "start", account.id)
    fleet.purge(account)
    through_crashes(fleet, "backup", "restore", account.id, "--to", "c3")
    account.assert_holds("photos", bodies)

    moved = fleet.account("b")
    moved.bucket("videos")
    bodies = moved.fill("videos", 2)
    fleet.run("account", "regions", moved.id, NEAR, FAR)
    through_crashes(fleet, "account", "move", moved.id, "--to", "c3")
    moved.assert_holds("videos", bodies)

    metrics = get(fleet.addresses("control-plane-1")["api"], "/metrics", Path(fleet.data, "admin.token"))
    assert set(re.findall(r'^bulkhead_transfer_jobs_total.*worker="(.*?)"', metrics, re.MULTILINE)) == {"process"}
