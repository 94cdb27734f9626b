"""Compares `bulkhead server` with a single-drive MinIO on the same disk, and prints a Markdown table.

A failed request is an error, but a slow result is not. docs/reference/benchmarks.md describes the method.
"""

import argparse
import contextlib
import http.client
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path
from statistics import geometric_mean, median

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/e2e"))

import psutil
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from measure import MIB, alternately, run
from support.fleet import DEADLINE_SECONDS, new_client, reserve_ports
from support.processes import http_request
from support.standalone import ROOT_PASSWORD, ROOT_USER, ROOT_VARIABLES

POLL_SECONDS = 0.005
IDLE_SECONDS = 5
# For each object size: the number of clients, and the number of objects that are listed and that each window deletes.
SIZES = {"4 KiB": (16, 1000), "64 KiB": (16, 1000), "1 MiB": (16, 250), "16 MiB": (4, 24)}
OPERATIONS = ("PUT", "GET", "LIST", "DELETE")


class Server:
    """Bulkhead or MinIO. Both take the same command line and variables."""

    def __init__(self, name, program, directory, port):
        self.name = name
        self.data = directory / name
        self.log = directory / f"{name}.log"
        self.address = f"127.0.0.1:{port}"
        self.command = [program, "server", self.data, "--address", self.address, "--console-address", f"127.0.0.1:{port + 1}"]
        self.env = ROOT_VARIABLES | {"PATH": os.environ["PATH"], "HOME": directory, "MINIO_UPDATE": "off"}
        self.process = None

        keys = {"aws_access_key_id": ROOT_USER, "aws_secret_access_key": ROOT_PASSWORD}
        config = Config(retries={"total_max_attempts": 1}, proxies={})
        self.s3 = new_client("s3", endpoint_url=f"http://{self.address}", config=config, **keys)

    def is_ready(self):
        try:
            status, _ = http_request(self.address, "GET", "/minio/health/ready")
            return status == 200 and "Buckets" in self.s3.list_buckets()
        except (OSError, http.client.HTTPException, BotoCoreError, ClientError):
            return False

    @contextlib.contextmanager
    def running(self, keep_data=False):
        """Runs the server, and yields the seconds that it took to become ready."""
        if not keep_data and self.data.exists():
            shutil.rmtree(self.data)
        # Earlier writes and deletions must not slow this server's syncs.
        os.sync()

        started_at = time.monotonic()
        with self.log.open("w") as log:
            self.process = subprocess.Popen(self.command, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            while not self.is_ready():
                is_starting = self.process.poll() is None and time.monotonic() < started_at + DEADLINE_SECONDS
                assert is_starting, f"{self.name} did not start:\n{self.log.read_text()[-2000:]}"
                time.sleep(POLL_SECONDS)
            yield time.monotonic() - started_at
        finally:
            self.process.terminate()
            try:
                self.process.wait(DEADLINE_SECONDS)
            finally:
                self.process.kill()

    def compare_options(self, side):
        """The options that make this server side `a` or `b` of `bulkhead-loadtest compare`."""
        values = {"name": self.name, "access-key-id": ROOT_USER, "secret-access-key": ROOT_PASSWORD, "pids": self.process.pid}
        return [f"--{side}=http://{self.address}", *(f"--{side}-{name}={value}" for name, value in values.items())]


def measure_empty_server(server):
    with server.running() as first_start:
        time.sleep(IDLE_SECONDS)
        memory = psutil.Process(server.process.pid).memory_info().rss
        disk = int(run("du", "--summarize", "--block-size=1", server.data).split()[0])
    with server.running(keep_data=True) as restart:
        return {"First start, s": first_start, "Restart, s": restart, "Idle memory, MiB": memory / MIB, "Disk when empty, MB": disk / 1e6}


def empty_server_rows(servers, rounds):
    # An unmeasured start reads each program into the page cache.
    for server in servers:
        with server.running():
            pass

    samples = defaultdict(lambda: {server: [] for server in servers})
    for number in range(2 * rounds):
        for server in alternately(servers, number):
            for title, value in measure_empty_server(server).items():
                samples[title][server].append(value)

    for title, by_server in samples.items():
        ours, theirs = map(median, by_server.values())
        yield title, f"{ours:,.2f}", f"{theirs:,.2f}", f"{ours / theirs:,.2f}"


def compare_rates(servers, size, options, directory):
    """Returns the result of `bulkhead-loadtest compare` for each operation."""
    clients, count = SIZES[size]
    results = directory / "compare.json"
    values = dict.fromkeys(("sizes", "list-size", "delete-size"), size.replace(" ", ""))
    values |= {"clients": clients, "list-keys": count, "delete-keys": count, "operations": ",".join(OPERATIONS).lower()}
    values |= {"rounds": options.rounds, "seconds": options.seconds, "json": results}

    ours, theirs = servers
    with ours.running(), theirs.running():
        command = [options.programs / "bulkhead-loadtest", "compare", *ours.compare_options("a"), *theirs.compare_options("b")]
        subprocess.run([*command, *(f"--{name}={value}" for name, value in values.items())], check=True, stdout=sys.stderr)
    return dict(zip(OPERATIONS, json.loads(results.read_text()), strict=True))


def rate_columns(comparison):
    """Returns the two rates and their ratio, or None if a request failed or a window had no result."""
    sides = comparison["a"], comparison["b"]
    ratio = comparison["ratio"]
    if not ratio or any(window["errors"] for windows in sides for window in windows):
        return None

    rates = (geometric_mean(window["per_second"] for window in windows) for windows in sides)
    return *(f"{rate:,.0f}" for rate in rates), f"{ratio['ratio']:.2f} ({ratio['low']:.2f} to {ratio['high']:.2f})"


def failures(windows):
    counts = sum((Counter(window["errors"]) for window in windows), Counter())
    return ", ".join(f"{count:,} times {error}" for error, count in counts.items())


def measure(options, minio, directory):
    """Returns the rows of the table."""
    port, guard = reserve_ports()
    with guard:
        servers = [Server("Bulkhead", options.programs / "bulkhead", directory, port), Server("MinIO", minio, directory, port + 2)]
        rows = list(empty_server_rows(servers, options.rounds))
        comparisons = {size: compare_rates(servers, size, options, directory) for size in SIZES}

    for operation in OPERATIONS:
        for size, by_operation in comparisons.items():
            comparison = by_operation[operation]
            columns = rate_columns(comparison) or (failures(comparison["a"]), failures(comparison["b"]), "invalid")
            rows.append((f"{operation} {size}, {comparison['unit']}/s", *columns))
    return rows


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", type=Path, help="directory with the programs to measure")
    parser.add_argument("--rounds", type=int, default=3, help="each round measures both servers twice")
    parser.add_argument("--seconds", type=float, default=2, help="length of each measurement of PUT, GET and LIST")
    parser.add_argument("--disk", type=Path, default=Path.home() / ".cache/bulkhead/benchmarks", help="directory for temporary data")
    options = parser.parse_args()
    if options.rounds < 1 or options.seconds <= 0:
        parser.error("--rounds and --seconds must be positive")
    minio = shutil.which("minio") or sys.exit("minio is not on the PATH; conda-forge has it, as minio-server")

    options.disk.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="standalone-", dir=options.disk.resolve()) as directory:
        rows = measure(options, minio, Path(directory))

    print("| Measurement | Bulkhead | MinIO | Ratio |\n|---|--:|--:|--:|")
    for row in rows:
        print(f"| {' | '.join(row)} |")
    if any(row[-1] == "invalid" for row in rows):
        sys.exit("Some measurements are invalid, because requests failed or none finished in time.")


if __name__ == "__main__":
    main()
