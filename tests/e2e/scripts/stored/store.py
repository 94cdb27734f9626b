"""Stores an installation that the programs of a release have written, as COMMIT-KIND.tar.xz and COMMIT-KIND.json.

Usage: store.py PROGRAMS DIRECTORY COMMIT KIND. The kinds are fleet, hosts and server. DIRECTORY must be empty, and on a
disk. Run it as root, with the Python of `.ci/clients`:

    PYTHONPATH=tests/e2e unshare --mount --pid --fork --mount-proc python tests/e2e/scripts/stored/store.py ...

Never store an installation again with a later build.
"""

import datetime
import json
import os
import subprocess
import sys

import contents
from support import stored
from support.fleet import wait
from support.logs import find_logs
from support.network import private_network
from support.standalone import ROOT_PASSWORD, ROOT_USER, ROOT_VARIABLES
from support.stored import DIRECTORY, LATE, SERVER_OPTIONS, STORED

SERVER_VARIABLES = ROOT_VARIABLES | {"MINIO_DEFAULT_BUCKETS": "assets:download,inbox:upload,plain"}
# The programs, RocksDB's text logs, and files that only reserve space.
OMITTED_FILES = ["*/builds/*/bulkhead", "*/LOG", "*/LOG.old.*", "*.extent.new", "*/start-room"]


def start(kind, installation):
    if kind == "server":
        installation.start(*SERVER_OPTIONS, variables=SERVER_VARIABLES)
        return

    if kind == "hosts":
        # The load test leaves its deleted data in the logs and extents.
        installation.init(bytes_per_second=4 << 10, overload_ms=1500)
    else:
        installation.up({})
    installation.run("apply", DIRECTORY / "fleet.toml")


def fill_root_account(recorder):
    root = recorder.installation.root()
    recorder.add_key("root", root.id, ROOT_USER, ROOT_PASSWORD)
    contents.write_objects(root.s3, "assets")
    recorder.record_buckets("root")


def state_machine_files():
    return {file for name in "ab" for pattern in ("[0-9]*.log", "*.sst") for file in (DIRECTORY / name).rglob(pattern)}


def stop_with_unapplied_tail(recorder, hosts, late):
    """Host c dies, and the others lose power after more writes. They sync their Raft logs, but not their state machines."""
    recorder.add_key("late", late.id, late.key["access_key_id"], late.key["secret_access_key"])
    hosts["c"].stop()
    wait("the other hosts", lambda: hosts.json("account", "list") and recorder.client("owner", "s3").list_buckets())
    sizes = {file: file.stat().st_size for file in state_machine_files()}

    wait("the control plane", lambda: late.s3.create_bucket(Bucket=LATE))
    late.s3.put_bucket_versioning(Bucket=LATE, VersioningConfiguration={"Status": "Enabled"})
    contents.write_objects(late.s3, LATE)
    late.s3.delete_object(Bucket=LATE, Key="copy")
    contents.create_identities(contents.Recorder(hosts), late)
    recorder.record_buckets("late")
    recorder.record_identities("late")

    hosts.stop()
    assert state_machine_files() == sizes.keys(), "a state machine has been flushed"
    for file, size in sizes.items():
        os.truncate(file, size)


def describe_fleet(installation):
    """The outputs of commands, without what changes by itself."""
    account_fields = ("account_id", "canonical_id", "display_name", "email", "cell", "state", "created_at", "quota", "regions")
    accounts = installation.json("account", "list")
    return [
        {"words": ["account", "show", account["account_id"]], "answer": {field: account[field] for field in account_fields}}
        for account in accounts
    ]


def pack(archive):
    for log in list(find_logs(DIRECTORY)):
        if log.is_file():
            log.unlink()
    exclusions = [f"--exclude={pattern}" for pattern in OMITTED_FILES]
    options = ["--sparse", "--sort=name", "--numeric-owner", "--use-compress-program=xz --lzma2=preset=4,dict=64MiB", *exclusions]
    subprocess.run(["tar", "--create", "--file", archive, "--directory", DIRECTORY, *options, "."], check=True)


def store(commit, kind):
    installation = stored.new_installation(kind)
    contents.write_fleet_file(DIRECTORY)
    start(kind, installation)

    second_account = installation.account("team-b") if kind == "hosts" else None
    recorder = contents.Recorder(installation)
    description = {"backed_up_calls": contents.fill_team(recorder)}
    installation.run("backup", "start", "team-a")
    description["commands"] = describe_fleet(installation)

    if kind == "hosts":
        stop_with_unapplied_tail(recorder, installation, second_account)
    elif kind == "server":
        fill_root_account(recorder)
        description["variables"] = SERVER_VARIABLES
        assert installation.stop() == 0
    else:
        installation.run("dev", "down")

    pack(STORED / f"{commit}-{kind}.tar.xz")
    if kind == "hosts":
        stored.assert_tail_is_unapplied()
    description |= {"calls": recorder.calls, "keys": recorder.keys, "time": datetime.datetime.now(datetime.UTC).isoformat()}
    (STORED / f"{commit}-{kind}.json").write_text(json.dumps(description) + "\n")


def main():
    programs, directory, commit, kind = sys.argv[1:]
    stored.mount(programs, directory)
    with private_network():
        store(commit, kind)


if __name__ == "__main__":
    main()
