"""Development fleets take little disk space, although the shipped blueprints have large extents."""

import contextlib
import tomllib
from pathlib import Path

from support.fleet import BLUEPRINT, blueprint, wait

MIB = 1 << 20
FLEET_BYTES_MAX = 200_000_000


def shipped_extent_bytes(name):
    return tomllib.loads(BLUEPRINT.with_stem(name).read_text())["sizes"]["extent_bytes"]


def allocated_bytes(fleet):
    total = 0
    for path in Path(fleet.data).rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.lstat().st_blocks * 512
    return total


@blueprint(extent_bytes=shipped_extent_bytes("dev"))
def test_fleet_is_small_when_empty_and_after_its_first_objects(fleet, account):
    assert allocated_bytes(fleet) < FLEET_BYTES_MAX

    account.bucket("data")
    bodies = account.fill("data", 5, 2 * MIB)
    assert allocated_bytes(fleet) < FLEET_BYTES_MAX

    cell = account.cell()
    fleet.nodes("kill", cell)
    fleet.nodes("start", cell)
    account.assert_holds("data", bodies)
    assert allocated_bytes(fleet) < FLEET_BYTES_MAX


@blueprint(base="dev-coded", name="dev", after_seconds=1, extent_bytes=shipped_extent_bytes("dev-coded"))
def test_fleet_with_ten_mebibytes_of_coded_objects_is_small(fleet, account):
    account.bucket("data")
    bodies = account.fill("data", 5, 2 * MIB)
    assert allocated_bytes(fleet) < FLEET_BYTES_MAX
    cell = account.cell()

    def is_coded():
        storage = fleet.json("cell", "show", cell)["storage"]["nodes"][0]["storage"]
        return storage and storage["coding"]["coded_bytes"] + storage["coding"]["shards_only_bytes"] >= 10 * MIB

    wait("coding", is_coded)
    assert allocated_bytes(fleet) < FLEET_BYTES_MAX
    account.assert_holds("data", bodies)
