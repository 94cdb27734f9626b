"""Disks and damaged objects. A directory stands for each mount point."""

import os
import struct
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from support.fleet import read, wait
from support.signals import count_in_logs

SHARED_DEVICE = "--shared-device"


def mount(fleet, name):
    path = Path(fleet.dir, "mounts", name)
    (path / "lost+found").mkdir(parents=True)
    return path


def damaged(fleet):
    return [(one["bucket"], one["key"], one["is_unrecoverable"]) for one in fleet.json("cell", "damaged")]


def is_unreadable(account, key):
    """The object is listed, and a read fails without returning any bytes as its content."""
    account.s3.head_object(Bucket="data", Key=key)
    return isinstance(read(account.s3, "data", key), str)


def repairs(fleet):
    """The number of chunks that the control plane has repaired."""
    return count_in_logs(fleet, "a damaged chunk was repaired")


@dataclass
class Record:
    """A copy or shard of a chunk in an extent file."""

    extent: Path
    offset: int
    blob: bytes
    is_first_chunk: bool
    shard: int | None

    def corrupt(self, pattern=b"\x01"):
        """Flips the bits of `pattern` in the payload."""
        with self.extent.open("r+b") as file:
            old = os.pread(file.fileno(), len(pattern), self.offset + 5_000)
            os.pwrite(file.fileno(), bytes(a ^ b for a, b in zip(old, pattern, strict=True)), self.offset + 5_000)


def records(fleet, account):
    """The records of an account in its cell, including those that are freed but not yet overwritten."""
    found = []
    for extent in Path(fleet.data, "cells", account.cell()).glob("*/data/chunks/*.extent"):
        # Compaction may remove a file meanwhile.
        with suppress(FileNotFoundError):
            data = extent.read_bytes()
            for offset in range(4096, len(data), 4096):
                magic, blob, index, owner = struct.unpack_from("<4s4x16sI4xQ", data, offset)
                if (magic, owner) == (b"BHRC", int(account.id)):
                    found.append(Record(extent, offset, blob, index == 0, index & 31 if index >> 31 else None))
    return found


def wait_for_copies(fleet, account, count, ignored=()):
    """Returns the account's records, other than those of the `ignored` blobs, once there are `count`."""

    def complete():
        found = [record for record in records(fleet, account) if record.blob not in ignored]
        return len(found) >= count and found

    return wait(f"{count} copies", complete)


def wait_for_space(fleet, **expected):
    """Waits until `usage` shows these parts on every node, give or take their padding. Returns the breakdowns."""

    def breakdowns():
        spaces = [node["space"] for node in fleet.json("usage")["disks"]]
        return all(space and is_expected(space) for space in spaces) and spaces

    def is_expected(space):
        return all(0.95 * size <= space[part] <= 1.1 * size for part, size in expected.items())

    return wait(f"the space to be {expected}", breakdowns)
