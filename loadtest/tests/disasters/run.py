"""Runs the disaster tests: run.py PROGRAMS [PART_OF_A_NAME ...]

A test is a function `test_*(fleet)` in a file `test_*.py` of this directory. Each test gets a fleet of its own.
"""

import importlib
import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from fleet import Fleet

# The tests mostly wait for their fleets.
AT_ONCE = int(os.environ.get("DISASTERS_AT_ONCE", "3"))


def find(directory, parts):
    for file in sorted(directory.glob("test_*.py")):
        for name, test in vars(importlib.import_module(file.stem)).items():
            if name.startswith("test_") and (not parts or any(part in f"{file.stem}.{name}" for part in parts)):
                yield test


def why(test, error):
    """The failing line and the exception, in two lines for the summary of `.ci/test`."""
    frames = traceback.extract_tb(error.__traceback__)
    frames = [frame for frame in frames if Path(frame.filename).name.startswith("test_")] or frames[:1]
    places = " > ".join(f"{Path(frame.filename).name}:{frame.lineno}" for frame in frames)
    text = " ".join(f"{type(error).__name__}: {error}".split())
    text = text if len(text) <= 550 else f"{text[:200]} ... {text[-350:]}"
    return f"why: {test.__name__} at {places}: {frames[-1].line}\nwhy:   {text}"


def run(programs, test):
    """Prints the result in the format of `cargo test`. Returns whether the test passed."""
    began, fleet, report = time.monotonic(), Fleet(programs), ""
    try:
        fleet.up(getattr(test, "blueprint", {}), *getattr(test, "dev_options", ()))
        test(fleet)
    except Exception as error:  # noqa: BLE001 (any error fails the test)
        report = "\n".join(["", *fleet.transcript[-20:], fleet.logs(), traceback.format_exc(), why(test, error)])
    finally:
        fleet.down()
    print(f"test {test.__name__} ... {'FAILED' if report else 'ok'} ({time.monotonic() - began:.1f} s){report}", flush=True)
    return not report


def main(directory, programs, *parts):
    tests = list(find(directory, parts))
    if not tests:
        sys.exit(f"no test matches {parts}")
    with ThreadPoolExecutor(AT_ONCE) as pool:
        passed = list(pool.map(lambda test: run(programs, test), tests))
    sys.exit(0 if all(passed) else 1)


if __name__ == "__main__":
    main(Path(__file__).parent, *sys.argv[1:])
