"""Measures the first copy of a standby whose source cell is 100 ms away. Wrong data is an error, but a slow result is not.

loadtest/benchmarks/README.md describes the method.
"""

import argparse
import json
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/e2e"))

from buckets import get, put, request
from measure import MIB, alternately, compare, run, seconds
from support.fleet import DEV_TIMERS, FAR, NEAR, Account, Fleet, wait

# At the declared rates of `dev`, the load would close the cells to new accounts and standbys.
BLUEPRINT = {"chunk_bytes": MIB, "puts_per_second": 4_000, "gets_per_second": 100_000, "bytes_per_second": 4 << 30, "bytes": 200 << 30}
LARGE_MIB = 8


def parallel(clients, work, count):
    with ThreadPoolExecutor(clients) as pool:
        list(pool.map(work, range(count)))


class Source:
    """An account with `count` equal objects."""

    def __init__(self, fleet, name, size, count):
        self.fleet, self.name, self.body, self.count = fleet, name, os.urandom(size), count
        self.account = wait("an open cell", lambda: fleet.account(name))
        self.account.bucket(name)
        fleet.run("account", "regions", self.account.id, NEAR, FAR)

    def fill(self):
        parallel(8, lambda number: put(self.account, f"{self.name}/{number}", self.body), self.count)

    def standbys(self):
        return [one for one in self.fleet.json("account", "standby") if one["account_id"] == self.account.id]

    def copy_to_standby(self):
        """Returns the seconds from adding a standby until it has caught up, and removes it."""
        wait("room for a standby", lambda: self.fleet.run("account", "standby", "add", self.account.id, "--in", FAR, "--wait=0"))
        began = time.monotonic()
        took = wait("the first copy", lambda: any(one["state"] == "following" for one in self.standbys()) and time.monotonic() - began)
        self.fleet.run("account", "standby", "remove", self.account.id, "c3")
        wait("the removal of the standby", lambda: not self.standbys())
        return took

    def copy_with_s3(self, target, clients):
        def copy(number):
            with request(self.account, "GET", f"{self.name}/{number}") as response:
                put(target, f"plain/{number}", response.read())

        took = seconds(parallel, clients, copy, self.count)
        get(target, "plain/0", self.body)
        return took


def start(fleet):
    fleet.up(DEV_TIMERS | BLUEPRINT)
    fleet.run("cell", "stamp", "--name", "c3", "--blueprint", "dev", "--region", FAR)


def fill_and_delay(sources, flaw):
    """Fills the accounts of one fleet, and restarts their cells with a delay. `far` delays transfer calls, and `slow` also S3 requests."""
    fleet = sources[0].fleet
    for source in sources:
        source.fill()
    build = json.loads(run(f"{fleet.programs}/bulkhead", "about"))["build"]
    nodes = [f"{cell}-{number}" for cell in {source.account.cell() for source in sources} for number in (1, 2, 3)]
    fleet.run("node", "kill", *nodes)
    fleet.run("node", "start", *nodes, env={"BULKHEAD_FLAWS": f"{build}={flaw}"})
    for source in sources:
        wait("the source cell", source.account.s3.list_buckets)


def alternate(title, amount, sides, rounds):
    rates = {side: [] for side in sides}
    for number in range(rounds):
        for side in alternately(sides, number):
            rates[side].append(amount / sides[side]())
            print(f"  {title}, {side}: {rates[side][-1]:,.0f}")
    if len(sides) == 2:
        compare(f"{title}, {' against '.join(sides)}", *rates.values())


def measure(fleet, options):
    start(fleet)
    target = Account(fleet, fleet.json("account", "create", "--name", "plain", "--email", "plain@example.org", "--region", FAR))
    wait("the account's key", target.s3.list_buckets)
    target.bucket("plain")
    large = Source(fleet, "large", LARGE_MIB * MIB, options.large_mib // LARGE_MIB)
    small = Source(fleet, "small", 4096, options.small_objects)
    fill_and_delay([large, small], f"slow:{options.delay_ms}")
    sides = {"standby": large.copy_to_standby, "GET and PUT": lambda: large.copy_with_s3(target, options.clients)}
    alternate(f"MiB/s with objects of {LARGE_MIB} MiB", large.count * LARGE_MIB, sides, options.rounds)

    sides = {"this build": small.copy_to_standby}
    if options.previous:
        fleet.others.append(previous := Fleet(options.previous))
        start(previous)
        before = Source(previous, "small", 4096, small.count)
        fill_and_delay([before], f"far:{options.delay_ms}")
        sides["previous build"] = before.copy_to_standby
    alternate("Objects of 4 KiB per second", small.count, sides, options.rounds)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", help="directory with the programs to measure")
    parser.add_argument("--previous", help="directory with the programs of an earlier build, to compare small objects with")
    parser.add_argument("--rounds", type=int, default=2, help="measurements of each side")
    parser.add_argument("--delay-ms", type=int, default=100, help="round-trip time to the source cell")
    parser.add_argument("--large-mib", type=int, default=1024, help="total size of the large objects")
    parser.add_argument("--small-objects", type=int, default=10_000, help="number of objects of 4 KiB")
    parser.add_argument("--clients", type=int, default=8, help="clients of the copy with GET and PUT")
    options = parser.parse_args()
    fleet = Fleet(options.programs)
    try:
        measure(fleet, options)
    except Exception:
        print(fleet.logs(), file=sys.stderr)
        raise
    finally:
        fleet.down()


if __name__ == "__main__":
    main()
