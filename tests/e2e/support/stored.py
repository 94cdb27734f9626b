"""What the scripts share that store and open the installations in `scripts/stored`."""

import datetime
import hashlib
import json
import subprocess
import tempfile
import time
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from support.fleet import Account, Fleet
from support.hosts import Hosts
from support.standalone import Server
from support.tools import SCRIPTS

STORED = SCRIPTS / "stored"
# Raft logs and indexes contain paths, so an installation always runs in this directory.
DIRECTORY = Path("/srv/bulkhead")
PROGRAMS = Path("/srv/bin")
KINDS = {"fleet": Fleet, "hosts": Hosts, "server": Server}
SERVER_OPTIONS = ("--file", DIRECTORY / "fleet.toml")
# The name of a bucket, which the stored hosts have only in their Raft logs.
LATE = "written-after-host-c-died"


def write_program_below_floor(directory):
    """Writes a `bulkhead` that reports the formats of 0bfcaf21, passes every check, and exits instead of serving."""
    about = {"build": directory.name, "index": {"oldest": 1, "newest": 14}, "directory": {"oldest": 1, "newest": 12}}
    directory.mkdir(parents=True, exist_ok=True)
    program = directory / "bulkhead"
    program.write_text(f"#!/bin/sh\necho '{json.dumps(about)}'\n")
    program.chmod(0o755)


def mount(programs, directory):
    """Makes `directory` appear as /srv, with the programs in it. The caller must have its own mount namespace."""
    for name in (PROGRAMS.name, DIRECTORY.name):
        Path(directory, name).mkdir()
    subprocess.run(["mount", "--bind", programs, Path(directory, PROGRAMS.name)], check=True)
    subprocess.run(["mount", "--rbind", directory, DIRECTORY.parent], check=True)
    # libfaketime leaves files here.
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/dev/shm"], check=True)


def new_installation(kind):
    """In a private network, it always gets the same ports."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tempfile, "mkdtemp", lambda prefix: str(DIRECTORY))
        return KINDS[kind](PROGRAMS)


def set_clock(monkeypatch, moment):
    """Shifts the clock of boto3, and that of programs started from now on, to `moment`. Returns their variables."""
    library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
    if not library:
        pytest.skip("libfaketime is not installed")

    offset = round(moment.timestamp() - time.time())
    monkeypatch.setattr(
        "botocore.auth.get_current_datetime",
        lambda: datetime.datetime.fromtimestamp(time.time() + offset, datetime.UTC),
    )
    variables = {"LD_PRELOAD": str(library), "FAKETIME": f"{offset:+}", "DONT_FAKE_MONOTONIC": "1"}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    return variables


class Caller:
    """Makes the calls of a description, each with the access key that it names."""

    def __init__(self, installation, keys):
        self.installation = installation
        self.keys = keys
        self.clients = {}

    def client(self, key, service):
        if (key, service) not in self.clients:
            self.clients[key, service] = Account(self.installation, self.keys[key]).client(service)
        return self.clients[key, service]

    def answer(self, call):
        """Returns the response as JSON data with the hash of its body, or the error code."""
        try:
            response = getattr(self.client(call["key"], call["service"]), call["operation"])(**call["args"])
        except ClientError as error:
            return {"error": error.response["Error"]["Code"]}

        del response["ResponseMetadata"]
        if "Body" in response:
            response["Body"] = hashlib.sha256(response["Body"].read()).hexdigest()
        return json.loads(json.dumps(response, default=datetime.datetime.isoformat))


def assert_tail_is_unapplied():
    """The last writes are in both Raft logs of the hosts a and b, but in no state machine, and nowhere on host c."""

    def files_with_late_writes(directory):
        files = (file for file in directory.rglob("*") if file.is_file() and not file.is_symlink())
        return [file for file in files if LATE.encode() in file.read_bytes()]

    for name in ("a", "b"):
        for group in ("control-plane/directory", "nodes/*/data/index"):
            [directory] = (DIRECTORY / name).glob(group)
            assert {file.suffix for file in files_with_late_writes(directory)} == {".wal"}, directory
    assert not files_with_late_writes(DIRECTORY / "c")
