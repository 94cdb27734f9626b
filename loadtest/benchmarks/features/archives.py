"""Measures `bulkhead archive`: against restic, and its memory use."""

import filecmp
import shutil
import tempfile
import time
from collections import defaultdict
from pathlib import Path

import inputs
from buckets import tenant
from measure import (
    alternately,
    compare,
    counting_relay,
    environment,
    run,
    seconds,
    server_memory,
)


class Archives:
    """The client, with an account of its own. `port` is the router's or a relay's."""

    def __init__(self, fleet, bucket):
        self.account, self.bucket, self.port = tenant(fleet, bucket), bucket, fleet.port
        self.created = 0

    def run(self, *words):
        """Returns the client's peak resident memory in MiB. A direct child of this process would inherit its peak."""
        report = Path(self.account.fleet.dir, "peak")
        command = [f"{self.account.fleet.programs}/bulkhead", "archive", *words, "--endpoint-url", f"http://127.0.0.1:{self.port}"]
        run("time", "--format=%M", f"--output={report}", *command, env=environment(self.account))
        return int(report.read_text()) >> 10

    def back_up(self, directory):
        self.created += 1
        return self.run("create", directory, f"s3://{self.bucket}/archives/{self.created}")

    def restore(self, directory):
        return self.run("restore", f"s3://{self.bucket}/archives/{self.created}", directory)


class Restic:
    """restic with its default settings, in an ordinary bucket."""

    def __init__(self, fleet, bucket):
        self.account, self.bucket, self.port = fleet.account(bucket), bucket, fleet.port
        self.account.bucket(bucket)
        self.run("init")

    def run(self, *words, **more):
        env = environment(self.account) | {"RESTIC_PASSWORD": "benchmark"}
        run("restic", "--quiet", "--repo", f"s3:http://127.0.0.1:{self.port}/{self.bucket}", *words, env=env, **more)

    def back_up(self, directory):
        self.run("backup", ".", cwd=directory)

    def restore(self, directory):
        self.run("restore", "latest", "--target", directory)


def scratch():
    """A temporary directory in memory, so that the client's files do not compete with the fleet for the disk."""
    return tempfile.TemporaryDirectory(dir="/dev/shm")


def check_out(version, directory):
    """Makes the directory equal to a version of the tree. Like Git, leaves unchanged files alone."""
    present, wanted = set(inputs.files(directory)), set(inputs.files(version))
    for name in present - wanted:
        (directory / name).unlink()
    for name in wanted:
        if name not in present or not filecmp.cmp(version / name, directory / name, shallow=False):
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(version / name, directory / name)


def assert_equal(directory, restored):
    run("diff", "--recursive", "--brief", "--no-dereference", directory, restored)


def against_restic(fleet, options):
    print(run("restic", "version").strip(), "on", (inputs.trees() / "description").read_text())
    with scratch() as place:
        compare_clients(fleet, options, Path(place, "tree"))


def compare_clients(fleet, options, tree):
    versions = {"First backup": inputs.trees() / "1" / options.subtree, "Second backup": inputs.trees() / "2" / options.subtree}
    times = defaultdict(lambda: defaultdict(list))
    shutil.copytree(versions["First backup"], tree, symlinks=True)
    # Busy cells close to new accounts, so all accounts are created first.
    numbers = range(1 + (4 if options.rounds is None else options.rounds))
    rounds = [{kind: kind(fleet, f"{kind.__name__.lower()}-{number}") for kind in alternately([Archives, Restic], number)} for number in numbers]
    # The relay takes CPU time, so round 0 counts bytes and only the other rounds are timed.
    for number, clients in enumerate(rounds):
        for step, version in versions.items():
            check_out(version, tree)
            for kind, client in clients.items():
                if number:
                    times[step][kind].append(seconds(client.back_up, tree))
                    continue
                with counting_relay(fleet.port) as (client.port, counts):
                    client.back_up(tree)
                print(f"{step}, {kind.__name__.lower()}: {counts['sent']:,} bytes sent, {counts['received']:,} received")
        for kind, client in clients.items() if number else ():
            with scratch() as restored:
                times["Restore"][kind].append(seconds(client.restore, restored))
                assert_equal(tree, restored)
    for step, took in times.items():
        compare(f"{step} against restic, seconds", took[Archives], took[Restic])


def memory(fleet, prepare, size, unit):
    """Backs up and restores a tenth of the size and then the full size, which shows whether memory grows with the input."""
    print(f"Idle: {server_memory(fleet)}")
    for amount, client in [(amount, Archives(fleet, f"memory-{amount}")) for amount in (size // 10, size)]:
        with scratch() as directory, scratch() as restored:
            prepare(Path(directory), amount)
            for step in ("first backup", "second backup", "restore"):
                began = time.monotonic()
                peak = client.restore(restored) if step == "restore" else client.back_up(directory)
                print(f"{amount:,} {unit}, {step}: {time.monotonic() - began:.0f} s; client {peak} MiB, {server_memory(fleet)}")
            assert_equal(directory, restored)


def large_file(fleet, options):
    memory(fleet, inputs.sparse_file, options.large_mib, "MiB")


def many_files(fleet, options):
    memory(fleet, inputs.small_files, options.files, "files")
