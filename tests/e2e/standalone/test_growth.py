"""A standalone server becomes a fleet of three hosts."""

import tempfile

import pytest
from support.namespaces import isolated
from support.tools import REPOSITORY, run_tool, script


# The new cell must pass its load test, which other tests could starve. In CI, the simulation drains a server into a fleet.
@pytest.mark.release
@pytest.mark.alone
def test_server_grows_into_three_hosts_under_load_and_loses_nothing(programs, scratch):
    # A host refuses a file system in memory, which `scratch` may be.
    with tempfile.TemporaryDirectory(prefix="growth-", dir="/var/tmp") as directory:
        command = isolated(*script("grow_server"), programs, directory)
        run_tool(*command, home=scratch, env={"PYTHONPATH": str(REPOSITORY / "tests/e2e")}, timeout=900)
