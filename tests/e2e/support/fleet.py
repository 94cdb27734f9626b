"""A fleet in a temporary directory, its accounts, and the faults that tests inject."""

import datetime
import json
import math
import os
import re
import shutil
import socket
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
import botocore.config
import pytest
from botocore.exceptions import BotoCoreError, ClientError
from support.logs import find_logs, last_warnings
from support.tools import REPOSITORY, run_tool, script

BLUEPRINT = REPOSITORY / "blueprints" / "dev.toml"
# Small extents, and the shortest intervals that a blueprint allows.
TEST_BLUEPRINT = {"extent_bytes": 64 << 20, "grace_seconds": 10, "census_seconds": 10}
# Benchmarks keep the intervals of the blueprint `dev`.
DEV_TIMERS = {"grace_seconds": 60, "census_seconds": 60}
# A fleet uses 110 ports. The private clusters of `bulkhead-loadtest` begin at 20,000.
FIRST_PORTS = range(14_000, 19_800, 111)
# Only a failing test waits this long.
DEADLINE_SECONDS = 180
NEAR, FAR = "us-east-1", "eu-north"

os.environ["AWS_EC2_METADATA_DISABLED"] = "true"

SESSION = boto3.Session(region_name=NEAR)
SESSION_LOCK = threading.Lock()

blueprint = pytest.mark.blueprint
dev_options = pytest.mark.dev_options
# An idle cell uses CPU time too, so tests that never use a second cell do without it.
one_cell = dev_options("--one-cell")


class CommandFailed(Exception):
    """A command of the CLI exited with an error."""


def wait(what, condition, seconds=DEADLINE_SECONDS):
    """Polls until `condition` returns a true value, and returns that value. A failed request or command counts as false."""
    deadline = time.monotonic() + seconds
    pause = 0.1
    while True:
        try:
            if last := condition():
                return last
        except (BotoCoreError, ClientError, CommandFailed) as error:
            last = error
        assert time.monotonic() < deadline, f"timed out waiting for {what}; the last result was {last!r}"
        time.sleep(pause)
        # Many conditions start a process, so a long wait polls less often.
        pause = min(1.15 * pause, 1)


def new_client(service, **options):
    """Creates a boto3 client. All clients share one session, because each session parses the service models again."""
    with SESSION_LOCK:
        return SESSION.client(service, **options)


def code(error):
    return error.response["Error"]["Code"] if isinstance(error, ClientError) else type(error).__name__


def read(s3, bucket, key, **more):
    """Returns the bytes of an object, or the error code."""
    try:
        return s3.get_object(Bucket=bucket, Key=key, **more)["Body"].read()
    except (BotoCoreError, ClientError) as error:
        return code(error)


def moment():
    """Returns a whole second that is after all earlier requests and before all later ones."""
    second = math.ceil(time.time() + 0.1)
    wait("the next second", lambda: time.time() > second + 0.1)
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(second))


def compliance():
    """The arguments of a PUT that locks the version for a year."""
    until = datetime.datetime.now(datetime.UTC) + datetime.timedelta(days=365)
    return {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}


def reserve_ports():
    """Returns the first of 110 free ports, and a socket on the port after them that keeps other fleets away."""
    for first in FIRST_PORTS:
        try:
            guard = socket.create_server(("127.0.0.1", first + 110))
        except OSError:
            continue
        try:
            for port in range(first, first + 110):
                socket.create_server(("127.0.0.1", port)).close()
            return first, guard
        except OSError:
            guard.close()
    raise RuntimeError("no range of ports is free")


def set_table_keys(toml, table, values):
    """Adds or replaces keys in one table of a TOML document. A missing table is appended."""
    header = f"\n[{table}]"
    before, _, rest = toml.partition(header)
    body, separator, after = rest.partition("\n[")
    for key, value in values.items():
        body = re.sub(rf"\n{key} = .*", "", body) + f"\n{key} = {json.dumps(value)}\n"
    return before + header + body + separator + after


class Account:
    def __init__(self, fleet, created):
        self.fleet, self.id, self.key = fleet, created["account_id"], created
        self.s3 = self.client("s3")

    def client(self, service):
        config = botocore.config.Config(retries={"mode": "standard"}, read_timeout=30, s3={"addressing_style": "path"})
        keys = {"aws_access_key_id": self.key["access_key_id"], "aws_secret_access_key": self.key["secret_access_key"]}
        return new_client(service, endpoint_url=self.fleet.s3_url, config=config, **keys)

    def environment(self):
        """The variables that point an S3 client at this account."""
        return {
            "AWS_ENDPOINT_URL": self.fleet.s3_url,
            "AWS_ACCESS_KEY_ID": self.key["access_key_id"],
            "AWS_SECRET_ACCESS_KEY": self.key["secret_access_key"],
            "AWS_REGION": NEAR,
            "AWS_DEFAULT_REGION": NEAR,
        }

    def run(self, *command, env=None, **options):
        """Runs a client with this account's credentials. See `run_tool` for the options."""
        return run_tool(*command, home=self.fleet.dir, env=self.environment() | (env or {}), **options)

    def on(self, fleet):
        """The same account with the same access key in another fleet."""
        return Account(fleet, self.key)

    def cell(self):
        return self.fleet.json("account", "show", self.id)["cell"]

    def other_cell(self):
        return "c2" if self.cell() == "c1" else "c1"

    def bucket(self, name, versions=False, lock=False):
        self.s3.create_bucket(Bucket=name, **({"ObjectLockEnabledForBucket": True} if lock else {}))
        if versions:
            self.s3.put_bucket_versioning(Bucket=name, VersioningConfiguration={"Status": "Enabled"})

    def fill(self, bucket, count, size=300_000, prefix="k"):
        """Writes random objects, and returns their bytes by key."""
        bodies = {f"{prefix}{n}": os.urandom(size) for n in range(count)}
        for key, body in bodies.items():
            self.s3.put_object(Bucket=bucket, Key=key, Body=body)
        return bodies

    def assert_holds(self, bucket, bodies):
        """Waits until the bucket is served, then compares every object."""
        wait(f"bucket {bucket}", lambda: self.s3.head_bucket(Bucket=bucket))
        for key, body in bodies.items():
            found = read(self.s3, bucket, key)
            assert found == body, f"{bucket}/{key}: {found if isinstance(found, str) else 'other bytes'}"

    def replicate(self, source, to):
        """Replicates a bucket with its delete markers. Returns the ARN of the role."""
        iam = self.client("iam")
        trust = {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}, "Action": "sts:AssumeRole"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [trust]})
        role = iam.create_role(RoleName=source, AssumeRolePolicyDocument=policy)["Role"]["Arn"]
        iam.attach_role_policy(RoleName=source, PolicyArn="arn:aws:iam::aws:policy/AmazonS3FullAccess")
        rule = {"Status": "Enabled", "Priority": 1, "Filter": {}, "DeleteMarkerReplication": {"Status": "Enabled"}}
        rule["Destination"] = {"Bucket": f"arn:aws:s3:::{to}"}
        self.s3.put_bucket_replication(Bucket=source, ReplicationConfiguration={"Role": role, "Rules": [rule]})
        return role


class Fleet:
    """A control plane, a router, and the cells c1 and c2."""

    prints_commands = False

    def __init__(self, programs, port=None):
        self.programs = os.path.abspath(programs)
        self.port, self.port_guard = (port, None) if port else reserve_ports()
        self.dir = tempfile.mkdtemp(prefix="fleet-")
        self.data, self.backups, self.backup_key = (os.path.join(self.dir, name) for name in ("data", "backups", "backup.key"))
        self.transcript, self.others = [], []
        # Variables for every `bulkhead` command, and so for the servers that it starts.
        self.env = {}
        self.uses_cell_endpoint = os.environ.get("CELL_ENDPOINT") == "1"
        # With a cell endpoint, creating the first account points these at a node of its cell.
        self.s3_address, self.endpoint_node = f"127.0.0.1:{self.port}", None

    @property
    def s3_url(self):
        return f"http://{self.s3_address}"

    def write_blueprint(self, stem, values):
        """Writes a blueprint that differs from `dev` in `values`, and returns its directory.

        A dictionary sets keys in the table of that name. `base="dev-coded", name="dev"` starts from another blueprint.
        """
        values = dict(values)
        text, blueprints = BLUEPRINT.with_stem(values.pop("base", "dev")).read_text(), Path(self.dir, "blueprints")
        for name, value in (TEST_BLUEPRINT | values).items():
            if isinstance(value, dict):
                text = set_table_keys(text, name, value)
                continue
            text, found = re.subn(rf"^{name} = .*$", f"{name} = {json.dumps(value)}", text, flags=re.MULTILINE)
            assert found == 1, f"the blueprint has {found} keys named {name}"
        blueprints.mkdir(exist_ok=True)
        (blueprints / f"{stem}.toml").write_text(text)
        return blueprints

    def up(self, values, *options, certified=False):
        blueprints = self.write_blueprint("dev", values)
        if not certified:
            options += ("--uncertified",)
        self.greeting = self.run("dev", "up", "--port", self.port, "--blueprints", blueprints, *options).stdout

    def down(self):
        for other in self.others:
            other.down()
        self.run("dev", "down", check=False)
        shutil.rmtree(self.dir, ignore_errors=True)
        if self.port_guard:
            self.port_guard.close()

    def another(self):
        """Starts a second fleet, which is stopped with this one."""
        other = Fleet(self.programs)
        other.transcript = self.transcript
        self.others.append(other)
        other.up({})
        return other

    def logs(self):
        """The last warnings and errors of each process."""
        return "\n".join(f"{log}: {line}" for log in find_logs(self.data) for line in last_warnings(log))

    def command_prefix(self):
        """The words that make a command run on the fleet's machine."""
        return []

    def run(self, *words, check=True, env=None):
        """Runs `bulkhead`. Returns the finished process, whose `output` has both of its streams.

        Suggested commands keep their `--data` option only in `verbatim_output`.
        """
        command = [*self.command_prefix(), f"{self.programs}/bulkhead", "--data", self.data, *map(str, words)]
        env = os.environ | {"PATH": self.programs + os.pathsep + os.environ["PATH"]} | self.env | (env or {})
        streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
        done = subprocess.run(command, check=False, env=env, cwd=self.dir, timeout=2 * DEADLINE_SECONDS, **streams)
        done.verbatim_output = done.stdout + done.stderr
        suggestion = f"bulkhead --data {self.data} "
        done.stdout, done.stderr = (text.replace(suggestion, "bulkhead ") for text in (done.stdout, done.stderr))
        done.output = done.stdout + done.stderr
        entry = f"$ bulkhead {' '.join(map(str, words))} [{done.returncode}]\n{done.output.rstrip()[-1500:]}"
        if "--json" not in words and entry not in self.transcript[-1:]:
            self.transcript.append(entry)
            if self.prints_commands:
                print(entry, flush=True)
        if check and done.returncode:
            raise CommandFailed(entry)
        return done

    def fails(self, *words):
        """Runs a command that must exit with an error, and returns its output."""
        done = self.run(*words, check=False)
        assert done.returncode != 0, f"bulkhead {words} succeeded: {done.output}"
        return done.output

    def json(self, *words):
        return json.loads(self.run(*words, "--json").stdout)

    def addresses(self, process):
        return next(row["addresses"] for row in self.json("node", "list") if row["name"] == process)

    def choose_endpoint(self, cell):
        if self.uses_cell_endpoint and not self.endpoint_node:
            self.endpoint_node = f"{cell}-3"
            self.s3_address = self.addresses(self.endpoint_node)["endpoint"]

    def account(self, name, *options):
        options += ("--name", name, "--email", f"{name}@example.org", "--region", NEAR)
        created = self.json("account", "create", *options)
        self.choose_endpoint(created["cell"])
        account = Account(self, created)
        wait("the account's key", account.s3.list_buckets)
        return account

    def dev_account(self):
        """The account that `dev up` created."""
        variables = dict(re.findall(r"^export (\w+)=(.*)$", Path(self.data, "dev.env").read_text(), re.MULTILINE))
        key = {"access_key_id": variables["AWS_ACCESS_KEY_ID"], "secret_access_key": variables["AWS_SECRET_ACCESS_KEY"]}
        details = self.json("account", "show", "dev")
        self.choose_endpoint(details["cell"])
        return Account(self, key | {"account_id": details["account_id"]})

    def script(self, name, *case, **options):
        """Runs a case of a program in `scripts/` that takes the arguments PROGRAMS DATA CASE."""
        return self.dev_account().run(*script(name), self.programs, self.data, *case, **options)

    def loadtest(self, *words, **options):
        """Runs `bulkhead-loadtest`. Pass `--data` or `--private-cluster` to choose its fleet."""
        return run_tool(f"{self.programs}/bulkhead-loadtest", *words, home=self.dir, cwd=self.dir, **options)

    def has(self, account):
        return account.id in json.dumps(self.json("account", "list"))

    def purge(self, account):
        self.run("account", "delete", account.id, "--purge", "--now", "--yes")
        wait("the purge", lambda: not self.has(account))

    def nodes(self, verb, cell):
        """Kills, stops or starts the three nodes of a cell."""
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda n: self.run("node", verb, f"{cell}-{n}"), (1, 2, 3)))

    def control_plane(self, verb):
        self.run("node", verb, next(Path(self.data, "run").glob("control-plane*.json")).stem)

    def lose_directory(self):
        self.control_plane("kill")
        shutil.rmtree(os.path.join(self.data, "control-plane"))

    def standby(self, account):
        """Gives the account a standby in the cell c3 of a second region, which is stamped if necessary."""
        if all(cell["cell"] != "c3" for cell in self.json("cell", "list")):
            self.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)
        self.run("account", "regions", account.id, NEAR, FAR)
        self.run("account", "standby", "add", account.id, "--in", FAR, "--wait", DEADLINE_SECONDS)

    def caught_up(self):
        """Waits until every standby has all changes."""

        def follows(standby):
            return standby["state"] == "following" and standby.get("lag_changes") == 0

        wait("the standbys", lambda: all(map(follows, self.json("account", "standby"))))

    def backup_target(self):
        Path(self.backup_key).write_text(os.urandom(32).hex())
        os.mkdir(self.backups)
        self.run("backup", "target", self.backups, "--key-file", self.backup_key, "--drill-days", 0)

    def wait_for_copies(self, cell, at=200_000):
        """Returns the extents that have a chunk at this offset. The third copy is written in the background."""

        def has_chunk(extent):
            with extent.open("rb") as file:
                return any(os.pread(file.fileno(), 64, at))

        def copies():
            extents = list(filter(has_chunk, Path(self.data, "cells", cell).rglob("*.extent")))
            return len(extents) >= 3 and extents

        return wait(f"three extents of {cell} to have a chunk at {at}", copies)

    def damage(self, cell, at=200_000):
        """Overwrites some bytes of the first large chunk on every node of a cell."""
        for extent in self.wait_for_copies(cell, at):
            with extent.open("r+b") as file:
                os.pwrite(file.fileno(), b"damage" * 8, at)

    def objects(self, cell):
        """The number of objects in a cell, including those of copies."""
        lines = (line.split() for line in self.run("fleet").stdout.splitlines())
        return int(next(words for words in lines if words[:2] == [cell, "objects"])[-3])
