"""Measures time, memory and traffic, and prints comparisons."""

import contextlib
import json
import math
import os
import re
import socket
import socketserver
import statistics
import subprocess
import threading
import time
from pathlib import Path

MIB = 1 << 20
# Student's t for a 95% confidence interval, from 1 degree of freedom up. The last value is conservative for larger samples.
STUDENT = (12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26)


def run(*words, **more):
    """Returns the output of a command that must succeed."""
    done = subprocess.run(list(map(str, words)), check=False, capture_output=True, text=True, **more)
    assert done.returncode == 0, f"{' '.join(done.args)} exited with {done.returncode}: {done.stdout[-1000:]}{done.stderr[-2000:]}"
    return done.stdout


def environment(account):
    """The environment of a client, without the user's own profiles, proxies and caches."""
    return {
        "PATH": os.environ["PATH"],
        "HOME": f"{account.fleet.dir}/home-{account.id}",
        "AWS_ACCESS_KEY_ID": account.key["access_key_id"],
        "AWS_SECRET_ACCESS_KEY": account.key["secret_access_key"],
        "AWS_DEFAULT_REGION": account.s3.meta.region_name,
        "AWS_EC2_METADATA_DISABLED": "true",
    }


def seconds(work, *arguments, **more):
    began = time.monotonic()
    work(*arguments, **more)
    return time.monotonic() - began


def alternately(sides, number):
    """The order of the sides in the round with this number."""
    return list(sides)[:: -1 if number % 2 else 1]


def compare(title, ours, theirs):
    """Prints the medians of paired measurements, and the geometric mean of their ratios with its 95% confidence interval."""
    logs = [math.log(one / other) for one, other in zip(ours, theirs, strict=True)]
    mean = statistics.mean(logs)
    line = f"{title}: {statistics.median(ours):,.2f} against {statistics.median(theirs):,.2f}, ratio {math.exp(mean):.2f}"
    if len(logs) > 1:
        margin = STUDENT[: len(logs) - 1][-1] * statistics.stdev(logs) / math.sqrt(len(logs))
        line += f" ({math.exp(mean - margin):.2f} to {math.exp(mean + margin):.2f})"
    print(line)


def server_memory(fleet):
    """Describes the peak resident memory of the largest node and of the router since they started."""

    def peak(pattern):
        pids = [json.loads(file.read_text())["pid"] for file in Path(fleet.data, "run").glob(pattern)]
        return max(int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) for pid in pids) >> 10

    return f"node {peak('c[0-9]*.json')} MiB, router {peak('router*.json')} MiB"


@contextlib.contextmanager
def counting_relay(port):
    """Relays TCP connections to a local port. Yields the relay's port and the byte counts, which are complete after the block."""
    counts, lock = {"sent": 0, "received": 0}, threading.Lock()

    def forward(source, sink, direction):
        # A client that exits may reset its connections. Its exit status reports any real failure.
        with contextlib.suppress(ConnectionError):
            while data := source.recv(MIB):
                with lock:
                    counts[direction] += len(data)
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)

    def relay(client, _address, _server):
        with socket.create_connection(("127.0.0.1", port)) as server:
            responses = threading.Thread(target=forward, args=(server, client, "received"))
            responses.start()
            forward(client, server, "sent")
            responses.join()

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), relay) as listener:
        listener.socket.listen(128)
        threading.Thread(target=listener.serve_forever, args=(0.05,)).start()
        try:
            yield listener.server_address[1], counts
        finally:
            listener.shutdown()
