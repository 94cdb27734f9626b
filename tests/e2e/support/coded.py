"""Erasure-coded cells. A directory stands for each disk."""

import contextlib
import os
import shutil
from pathlib import Path

from support.fleet import blueprint, wait
from support.storage import SHARED_DEVICE, mount

MIB = 1 << 20
SIZES = {"chunk_bytes": MIB, "extent_bytes": 4 * MIB}
CODED = {"base": "dev-coded", "after_seconds": 1, "gets_per_second": 100_000} | SIZES
coded = blueprint(name="dev", **CODED)


class Cell:
    """A cell of three nodes with three disks each, so that every disk holds one shard of every chunk."""

    def __init__(self, fleet, name):
        self.fleet, self.name = fleet, name
        self.nodes = [f"{name}-{number}" for number in (1, 2, 3)]

    def storage(self):
        def reports():
            found = [node["storage"] for node in self.fleet.json("cell", "show", self.name)["storage"]["nodes"]]
            return all(found) and found

        return wait(f"the nodes of {self.name}", reports)

    def wait_for_shards_only(self, stored):
        """Waits until `stored` bytes are coded and their copies are freed."""

        def is_finished():
            nodes = self.storage()
            coding, live = nodes[0]["coding"], sum(extent["live"] for node in nodes for extent in node["extents"])
            is_coded = coding["waiting_bytes"] + coding["coded_bytes"] == 0 and coding["shards_only_bytes"] >= stored
            return is_coded and live <= 1.85 * coding["shards_only_bytes"] + 3 * coding["small_bytes"]

        wait(f"coding in {self.name}", is_finished)

    def wait_for_shards(self, chunks):
        def counts():
            return [disk["chunks"] for node in self.storage() for disk in node["disks"] if disk["state"] == "healthy"]

        wait(f"{chunks} shards on each disk", lambda: [count for count in counts() if count] == [chunks] * 9)

    def disks(self, node):
        """The states of the disks without the index, by directory."""
        disks = self.fleet.json("disk", "list", node)[0]["disks"]
        return {Path(disk["path"]): disk["state"] for disk in disks if not disk["has_index"]}

    def wait_for_disk(self, node, disk, state):
        wait(f"{disk} to be {state}", lambda: self.disks(node)[disk] == state)

    @contextlib.contextmanager
    def without_disk(self, node):
        disk = min(self.disks(node))
        away = disk.rename(Path(self.fleet.dir, "unmounted"))
        self.wait_for_disk(node, disk, "missing")
        yield
        away.rename(disk)
        self.wait_for_disk(node, disk, "healthy")

    def destroy_disks(self, *counts):
        """Deletes this many disks of each node."""
        lost = [(node, disk) for node, n in zip(self.nodes, counts, strict=True) for disk in list(self.disks(node))[:n]]
        assert len(lost) == sum(counts)
        for _, disk in lost:
            shutil.rmtree(disk.rename(Path(self.fleet.dir, "destroyed")))
        for node, disk in lost:
            self.wait_for_disk(node, disk, "missing")
        return lost

    def replace_disks(self, lost, *options):
        for node, disk in lost:
            spare = mount(self.fleet, os.urandom(4).hex())
            command = ("disk", "replace", node, disk, "--with", spare, SHARED_DEVICE, *options)
            # The command is refused while another node is still rebuilding its shards.
            wait("the replacement", lambda command=command: self.fleet.run(*command))
