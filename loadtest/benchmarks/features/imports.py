"""Compares `bulkhead import run` with `rclone copy` from MinIO into `bulkhead server`, and measures the importer's memory.

An incomplete copy is an error, but a slow result is not. Each copy goes into a new server.
"""

import argparse
import io
import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/e2e"))

from measure import MIB, alternately, compare, run, seconds
from standalone import Server
from support.fleet import reserve_ports
from support.standalone import ROOT_PASSWORD, ROOT_USER
from support.tools import CLIENTS

SMALL_BYTES = 4 << 10
MEMORY_TEST_BYTES = 100
OBJECTS_PER_DIRECTORY = 1000
POLL_SECONDS = 0.05


def fill_small(minio, bucket, count, size):
    """MinIO unpacks tar files, which is much faster than a request for each object."""
    minio.s3.create_bucket(Bucket=bucket)
    for first in range(0, count, OBJECTS_PER_DIRECTORY):
        body = io.BytesIO()
        with tarfile.open(fileobj=body, mode="w") as archive:
            for number in range(first, min(first + OBJECTS_PER_DIRECTORY, count)):
                member = tarfile.TarInfo(f"{first:09}/{number:09}")
                member.size = size
                member.mtime = int(time.time())
                archive.addfile(member, io.BytesIO(os.urandom(size)))
        metadata = {"snowball-auto-extract": "true"}
        minio.s3.put_object(Bucket=bucket, Key="objects.tar", Body=body.getvalue(), Metadata=metadata)


def fill_large(minio, bucket, count, size):
    minio.s3.create_bucket(Bucket=bucket)
    for number in range(count):
        minio.s3.put_object(Bucket=bucket, Key=f"{number:09}", Body=os.urandom(size))


def peak_memory_mib(command, env):
    """Reads the peak from /proc, because the one that `wait4` reports includes the memory of this process."""
    peak_kib = 0
    with subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=sys.stderr) as process:
        while process.poll() is None:
            if found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak_kib = int(found[1])
            time.sleep(POLL_SECONDS)
    assert process.returncode == 0, f"the importer exited with {process.returncode}"
    return peak_kib / 1024


class Benchmark:
    def __init__(self, options, minio, bulkhead, directory):
        self.options = options
        self.minio = minio
        self.bulkhead = bulkhead
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(directory),
            "BULKHEAD_SOURCE_ACCESS_KEY_ID": ROOT_USER,
            "BULKHEAD_SOURCE_SECRET_ACCESS_KEY": ROOT_PASSWORD,
        }
        for name, provider, server in (("MINIO", "Minio", minio), ("BULKHEAD", "Other", bulkhead)):
            remote = {"TYPE": "s3", "PROVIDER": provider, "ENDPOINT": f"http://{server.address}"}
            remote |= {"ACCESS_KEY_ID": ROOT_USER, "SECRET_ACCESS_KEY": ROOT_PASSWORD}
            self.env |= {f"RCLONE_CONFIG_{name}_{key}": value for key, value in remote.items()}

    def import_command(self, bucket):
        program = [self.options.programs / "bulkhead", "--data", self.bulkhead.data]
        options = ["--account", "root", "--bucket", bucket, "--no-identities", "--parallel", str(self.options.parallel)]
        return [*program, "import", "run", f"http://{self.minio.address}", *options]

    def rclone_options(self):
        parallel = self.options.transfers or self.options.parallel
        return [f"--transfers={parallel}", f"--checkers={parallel}", *shlex.split(self.options.rclone_options)]

    def rclone_command(self, bucket):
        return [self.options.rclone, "copy", f"minio:{bucket}", f"bulkhead:{bucket}", *self.rclone_options()]

    def assert_copied(self, bucket, count, size):
        pages = self.bulkhead.s3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
        sizes = [entry["Size"] for page in pages for entry in page.get("Contents", [])]
        assert sizes == [size] * count, f"{bucket} has {len(sizes)} objects with {sum(sizes)} bytes"

    def compare_rates(self, title, bucket, count, size, amount):
        """Prints how much of `amount` each program copies in a second, including its start."""
        commands = {"import": self.import_command(bucket), "rclone": self.rclone_command(bucket)}
        rates = {name: [] for name in commands}
        for number in range(self.options.rounds):
            for name in alternately(commands, number):
                with self.bulkhead.running():
                    rates[name].append(amount / seconds(run, *commands[name], env=self.env))
                    self.assert_copied(bucket, count, size)
        compare(title, rates["import"], rates["rclone"])

    def measure_memory(self, count):
        bucket = f"memory-{count}"
        fill_small(self.minio, bucket, count, MEMORY_TEST_BYTES)
        with self.bulkhead.running():
            for title in ("first pass", "pass without changes"):
                started_at = time.monotonic()
                peak = peak_memory_mib(self.import_command(bucket), self.env)
                print(f"{count:,} objects, {title}: peak memory {peak:.0f} MiB, {time.monotonic() - started_at:.1f} s")
            self.assert_copied(bucket, count, MEMORY_TEST_BYTES)

    def run(self):
        options = self.options
        version = run(options.rclone, "version", env=self.env).splitlines()[0]
        print(f"bulkhead import run --parallel={options.parallel} against {version} copy {shlex.join(self.rclone_options())}")

        if count := options.small_objects:
            fill_small(self.minio, "small", count, SMALL_BYTES)
            self.compare_rates(f"{count:,} objects of 4 KiB, objects/s", "small", count, SMALL_BYTES, count)
        if count := options.large_objects:
            mib = options.large_mib
            fill_large(self.minio, "large", count, mib * MIB)
            self.compare_rates(f"{count:,} objects of {mib} MiB, MiB/s", "large", count, mib * MIB, count * mib)
        for count in options.memory_objects:
            self.measure_memory(count)


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", type=Path, help="directory with the programs to measure")
    parser.add_argument("--rounds", type=int, default=4, help="measurements of each program for each size")
    parser.add_argument("--small-objects", type=int, default=5000, help="number of 4 KiB objects; 0 skips them")
    parser.add_argument("--large-objects", type=int, default=32, help="number of large objects; 0 skips them")
    parser.add_argument("--large-mib", type=int, default=64, help="size of the large objects")
    parser.add_argument("--memory-objects", type=int, nargs="*", default=[20_000, 200_000], help="bucket sizes at which memory is measured")
    parser.add_argument("--parallel", type=int, default=32, help="transfers that run at once in both programs")
    parser.add_argument("--transfers", type=int, help="another number of transfers for rclone")
    parser.add_argument("--rclone", type=Path, default=CLIENTS / "rclone/bin/rclone", help="the rclone program")
    parser.add_argument("--rclone-options", default="--metadata --fast-list", help="more options for `rclone copy`")
    parser.add_argument("--disk", type=Path, default=Path.home() / ".cache/bulkhead/benchmarks", help="directory for temporary data")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be positive")
    return options


def main():
    options = parse()
    program = shutil.which("minio") or sys.exit("minio is not on the PATH; conda-forge has it, as minio-server")
    options.disk.mkdir(parents=True, exist_ok=True)

    port, guard = reserve_ports()
    with guard, tempfile.TemporaryDirectory(prefix="imports-", dir=options.disk.resolve()) as name:
        directory = Path(name)
        bulkhead = Server("Bulkhead", options.programs / "bulkhead", directory, port)
        minio = Server("MinIO", program, directory, port + 2)
        with minio.running():
            Benchmark(options, minio, bulkhead, directory).run()


if __name__ == "__main__":
    main()
