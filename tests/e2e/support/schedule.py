"""Orders the queue of tests: the longest first, and those that run alone last."""

import csv
import math
from pathlib import Path

import pytest
from support.workspace import is_worker, lock

DURATIONS = Path(__file__).parents[1] / "durations.csv"


def runs_alone(test):
    return test.get_closest_marker("alone") is not None


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    with DURATIONS.open() as file:
        seconds = {row["test"]: float(row["wall_seconds"]) for row in csv.DictReader(file)}
    # A new test may be long, so it starts early.
    items.sort(key=lambda test: (runs_alone(test), -seconds.get(test.nodeid, math.inf)))

    # xdist first hands two consecutive tests to each worker. Pair the longest tests with the shortest ones.
    workers = config.workerinput["workercount"] if is_worker(config) else 0
    concurrent = sum(not runs_alone(test) for test in items)
    for worker in range(min(workers, concurrent // 2)):
        items.insert(2 * worker + 1, items.pop(concurrent - 1))


@pytest.fixture
def turn(request):
    """Waits until the test may run."""
    with lock("machine", shared=not runs_alone(request.node)):
        yield
