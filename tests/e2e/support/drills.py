"""Runs the drills of `bulkhead-loadtest`. A drill checks its own results, and fails if a guarantee is broken."""

import pytest
from support.tools import run_tool

# An interrupted drill unmounts its volumes and deletes its private cluster, which a killed one cannot do.
INTERRUPT_IF_HUNG = ("timeout", "--foreground", "--signal=INT", "--kill-after=60", "500")
WITH_OWN_SERVER = ("standalone", "slow-transfers", "memory-cap", "idle-memory")


def drill(fleet, arguments, **options):
    """Runs a drill on `fleet`, unless the string `arguments` includes `--private-cluster` or the drill starts its own server."""
    data = () if arguments.startswith(WITH_OWN_SERVER) else ("--data", fleet.data)
    command = (f"{fleet.programs}/bulkhead-loadtest", *arguments.split(), *data)
    process = run_tool(*INTERRUPT_IF_HUNG, *command, home=fleet.dir, cwd=fleet.dir, **options)
    for line in process.stdout.splitlines():
        if line.startswith("SKIPPED"):
            pytest.skip(line)
    return process


def power_cut_drill(fleet, arguments):
    process = drill(fleet, arguments, check=False)
    if "power cuts need /dev/fuse" in process.stderr:
        pytest.skip(process.stderr)
    assert process.returncode == 0, process.stderr
