"""Runs the drills of `bulkhead-loadtest`. A drill checks its own results, and fails if a guarantee is broken."""

import pytest
from support.tools import run_tool

# An interrupted drill unmounts its volumes and deletes its private cluster, which a killed one cannot do.
INTERRUPT_IF_HUNG = ("timeout", "--foreground", "--signal=INT", "--kill-after=60", "500")


def drill(fleet, arguments, **options):
    """Runs a drill on `fleet`, unless the string `arguments` includes `--private-cluster`."""
    command = (f"{fleet.programs}/bulkhead-loadtest", *arguments.split(), "--data", fleet.data)
    process = run_tool(*INTERRUPT_IF_HUNG, *command, home=fleet.dir, cwd=fleet.dir, **options)
    for line in process.stdout.splitlines():
        if line.startswith("SKIPPED"):
            pytest.skip(line)
    return process
