"""Measures deduplication, archives and copies. Each part has a new fleet. Wrong data is an error, but a slow result is not.

loadtest/benchmarks/README.md describes the method.
"""

import argparse
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/e2e"))

import archives
import buckets
import inputs
from support.fleet import DEV_TIMERS, Fleet

PARTS = {
    "sizes": buckets.sizes,
    "put": buckets.puts,
    "get": buckets.gets,
    "ordinary": buckets.ordinary,
    "copy": buckets.copies,
    "restic": archives.against_restic,
    "large-object": buckets.large_object,
    "large-file": archives.large_file,
    "many-files": archives.many_files,
}


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("programs", help="directory with the programs to measure")
    parser.add_argument("parts", nargs="+", choices=PARTS, help="measurements to run")
    parser.add_argument("--previous", help="directory with the programs of an earlier build, for `ordinary`")
    parser.add_argument("--rounds", type=int, help="measurements of each side, instead of the part's own number; with 0, `restic` only counts bytes")
    parser.add_argument("--clients", type=int, default=4, help="clients of `put` and `get`; `ordinary` has four times as many")
    parser.add_argument("--object-mib", type=int, default=16, help="object size of `put`")
    parser.add_argument("--versions", type=int, default=inputs.DUMPS, choices=range(1, inputs.DUMPS + 1), metavar="N", help="versions that `get` writes")
    parser.add_argument("--copy-mib", type=int, default=5 << 10, help="object size of `copy`")
    parser.add_argument("--subtree", default=".", help="directory of the source tree that `restic` backs up")
    parser.add_argument("--large-mib", type=int, default=20 << 10, help="size of `large-object` and `large-file`")
    parser.add_argument("--files", type=int, default=1_000_000, help="number of files of `many-files`")
    # A cell's capacity counts logical bytes.
    parser.set_defaults(blueprint=DEV_TIMERS | {"bytes": 200 << 30, "objects": 10_000_000, "extent_bytes": 256 << 20})
    options = parser.parse_args()
    if "ordinary" in options.parts and not options.previous:
        parser.error("`ordinary` compares two builds; specify --previous")
    return options


def main():
    options = parse()
    for part in options.parts:
        began, fleet = time.monotonic(), Fleet(options.programs)
        try:
            fleet.up(options.blueprint)
            PARTS[part](fleet, options)
        except Exception:
            print(fleet.logs(), file=sys.stderr)
            raise
        finally:
            fleet.down()
        print(f"Finished {part} in {time.monotonic() - began:.0f} s\n")


if __name__ == "__main__":
    main()
