"""A standalone server with few file descriptors, or on a file system without `fallocate`."""

import errno
import os
import resource
import signal
import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest
from support.files import MIB
from support.fleet import DEADLINE_SECONDS, wait
from support.namespaces import require_namespaces

pytestmark = pytest.mark.unstarted

BUCKET = "data"


def spawn_with_open_files(server, limit):
    server.spawn(preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit)))


def test_idle_connections_take_neither_the_files_of_a_server_nor_the_place_of_its_clients(server):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    spawn_with_open_files(server, 1024)
    wait("the server to be ready", server.ready_file.exists)

    with ExitStack() as stack:
        connections = []
        for number in range(1100):
            connections.append(stack.enter_context(socket.create_connection(("127.0.0.1", server.port))))
            if number % 2:
                connections[-1].sendall(b"GET / HTTP/1.1\r\nHost: unfinished")

        root = server.root()
        root.bucket(BUCKET)
        root.assert_holds(BUCKET, root.fill(BUCKET, 2, MIB, "object"))
        assert psutil.Process(server.process.pid).num_fds() < 512
        connections[0].settimeout(DEADLINE_SECONDS)
        assert connections[0].recv(1) == b""

    assert "1024 open files: 341 client connections" in server.logs()
    assert "Too many open files" not in server.logs()


def test_server_with_too_few_open_files_says_how_many_it_needs(server):
    spawn_with_open_files(server, 512)
    assert server.process.wait(DEADLINE_SECONDS) == 1
    assert "may open only 512 files, but needs at least 1024" in server.logs()


def test_server_keeps_serving_while_a_file_of_its_agent_cannot_be_read(server):
    server.start()
    root = server.root()
    unreadable = Path(server.data, "takeover.json")
    unreadable.mkdir()
    wait("the failed read", lambda: "takeover.json" in server.logs())
    unreadable.rmdir()
    root.bucket(BUCKET)
    root.assert_holds(BUCKET, root.fill(BUCKET, 1, MIB, "object"))


@pytest.fixture
def ext2(server):
    """Puts the server's directory on ext2, which has no `fallocate`."""
    require_namespaces()
    image = Path(server.dir, "disk.img")
    subprocess.run(["mkfs.ext2", "-q", "-m", "0", image, "512M"], check=True)
    os.mkdir(server.data)
    subprocess.run(["mount", "-o", "loop", image, server.data], check=True)
    try:
        Path(server.data, "lost+found").rmdir()
        yield
    finally:
        subprocess.run(["umount", "--lazy", server.data], check=True)


@pytest.mark.usefixtures("ext2")
def test_server_without_fallocate_stores_objects_and_reserves_space_for_its_start(server):
    probe = Path(server.data, "probe")
    refusal = subprocess.run(["fallocate", "--length", "1M", probe], capture_output=True, text=True, check=False)
    assert os.strerror(errno.EOPNOTSUPP) in refusal.stderr
    probe.unlink(missing_ok=True)

    server.start()
    root = server.root()
    root.bucket(BUCKET)
    bodies = root.fill(BUCKET, 10, 4 * MIB, "first")

    def reserved_bytes():
        return sum(file.stat().st_blocks * 512 for file in Path(server.data).glob("*/*/data/start-room"))

    wait("the space for the next start", lambda: reserved_bytes() >= 32 * MIB)
    server.stop(signal.SIGKILL)
    server.start()
    bodies |= root.fill(BUCKET, 2, MIB, "second")
    root.assert_holds(BUCKET, bodies)
