"""Gives each test a directory, and removes the files and processes that the test leaves behind."""

import contextlib
import ctypes
import fcntl
import os
import resource
import shutil
import tempfile
import time
from pathlib import Path

import psutil
import pytest
from support.tools import REPOSITORY

TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
MEMORY_DIRECTORY = "/dev/shm"
MEMORY_BYTES_MIN = 12 << 30
PR_SET_CHILD_SUBREAPER = 36


def programs_directory():
    return Path(os.environ.get("BULKHEAD_BIN_DIR", TARGET / "test/debug")).resolve()


def run_directory():
    """The directory that all workers of this run share."""
    return Path(os.environ["E2E_RUN_DIRECTORY"])


def is_worker(config):
    return hasattr(config, "workerinput")


def can_use_memory():
    """A process that is killed keeps its page cache, so a disk would only make these tests slower."""
    if "TMPDIR" in os.environ or not os.access(MEMORY_DIRECTORY, os.W_OK):
        return False
    free_bytes = min(shutil.disk_usage(MEMORY_DIRECTORY).free, psutil.virtual_memory().available)
    return free_bytes >= MEMORY_BYTES_MIN and not os.statvfs(MEMORY_DIRECTORY).f_flag & os.ST_NOEXEC


def pytest_configure(config):
    if is_worker(config):
        return
    directory = tempfile.mkdtemp(prefix="e2e-", dir=MEMORY_DIRECTORY if can_use_memory() else None)
    # Some tests run servers as other users.
    os.chmod(directory, 0o711)
    os.environ["E2E_RUN_DIRECTORY"] = directory
    config.add_cleanup(lambda: shutil.rmtree(directory))


@contextlib.contextmanager
def lock(name, shared=False):
    """Holds a lock against the other workers."""
    with open(run_directory() / f"{name}.lock", "w") as file:
        fcntl.flock(file, fcntl.LOCK_SH if shared else fcntl.LOCK_EX)
        yield


def adopt_orphans(enabled):
    """Makes this process the parent of the daemons that its children start."""
    if ctypes.CDLL(None, use_errno=True).prctl(PR_SET_CHILD_SUBREAPER, int(enabled), 0, 0, 0):
        raise OSError(ctypes.get_errno(), "prctl failed")


def kill_descendants():
    # Killing a child turns its own children into children of this process.
    for _ in range(100):
        children = psutil.Process().children()
        if not children:
            return
        for child in children:
            with contextlib.suppress(psutil.NoSuchProcess):
                child.kill()
        psutil.wait_procs(children, timeout=1)
    raise AssertionError(f"these processes did not exit: {children}")


def cpu_seconds():
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


@pytest.fixture(autouse=True)
def scratch(request, turn, monkeypatch):
    """An empty directory, which is also the test's TMPDIR. Records the time that the test and its processes take."""
    directory = Path(tempfile.mkdtemp(prefix="", dir=run_directory()))
    directory.chmod(0o711)
    monkeypatch.setenv("TMPDIR", str(directory))
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    adopt_orphans(True)
    started_at = time.monotonic()
    cpu_before = cpu_seconds()

    yield directory

    kill_descendants()
    shutil.rmtree(directory)
    request.node.user_properties += [("wall", time.monotonic() - started_at), ("cpu", cpu_seconds() - cpu_before)]
