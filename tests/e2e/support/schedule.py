"""Orders the queue: tests with their own fleet, then those that share one, then those that run alone.

Within each group, the longest tests start first. The shared fleet starts late because even an idle fleet uses CPU time.
"""

import contextlib
import csv
import fcntl
from pathlib import Path

import pytest
from support.workspace import TARGET, is_worker, lock

DURATIONS = Path(__file__).parents[1] / "durations.csv"
# `make test` holds this lock while it runs the simulations beside the queue.
BACKGROUND_LOCK = TARGET / "background.lock"
# A new test may be long, so it starts early.
NEW_TEST_SECONDS = 100


def has_marker(test, name):
    return test.get_closest_marker(name) is not None


def spread_load(tests, seconds):
    """Distributes the tests marked `load` evenly among the others, because they run one at a time."""
    progress = {}
    for is_load in (True, False):
        kind = [test for test in tests if has_marker(test, "load") == is_load]
        total = sum(seconds[test] for test in kind) or 1
        elapsed = 0
        for test in kind:
            progress[test] = elapsed / total
            elapsed += seconds[test]
    return sorted(tests, key=progress.get)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    with DURATIONS.open() as file:
        recorded = {row["test"]: float(row["wall_seconds"]) for row in csv.DictReader(file)}
    seconds = {test: recorded.get(test.nodeid, NEW_TEST_SECONDS) for test in items}
    items.sort(key=seconds.get, reverse=True)

    alone = [test for test in items if has_marker(test, "alone")]
    shared = [test for test in items if has_marker(test, "shared") and test not in alone]
    own = spread_load([test for test in items if test not in alone + shared], seconds)

    # xdist first hands two consecutive tests to each worker. Pair the longest tests with the shortest ones.
    workers = config.workerinput["workercount"] if is_worker(config) else 0
    for worker in range(min(workers, len(own) // 2)):
        own.insert(2 * worker + 1, own.pop())
    items[:] = own + shared + alone


def wait_for_simulations():
    if BACKGROUND_LOCK.exists():
        with BACKGROUND_LOCK.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH)


@pytest.fixture
def turn(request):
    """Waits until the test may run."""
    is_alone = has_marker(request.node, "alone")
    if is_alone:
        wait_for_simulations()
    # Several tests marked `load` at once would starve Raft's heartbeats.
    load_turn = lock("load") if has_marker(request.node, "load") else contextlib.nullcontext()
    with load_turn, lock("machine", shared=not is_alone):
        yield
