"""Tests the console in Chromium, with one test for each NAME.test.mjs. These variables control the tests:

ONLY=PATTERN         runs only the journeys with a matching name
SCREENSHOTS=DIR      saves a picture of each page that is checked, and of each failure
FROM_TREE=1          serves scripts and styles from router/console/web, so that changes need no build
DEADLINE_SECONDS=N   sets how long a step may wait
CHROMIUM=PROGRAM     selects the browser
ALL_VARIANTS=1       also runs the further journeys of each page, axe on every phone layout, and every kind of preview
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from support.fleet import blueprint, one_cell
from support.tools import REPOSITORY, require, run_tool
from support.workspace import run_directory

HERE = Path(__file__).parent
NAMES = sorted(file.name.removesuffix(".test.mjs") for file in HERE.glob("*.test.mjs"))
INHERITED_VARIABLES = ("SCREENSHOTS", "FROM_TREE", "DEADLINE_SECONDS", "ALL_VARIANTS")
HIGH_RATES = blueprint(gets_per_second=100_000, puts_per_second=20_000, lists_per_second=2_000)
# The other files have a fleet of one cell, because they change it or use common bucket names.
OWN_FLEET = [HIGH_RATES, one_cell]
FLEETS = {
    "account-admin": HIGH_RATES,
    "library": pytest.mark.unstarted,
    "operations": HIGH_RATES,
    "operator": HIGH_RATES,
    "queues": pytest.mark.shared,
    "uploads": pytest.mark.shared,
}


@pytest.fixture(scope="session")
def node_tools():
    """Installs the npm packages if necessary. Returns the Node.js program and the directory of the packages."""
    script = 'source .ci/node-tools; command -v node; echo "$NODE_PATH"'
    output = subprocess.check_output(["bash", "-ec", script, "the console"], cwd=REPOSITORY, text=True)
    if "SKIPPED" in output:
        pytest.skip(output)
    return output.splitlines()[-2:]


def find_browser(name):
    """Prefers Chromium's headless shell, which uses less CPU time but cannot display PDF previews."""
    use_shell = name != "previews" and shutil.which("chromium-headless-shell")
    return require(os.environ.get("CHROMIUM", "chromium-headless-shell" if use_shell else "chromium"))


@pytest.mark.parametrize("name", [pytest.param(name, marks=FLEETS.get(name, OWN_FLEET)) for name in NAMES])
def test_console(name, node_tools, fleet):
    node, packages = node_tools
    env = {
        "CHROMIUM": find_browser(name),
        "NODE_PATH": packages,
        "NODE_COMPILE_CACHE": run_directory() / "node-cache",
        "BULKHEAD_BIN_DIR": fleet.programs,
        "FLEET_DATA": fleet.data,
        "FLEET_DIR": fleet.dir,
        "FLEET_GREETING": getattr(fleet, "greeting", ""),
        "FLEET_PORT": str(fleet.port),
    }
    env |= {key: os.environ[key] for key in INHERITED_VARIABLES if key in os.environ}

    options = ["--test", "--test-reporter=spec"]
    if pattern := os.environ.get("ONLY"):
        options.append(f"--test-name-pattern={pattern}")
    process = run_tool(node, *options, HERE / f"{name}.test.mjs", home=fleet.dir, cwd=REPOSITORY, env=env, timeout=900)
    assert pattern or " skipped 0\n" in process.stdout, "a journey was skipped"
