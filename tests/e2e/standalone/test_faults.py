"""A standalone server that is killed, loses power or fills its disk."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from botocore.exceptions import ClientError
from support.drills import drill, power_cut_drill
from support.files import MIB
from support.fleet import code, read, wait
from support.namespaces import require_namespaces
from support.signals import problems
from support.storage import wait_for_space

pytestmark = pytest.mark.unstarted

# The smallest disk that a standalone server supports.
DISK_BYTES = 512 * MIB
BUCKET = "data"
RECLAIM_SECONDS = 600
DRILL_LENGTHS = [
    pytest.param("--rounds 2 --first-starts 2", id="short"),
    pytest.param("--rounds 10 --first-starts 20 --seed 2", id="long", marks=pytest.mark.release),
]


@pytest.mark.load
@pytest.mark.parametrize("length", DRILL_LENGTHS)
def test_acknowledged_objects_survive_kills_of_a_standalone_server(server, length):
    drill(server, f"standalone {length}")


@pytest.mark.load
@pytest.mark.parametrize("length", DRILL_LENGTHS)
def test_acknowledged_objects_survive_power_cuts_of_a_standalone_server(server, length):
    power_cut_drill(server, f"standalone --power-cuts {length}")


@pytest.fixture
def root(server):
    """The root account, with a bucket, of a server that has a small file system."""
    require_namespaces()
    os.mkdir(server.data)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", server.data], check=True)
    try:
        server.start()
        account = server.root()
        account.bucket(BUCKET)
        yield account
    finally:
        subprocess.run(["umount", "--lazy", server.data], check=True)


def fill_disk(account, prefix, after_each_write=lambda: None):
    """Writes until the server reports a full disk. Returns the acknowledged objects, and the key that was refused."""
    bodies = {}
    for number in range(DISK_BYTES // MIB):
        key = f"{prefix}{number}"
        body = os.urandom(MIB)
        try:
            account.s3.put_object(Bucket=BUCKET, Key=key, Body=body)
        except ClientError as refusal:
            message = refusal.response["Error"]["Message"]
            assert code(refusal) == "SlowDown" and "full" in message and "delete" in message, refusal
            return bodies, key
        bodies[key] = body
        after_each_write()
    pytest.fail("the server acknowledged more data than its disk holds")


def test_full_standalone_server_keeps_its_objects_and_uses_an_enlarged_disk(server, root):
    def capacity():
        return server.json("cell", "show", "standalone")["capacity"]["bytes"]

    def grow_other_file():
        """Takes most of the space, so that the test need not write it through S3."""
        with Path(server.data, "other-file").open("ab") as file:
            os.posix_fallocate(file.fileno(), file.tell(), shutil.disk_usage(server.data).free // 32)

    wait("the capacity of the disk", lambda: 0 < capacity() <= DISK_BYTES)
    bodies, refused_key = fill_disk(root, "first", grow_other_file)
    assert len(bodies) > 1
    root.assert_holds(BUCKET, bodies)

    for stop_signal in (signal.SIGTERM, signal.SIGKILL):
        server.stop(stop_signal)
        server.start()
        root.assert_holds(BUCKET, bodies)
    assert read(root.s3, BUCKET, refused_key) == "NoSuchKey"

    # A restart may free a little space.
    bodies |= fill_disk(root, "second", grow_other_file)[0]
    root.s3.delete_object(Bucket=BUCKET, Key="first0")
    del bodies["first0"]
    assert read(root.s3, BUCKET, "first0") == "NoSuchKey"

    subprocess.run(["mount", "-o", f"remount,size={4 * DISK_BYTES}", server.data], check=True)
    wait("the capacity of the enlarged disk", lambda: DISK_BYTES < capacity() <= 4 * DISK_BYTES)
    bodies |= wait("writes to the new space", lambda: root.fill(BUCKET, 8, 4 * MIB, "third"))
    root.assert_holds(BUCKET, bodies)


def test_health_and_usage_name_what_fills_the_disk_of_a_standalone_server(server, root):
    wait("the undo log", lambda: server.json("account", "undo-log", "root")["days"])
    root.fill(BUCKET, 3, 4 * MIB)
    root.s3.delete_object(Bucket=BUCKET, Key="k0")
    [space] = wait_for_space(server, object_bytes=8 * MIB, undo_log_bytes=4 * MIB)
    assert sum(space.values()) == DISK_BYTES

    with Path(server.data, "other-file").open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(server.data).free - 64 * MIB)

    def outage():
        problem = problems(server).get("disk-full")
        return problem and problem["severity"] == "outage" and "other files take" in problem["help"]

    wait("the outage", outage)
    with pytest.raises(ClientError, match="full of stored data") as refusal:
        root.fill(BUCKET, 64, MIB, "refused")
    for text in (str(refusal.value), server.run("health", check=False).stdout, server.run("usage").stdout):
        assert "cell" not in text.lower() and "node" not in text.lower(), text


# Deleted data is freed only after the blueprint's grace period of a minute.
@pytest.mark.release
def test_full_standalone_server_accepts_writes_after_deletions(root):
    bodies, _ = fill_disk(root, "first")
    kept = dict(list(bodies.items())[::10])
    for key in bodies.keys() - kept.keys():
        root.s3.delete_object(Bucket=BUCKET, Key=key)

    kept |= wait("the space of deleted objects", lambda: root.fill(BUCKET, 8, 4 * MIB, "second"), RECLAIM_SECONDS)
    root.assert_holds(BUCKET, kept)
