"""A cell of nine nodes, of which five vote, from stamping to an upgrade."""

import json
import re
import shutil
import subprocess
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

import pytest
from support.fleet import DEADLINE_SECONDS, wait
from support.tools import REPOSITORY

# This blueprint declares so little that a busy machine passes certification.
MODEST = REPOSITORY / "tests/e2e/package/hosts/modest.toml"
CELL = "c3"


def stamp(fleet):
    """Stamps and certifies a cell of nine nodes, and closes the other cells."""
    for cell in ("c1", "c2"):
        fleet.run("cell", "close", cell)
    blueprint = Path(fleet.dir, "modest.toml")
    text = MODEST.read_text().replace("nodes_per_az = 1", "nodes_per_az = 3")
    # Nine nodes apply each write, on the same cores.
    blueprint.write_text(
        text.replace("puts_per_second = 5", "puts_per_second = 2").replace(
            "bytes_per_second = 524288", "bytes_per_second = 131072"
        )
    )
    fleet.run("cell", "stamp", "--name", CELL, "--blueprint", blueprint)
    assert fleet.json("cell", "certificate", CELL)


def slots(fleet):
    """The node of each slot, with its AZ and vote. Empty while a role is unknown."""
    shown = fleet.json("cell", "show", CELL)
    roles = {role["node"]: role for role in shown.get("roles", [])}
    if set(roles) != {node["node"] for node in shown["nodes"]}:
        return {}
    return {roles[node["node"]]["slot"]: node | roles[node["node"]] for node in shown["nodes"]}


def placement(fleet, account, nodes):
    """The slots to whose extent files each chunk of the account was written. Omits incomplete chunks."""
    record_head = re.compile(b"BHRC.{4}(.{20}).{4}" + re.escape(int(account.id).to_bytes(8, "little")), re.DOTALL)
    found = defaultdict(set)
    for slot, node in nodes.items():
        for extent in Path(fleet.data, "cells", CELL, str(node["node"])).rglob("*.extent"):
            # Compaction may remove a file meanwhile.
            with suppress(FileNotFoundError):
                for chunk in record_head.findall(extent.read_bytes()):
                    found[chunk].add(slot)
    return {chunk: holders for chunk, holders in found.items() if len(holders) >= 3}


def another_build(fleet):
    """Copies the program and changes its build id. Returns the directory and the id."""
    own = json.loads(subprocess.check_output([Path(fleet.programs, "bulkhead"), "about"]))["build"]
    other, programs = f"{own[:-2]}{int(own[-2:], 16) ^ 1:02x}", Path(fleet.dir, "next")
    programs.mkdir()
    with open(shutil.copy(Path(fleet.programs, "bulkhead"), programs), "r+b") as program:
        program.seek(program.read(1 << 20).index(bytes.fromhex(own[-12:])))
        program.write(bytes.fromhex(other[-12:]))
    return programs, other


# In CI, the simulation covers these steps, and test_repair.py runs nine real nodes.
@pytest.mark.load
@pytest.mark.release
def test_nine_nodes_are_certified_lose_an_az_are_replaced_by_slot_and_upgraded(fleet):
    def each(verb, nodes):
        for node in nodes:
            fleet.run("node", verb, f"{CELL}-{node['node']}")

    def all_placed(nodes):
        return wait("three copies", lambda: len(found := placement(fleet, account, nodes)) >= len(bodies) and found)

    stamp(fleet)
    before = wait("the roles", lambda: slots(fleet))
    nodes = before.values()
    assert sorted(node["az"] for node in nodes if node["votes"]) == ["az-a", "az-a", "az-b", "az-b", "az-c"]
    assert len(re.findall(r" learner$", fleet.run("cell", "show", CELL).stdout, re.MULTILINE)) == 4
    account = fleet.account("a")
    account.bucket("data")
    bodies = account.fill("data", 60, 50_000)

    lost = sorted((node for node in nodes if node["az"] == "az-a"), key=lambda node: not node["votes"])
    each("kill", lost)
    bodies |= wait("writes without an AZ", lambda: account.fill("data", 30, 50_000, "later"))
    account.assert_holds("data", bodies)
    wait("health", lambda: fleet.run("health", check=False).output.count("it is a voter") == 2)
    each("start", lost)

    # A running voter and a dead learner are replaced.
    placed, replaced = all_placed(before), [lost[0], lost[-1]]
    fleet.run("node", "replace", f"{CELL}-{replaced[0]['node']}", "--wait", DEADLINE_SECONDS)
    each("kill", replaced[1:])
    fleet.run("node", "replace", f"{CELL}-{replaced[1]['node']}", "--wait", DEADLINE_SECONDS)
    after = wait("the roles", lambda: slots(fleet))
    moved = {
        chunk.hex(): holders for chunk, holders in all_placed(after).items() if placed.get(chunk, holders) != holders
    }
    assert not moved, moved
    assert [after[node["slot"]]["node"] for node in replaced] == [10, 11]
    assert all(node["votes"] == before[slot]["votes"] for slot, node in after.items())

    programs, build = another_build(fleet)
    fleet.run("rollout", "start", "--build", programs, "--no-new-cell", "--bake-seconds", 0, "--requests", 10)
    assert list(fleet.json("rollout", "status")["builds"]) == [build]

    # Without another AZ, every write needs the new voter, and two thirds need a copy on a new node.
    each("kill", [node for node in after.values() if node["az"] == "az-b"])
    bodies |= wait("writes without an AZ", lambda: account.fill("data", 10, 50_000, "last"))
    account.assert_holds("data", bodies)
