"""Runs the commands of the guides, with one test for each page.

The `sh` and `python` blocks of a page run in order, in one shell with its own network. A fleet is running and its
`dev.env` is loaded, unless the page starts a fleet or a server itself. Comments in the page, which readers do not see, control
the test:

    <!-- test: COMMANDS -->    prepares or checks something; `await COMMAND` polls until COMMAND succeeds
    <!-- file: NAME -->        saves the next block as a file
    <!-- status: 1 2 -->       allows these exit statuses in the next block
    <!-- tested by: PATH -->   skips the next block, because the test in that file or directory runs its commands
"""

import os
import re
import shlex
import subprocess
import textwrap
from pathlib import Path

import pytest
from support.namespaces import isolated
from support.tools import CLIENTS, REPOSITORY, require, run_tool

DOCS = REPOSITORY / "docs"
PAGES = sorted([DOCS / "getting-started.md", *DOCS.glob("tenants/*.md"), *DOCS.glob("operators/*.md")])
COMMAND = re.compile(r"^(?:sudo (?:-u \w+ )?)?(?:bulkhead )?([a-z][a-z-]*(?: [a-z][a-z-]*)?)(?= |$)", re.MULTILINE)
PIECE = re.compile(r"<!-- (test|file|status|tested by):(.*?)-->|^ *```(\w*)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
CLIENT = re.compile(r"^(dig|minio|rclone|restic|terraform) ", re.MULTILINE)
# The variables that `machine.sh` needs, and the scripts in `.ci` that print their values.
UNPACKED = {"NGINX_ROOT": "nginx", "PROMETHEUS_PROGRAMS": "prometheus"}
STANDALONE_WORDS_MAX = 1500
PRELUDE = r"""
set -uo pipefail
exec 2>&1
ip link set lo up
block=0
allowed=
trap 'code=$?; [[ " $allowed " == *" $code "* ]] || { echo "status $code in the block at line $block"; exit 1; }' ERR
await() { local until=$((SECONDS + 180)); until "$@"; do ((SECONDS < until)) || return 99; sleep 0.3; done; }
# Certification would fail on a busy machine.
bulkhead() {
  if [[ $* == "dev up"* && $* != *--uncertified* ]]; then set -- "$@" --uncertified; fi
  command bulkhead "$@"
}
# `init` has just computed the hash of a provider of 700 MB. Each later command would compute it again.
terraform() {
  command terraform "$@" || return
  [[ $1 != init ]] || sed -i '/hashes = \[/,/\]/d' .terraform.lock.hcl
}
"""
START_FLEET = """
bulkhead dev up --blueprints "$TEST_BLUEPRINTS" {options} >/dev/null
. .bulkhead/dev.env
"""
PRELOAD_AWS = """
aws_server=$("$AWS_CLI_PYTHON" "$REPOSITORY/tests/e2e/guides/preloaded_aws.py" serve)
aws() { "$AWS_CLI_PYTHON" -IS "$REPOSITORY/tests/e2e/guides/preloaded_aws.py" run "$@"; }
"""
# The kernel would kill these processes together with the shell, but would not add their CPU time to that of the test.
EPILOGUE = """
[ -z "${aws_server:-}" ] || kill "$aws_server"
bulkhead dev down --data "$HOME/.bulkhead" >/dev/null || true
"""


def check_tested_by(path, page, block):
    """Checks that another test reads the page, or contains the program and subcommands of each command."""
    files = [path] if path.is_file() else [file for file in path.iterdir() if file.is_file()]
    source = " ".join(file.read_text() for file in files)
    words = " ".join(re.findall(r"[\w-]+", source))
    for command in COMMAND.findall(block):
        assert command in words or f'"{page.name}"' in source, f"{path} does not run `{command}`"


def shell_steps(page):
    """Yields the shell commands for each block and each `test` comment of the page."""
    text = page.read_text()
    directives = {}
    for piece in PIECE.finditer(text):
        directive, value, language, block = piece.groups()
        line = text.count("\n", 0, piece.start()) + 1
        header = f"block={line}; echo '--- line {line}'; allowed="
        if directive == "test":
            yield f"{header}\n{textwrap.dedent(value)}"
            continue
        if directive:
            directives[directive] = value.strip()
            continue

        block = textwrap.dedent(block)
        if "file" in directives:
            yield f"printf %s {shlex.quote(block)} >{directives['file']}"
        elif "tested by" in directives:
            check_tested_by(REPOSITORY / directives["tested by"], page, block)
        elif language in ("sh", "python"):
            commands = block if language == "sh" else f"python3 -c {shlex.quote(block)}"
            yield f"{header}'{directives.get('status', '')}'\n{commands}"
        else:
            has_commands = re.search(r"^(\$ |sudo |bulkhead |aws )", block, re.MULTILINE)
            assert language and not has_commands, f"line {line}: a block needs a language, and commands need `sh`"
        directives = {}


def unpack(package):
    process = subprocess.run([REPOSITORY / ".ci" / package], capture_output=True, text=True, check=False)
    if process.returncode:
        pytest.skip(f"{package} is not installed")
    return process.stdout.strip()


def test_standalone_guide_is_short_and_needs_no_knowledge_of_fleets():
    text = (DOCS / "operators/standalone.md").read_text()
    assert len(text.split()) <= STANDALONE_WORDS_MAX
    assert not re.findall(r"(?<![a-z])(?:cell|router|control[\s_-]*plane)", text, re.IGNORECASE)


@pytest.mark.unstarted
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(DOCS).with_suffix("")))
def test_guide(page, fleet, scratch):
    steps = list(shell_steps(page))
    if not steps:
        return
    for program in CLIENT.findall("\n".join(steps)):
        require(program)
    has_machine = any("guides/machine.sh" in step for step in steps)
    if not has_machine and not any("bulkhead dev up" in step for step in steps):
        # A tenant's account is in one cell.
        steps.insert(0, START_FLEET.format(options="--one-cell" if page.parent.name == "tenants" else ""))
    if any("aws " in step for step in steps):
        steps.insert(0, PRELOAD_AWS)
    script = scratch / "guide.sh"
    script.write_text("\n".join([PRELUDE, *steps, EPILOGUE]))

    home = scratch / "home"
    home.mkdir()
    env = {
        "PATH": fleet.programs + os.pathsep + os.environ["PATH"],
        "AWS_CLI_PYTHON": CLIENTS / "aws/bin/python",
        "AWS_CONFIG_FILE": home / ".aws/config",
        "REPOSITORY": REPOSITORY,
        "TEST_BLUEPRINTS": fleet.write_blueprint("dev", {}),
        "USER_HOME": Path.home(),
    }
    if has_machine:
        env |= {variable: unpack(package) for variable, package in UNPACKED.items()}
    run_tool(*isolated("bash", script), home=home, cwd=home, env=env, timeout=900)
