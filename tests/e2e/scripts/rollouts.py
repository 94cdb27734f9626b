"""What tenants and operators see of rollouts: rollouts.py PROGRAMS DATA CASE [SLOWER_MS]"""

import json
import os
import re
import shutil
import ssl
import subprocess
import sys
import time
import tomllib
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import boto3
from botocore.config import Config
from clients.sse import equal

PROGRAMS, DATA, CASE = sys.argv[1:4]
# On a busy machine, 50 ms are within the tolerance.
SLOWER_MS = sys.argv[4] if len(sys.argv) > 4 else "600"
LEADER = "control-plane-1"


def command(*words, fails=False, env=None, programs=PROGRAMS):
    """With `fails=None` the command may fail or not."""
    done = subprocess.run([f"{programs}/bulkhead", "--data", DATA, *words], capture_output=True, text=True, env=env)
    assert fails in (None, done.returncode != 0), (words, done.stdout, done.stderr)
    return done.stderr if fails else done.stdout


def ask(*words):
    return json.loads(command("--json", *words))


def until(what, look):
    deadline = time.monotonic() + 240
    while not (found := look()):
        assert time.monotonic() < deadline, f"never seen: {what}\n{command('rollout', 'status')}"
        time.sleep(0.2)
    return found


def rollout():
    return json.loads(command("--json", "rollout", "status", fails=None) or "{}").get("rollout") or {}


OWN = json.loads(subprocess.check_output([f"{PROGRAMS}/bulkhead", "about"]))["build"]


def named(number):
    return f"{OWN[:-2]}{(int(OWN[-2:], 16) + number) % 256:02x}"


@contextmanager
def another_build(number):
    """The same program with another id, in a directory."""
    programs = Path(DATA, f"another-{number}")
    programs.mkdir()
    shutil.copy(f"{PROGRAMS}/bulkhead", programs)
    with open(programs / "bulkhead", "r+b") as program:
        program.seek(program.read(1 << 20).index(bytes.fromhex(OWN[-12:])))
        program.write(bytes.fromhex(named(number)[-12:]))
    for name in ["cell", "router", "control-plane", "worker"]:
        (programs / f"bulkhead-{name}").symlink_to("bulkhead")
    yield str(programs)
    shutil.rmtree(programs)


def pids():
    return {process["name"]: process["pid"] for process in ask("node", "list") if process["alive"]}


def all_run(build):
    equal({name: sorted(names) for name, names in ask("rollout", "status")["builds"].items()}, {build: sorted(pids())})


def cells():
    return [cell["cell"] for cell in ask("cell", "list") if cell["state"] != "retired"]


def on_trial():
    return [mark.parent.name for mark in Path(DATA).glob("builds/*/on-trial")]


def client(made, **more):
    config = Config(retries={"mode": "standard", "total_max_attempts": 10})
    return boto3.client("s3", aws_access_key_id=made["access_key_id"], aws_secret_access_key=made["secret_access_key"], config=config, **more)


def account(group):
    """An account with a bucket of its name, in a cell that has none of this group yet."""
    name = uuid.uuid4().hex
    made = ask("account", "create", "--name", name, "--email", f"{name}@example.com", "--apart", group)
    client(made).create_bucket(Bucket=name)
    return {**made, "name": name}


@contextmanager
def tenants():
    """A tenant in each cell writes, reads, lists and deletes. No error may get past its SDK's retries, and all objects must be right."""
    working = True

    def work(made):
        s3, bucket, objects = client(made), made["name"], {}
        while working:
            key, body = uuid.uuid4().hex, os.urandom(20_000)
            s3.put_object(Bucket=bucket, Key=key, Body=body)
            objects[key] = body
            equal(s3.list_objects_v2(Bucket=bucket, Prefix=key)["KeyCount"], 1)
            if len(objects) > 50:
                oldest = next(iter(objects))
                equal(s3.get_object(Bucket=bucket, Key=oldest)["Body"].read(), objects.pop(oldest))
                s3.delete_object(Bucket=bucket, Key=oldest)
            # The pace of the load.
            time.sleep(0.05)
        assert objects
        for key, body in objects.items():
            equal(s3.get_object(Bucket=bucket, Key=key)["Body"].read(), body)

    group = uuid.uuid4().hex[:8]
    accounts = [account(group) for _ in cells()]
    with ThreadPoolExecutor(len(accounts)) as pool:
        workers = [pool.submit(work, made) for made in accounts]
        try:
            yield
        finally:
            working = False
        for worker in workers:
            worker.result()


def bad_builds():
    flaws = {"fails": "requests failed with the new build", f"slow:{SLOWER_MS}": "is slower", "leaks": "of memory", "crashes": "has crashed"}
    flaws |= {"forgets": "could not find an object that it had just written", "diverges": "have applied the log differently"}
    # Nodes get the variable from the control plane that starts them.
    command("node", "stop", LEADER)
    command("node", "start", LEADER, env={**os.environ, "BULKHEAD_FLAWS": ",".join(f"{named(n)}={flaw}" for n, flaw in enumerate(flaws, 1))})
    until("the control plane is back", lambda: command("rollout", "status", fails=None))
    assert "build 9.9.9 not found" in command("rollout", "start", "--build", "9.9.9", fails=True)
    assert "does not report which formats" in command("rollout", "start", "--build", "/bin/true", fails=True)
    for number, (flaw, reason) in enumerate(flaws.items(), 1):
        before = pids()
        with another_build(number) as programs:
            said = command("rollout", "start", "--build", programs, "--no-new-cell", "--requests", "100000", fails=True).splitlines()[-1]
        print(said)
        # A crash also fails requests, and those may be counted first.
        assert "was rolled back" in said and (reason in said or (flaw == "crashes" and flaws["fails"] in said)), said
        equal(len([name for name, pid in pids().items() if pid != before[name]]), 1, "the processes that were restarted")
        all_run(OWN)
    wrong_checksum(len(flaws) + 1)
    equal(ask("setting", "show", "router.compare-nodes").get("cells", {}), {})
    assert "build-taken-back" in command("--json", "health", fails=None)


def counts_requests(s3):
    """The comparison includes the requests of this client, a third of which reach the new node."""

    def counted():
        found = until("the counts", lambda: re.search(r"of (\d+) requests failed with the new build", rollout()["progress"]))
        return int(found[1])

    before = counted()
    until("the requests are counted", lambda: all(s3.list_buckets() for _ in range(100)) and counted() >= before + 200)


def wrong_checksum(number):
    """A byte changes on the disk of the node with the new build."""
    with another_build(number) as programs:
        command("rollout", "start", "--build", programs, "--no-new-cell", "--requests", "1", "--bake-seconds", "600", "--wait", "0")
    until("the first node has all its requests", lambda: "left in this wave" in rollout().get("progress", ""))
    node, body, group = rollout()["reached"][0]["process"], os.urandom(1 << 20), uuid.uuid4().hex[:8]
    cell, its_id = node.rsplit("-", 1)
    made = next(made for made in (account(group) for _ in cells()) if made["cell"] == cell)
    addresses = next(process["addresses"] for process in ask("node", "list") if process["name"] == node)
    s3 = client(made, endpoint_url=f"http://{addresses['s3']}")
    counts_requests(client(made, endpoint_url=f"http://{addresses['endpoint']}"))

    def written():
        with urlopen(f"http://{addresses['admin']}/metrics") as metrics:
            return sum(int(line.split()[-1]) for line in metrics if line.startswith(b"bulkhead_chunk_bytes_written_total"))

    before = written()
    s3.put_object(Bucket=made["name"], Key="damaged", Body=body)
    until("the node has its own copy", lambda: written() >= before + len(body))
    with open(max(Path(DATA, "cells", cell, its_id).rglob("*.extent"), key=lambda file: file.stat().st_mtime), "r+b") as extent:
        # The object lies at the end of what was written.
        while extent.read(len(body) // 4).strip(b"\0"):
            pass
        extent.seek(-len(body) * 5 // 8, os.SEEK_CUR)
        extent.write(os.urandom(8))
    equal(s3.get_object(Bucket=made["name"], Key="damaged")["Body"].read(), body)
    state = until("it is taken back", lambda: isinstance(state := rollout()["state"], dict) and state.get("rolled_back"))
    equal(state["why"], f"node {node} reported a checksum mismatch or a disk fault")


def rebuild():
    before, blueprints = cells(), tomllib.loads(Path(DATA, "control-plane.toml").read_text()).get("blueprints")
    up = ["dev", "up", "--uncertified", *(["--blueprints", blueprints] if blueprints else [])]
    with another_build(8) as programs:
        command(*up, programs=programs)
        all_run(named(8))
        equal(cells(), before)
        command("rollout", "rollback")
        all_run(OWN)
        command(*up)


def good_build():
    command("cell", "stamp", "--name", "c3", "--blueprint", "dev")
    before = cells()
    with tenants(), another_build(9) as programs:
        command("rollout", "start", "--build", programs, "--bake-seconds", "1", "--requests", "20", "--wait", "0")
        until("the second node is restarted", lambda: len(rollout().get("reached", [])) >= 2)
        command("rollout", "pause")
        equal(on_trial(), [named(9)])
        command("rollout", "resume")
        command("node", "kill", LEADER)
        command("node", "start", LEADER)
        until("it has ended", lambda: rollout().get("state") not in (None, "running"))
    steps = command("operation", "show", str(rollout()["operation"]))
    assert rollout()["state"] == "finished" and "removing the temporary cell" in steps, steps
    all_run(named(9))
    equal(cells(), before)
    until("the build may write its formats", lambda: not on_trial())


@contextmanager
def supervisor(name, config):
    """Runs a process of this machine as a machine of Terraform would."""
    command("node", "stop", name)
    words = ["--data", Path(DATA, f"supervisor-{name}"), "--supervise", Path(DATA, config)]
    with open(Path(DATA, f"supervisor-{name}.log"), "w") as log, subprocess.Popen([f"{PROGRAMS}/bulkhead-host", *words], stdout=log, stderr=log) as running:
        try:
            yield
        finally:
            running.terminate()
    equal(running.returncode, 0)
    command("node", "start", name)


def status_for_worker(path, body=None):
    """The status of an API call with the workers' token."""
    api = tomllib.loads(Path(DATA, "control-plane.toml").read_text())["api"]
    headers = {"Authorization": f"Bearer {Path(DATA, 'worker.token').read_text().strip()}", "Content-Type": "application/json"}
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.load_verify_locations(f"{DATA}/tls/ca.crt")
    tls.load_cert_chain(f"{DATA}/tls/fleet.crt", f"{DATA}/tls/fleet.key")
    try:
        with urlopen(Request(f"https://{api}{path}", body and json.dumps(body).encode(), headers), context=tls) as answer:
            return answer.status
    except HTTPError as error:
        return error.code


def supervised():
    """The fleet has the cell t1 of Terraform, beside two of this machine."""
    for cell in ["c1", "c2"]:
        command("cell", "drain", cell)
        command("cell", "retire", cell, "--yes")

    def counts():
        status = json.loads(command("--json", "rollout", "status", fails=None) or "{}")
        return {build: len(names) for build, names in status.get("builds", {}).items()}

    with (
        supervisor(LEADER, "control-plane.toml"),
        supervisor("router-1", "router.toml"),
        supervisor("worker-1", "worker.toml"),
        another_build(1) as programs,
    ):
        until("all six servers report", lambda: counts() == {OWN: 6})
        equal(status_for_worker("/v1/servers/report", {"server": {"node": {"cell": "t1", "node": 2}}, "builds": []}), 403)
        equal(status_for_worker("/v1/cells"), 401)
        with tenants():
            command("rollout", "start", "--build", programs, "--bake-seconds", "0", "--requests", "10")
            equal(counts(), {named(1): 6})
            assert "removing the temporary cell" in command("operation", "show", str(rollout()["operation"]))
            command("rollout", "rollback")
            equal(counts(), {OWN: 6})


globals()[CASE]()
