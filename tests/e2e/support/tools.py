"""Finds and runs other programs, without the settings of this machine."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).resolve().parents[3]
SCRIPTS = REPOSITORY / "tests/e2e/scripts"
# `.ci/clients` installs the clients here.
CLIENTS = Path.home() / ".cache/bulkhead/clients"
INHERITED_VARIABLES = ("PATH", "LANG", "TMPDIR", "PYTHONPYCACHEPREFIX", "RUST_BACKTRACE")
# Programs in Python and Go use more memory with these variables, but less CPU time.
GARBAGE_COLLECTION = {"PYTHONPATH": str(Path(__file__).with_name("startup")), "GOGC": "400"}


def require(program):
    """Returns the path of a program, or skips the test if it is not installed."""
    return shutil.which(program) or pytest.skip(f"{program} is not installed")


def script(name):
    """The command that runs `scripts/NAME.py`."""
    return sys.executable, SCRIPTS / f"{name}.py"


def run_tool(program, *arguments, home, env=None, cwd=REPOSITORY / "tests", check=True, timeout=600):
    """Runs a program and returns the finished process. The programs in `scripts/` need the default `cwd`."""
    command = [str(word) for word in (require(program), *arguments)]
    variables = GARBAGE_COLLECTION | {name: os.environ[name] for name in INHERITED_VARIABLES if name in os.environ}
    variables |= {"HOME": home, "AWS_CONFIG_FILE": os.devnull, "AWS_EC2_METADATA_DISABLED": "true"} | (env or {})

    print(f"$ {shlex.join(command)}")
    streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True, "errors": "replace"}
    try:
        process = subprocess.run(command, check=False, env=variables, cwd=cwd, timeout=timeout, **streams)
    except subprocess.TimeoutExpired as error:
        print(*((output or b"").decode(errors="replace") for output in (error.stdout, error.stderr)))
        raise
    print(process.stdout[-20_000:], process.stderr[-20_000:], sep="", end="")

    if check and process.returncode:
        last_lines = "\n".join((process.stdout + process.stderr).splitlines()[-25:])
        raise AssertionError(f"{Path(program).name} exited with status {process.returncode}:\n{last_lines}")
    return process
