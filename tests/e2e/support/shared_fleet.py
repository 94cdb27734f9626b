"""The fleet of the tests that are marked `shared`. The first such test starts it, and the end of the run stops it."""

import subprocess
from pathlib import Path

import pytest
from support.fleet import Fleet
from support.workspace import (
    adopt_orphans,
    is_worker,
    lock,
    programs_directory,
    run_directory,
)

# More than the tests can send, so that their load neither throttles an account nor closes a cell.
RATES = {"puts_per_second": 20_000, "gets_per_second": 100_000, "lists_per_second": 2_000, "bytes_per_second": 1 << 30}


def data_directory():
    return run_directory() / "shared" / "data"


def start():
    """Starts the fleet so that it outlives the current test, and returns its port."""
    fleet = Fleet(programs_directory())
    fleet.data = str(data_directory())
    fleet.dir = str(data_directory().parent)
    Path(fleet.dir).mkdir(exist_ok=True)
    adopt_orphans(False)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TMPDIR", fleet.dir)
            fleet.up(RATES)
    finally:
        adopt_orphans(True)
        fleet.port_guard.close()
    return fleet.port


def connect():
    port_file = run_directory() / "shared.port"
    with lock("shared"):
        if not port_file.exists():
            port_file.write_text(str(start()))
    fleet = Fleet(programs_directory(), port=int(port_file.read_text()))
    fleet.data = str(data_directory())
    return fleet


def pytest_unconfigure(config):
    if not is_worker(config) and data_directory().exists():
        command = [programs_directory() / "bulkhead", "dev", "down", "--data", data_directory()]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)
