"""Disks and damaged objects. A directory stands for each mount point."""

from pathlib import Path

from support.fleet import read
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
