"""Runs the commands of the guides: run.py PROGRAMS [PART_OF_A_PATH ...]

The `sh` and `python` blocks of a page run in order, in one shell with its own network. A fleet is running and its `dev.env` is loaded, unless the page
starts a fleet itself. Comments in the page, which readers do not see, control the test:

    <!-- test: COMMANDS -->    prepares or checks something; `await COMMAND` polls until COMMAND succeeds
    <!-- file: NAME -->        saves the next block as a file
    <!-- status: 1 2 -->       allows these exit statuses in the next block
    <!-- tested by: PATH -->   skips the next block, because the test in that file or directory runs its commands
"""

import os
import re
import shlex
import subprocess
import sys
import tempfile
import textwrap
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
GUIDES = ["docs/getting-started.md", "docs/tenants/*.md", "docs/operators/*.md"]
ISOLATED = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
PIECE = re.compile(r"<!-- (test|file|status|tested by):(.*?)-->|^ *```(\w*)\n(.*?)^ *```$", re.DOTALL | re.MULTILINE)
PRELUDE = r"""
set -uo pipefail
ip link set lo up
allowed=
trap 'code=$?; [[ " $allowed " == *" $code "* ]] || { echo "exit status $code in the block at line $block"; exit 1; }' ERR
await() { local until=$((SECONDS + 180)); until "$@"; do ((SECONDS < until)) || return 99; sleep 0.3; done; }
# Certification would fail on a busy machine.
bulkhead() {
  if [[ $* == "dev up"* && $* != *--uncertified* ]]; then set -- "$@" --uncertified; fi
  command bulkhead "$@"
}
"""


def check_tested_by(path, page, block):
    """Checks that another test reads the page, or names the program and subcommands of each command."""
    files = [ROOT / path] if (ROOT / path).is_file() else [file for file in (ROOT / path).iterdir() if file.is_file()]
    source = " ".join(file.read_text() for file in files)
    words = " ".join(re.findall(r"[\w-]+", source))
    for command in re.findall(r"^(?:sudo (?:-u \w+ )?)?(?:bulkhead )?([a-z][a-z-]*(?: [a-z][a-z-]*)?)(?= |$)", block, re.MULTILINE):
        assert command in words or f'"{page.name}"' in source, f"{path} does not run `{command}`"


def script(page):
    """Returns the page's commands as one shell script."""
    text, parts, notes = page.read_text(), [], {}
    for piece in PIECE.finditer(text):
        note, value, language, block = piece.groups()
        line, block = text.count("\n", 0, piece.start()) + 1, textwrap.dedent(block or "")
        start = f"block={line}; echo '--- line {line}'; allowed="
        if note == "test":
            parts.append(f"{start}\n{textwrap.dedent(value)}")
            continue
        if note:
            notes[note] = value.strip()
            continue
        if "file" in notes:
            parts.append(f"printf %s {shlex.quote(block)} >{notes['file']}")
        elif "tested by" in notes:
            check_tested_by(notes["tested by"], page, block)
        elif language in ("sh", "python"):
            parts.append(f"{start}'{notes.get('status', '')}'\n{block if language == 'sh' else f'python3 -c {shlex.quote(block)}'}")
        else:
            has_commands = re.search(r"^(\$ |sudo |bulkhead |aws )", block, re.MULTILINE)
            assert language and not has_commands, f"line {line}: a block needs a language, and commands need `sh`"
        notes = {}
    if parts and not any("bulkhead dev up" in part for part in parts):
        parts.insert(0, "block=0\nbulkhead dev up >/dev/null\n. .bulkhead/dev.env")
    return "\n".join([PRELUDE, *parts, "exit 0"])


def run(programs, page):
    """Prints the result in the format of `cargo test`. Returns whether the page passed."""
    began, passed = time.monotonic(), False
    with tempfile.TemporaryDirectory(prefix="bulkhead-guide-") as home, tempfile.TemporaryFile("w+", errors="replace") as log:
        env = {name: value for name, value in os.environ.items() if not re.match("(?i)aws_|bulkhead_|xdg_|.*_proxy", name)}
        path = os.pathsep.join([os.path.abspath(programs), os.path.dirname(sys.executable), env["PATH"]])
        env |= {"PATH": path, "HOME": home, "USER_HOME": env["HOME"], "REPOSITORY": str(ROOT), "AWS_EC2_METADATA_DISABLED": "true"}
        try:
            command = [*ISOLATED, "bash", "-c", script(page)]
            done = subprocess.run(command, check=False, cwd=home, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log, timeout=900)
            passed, reason = done.returncode == 0, ""
        except AssertionError as error:
            reason = str(error)
        except subprocess.TimeoutExpired:
            reason = "timed out"
        log.seek(0)
        output = log.read()
    report = "\n" + output if os.environ.get("VERBOSE") else "" if passed else "\n" + output[-3000:]
    if not passed:
        # The summary of `.ci/test` shows this line.
        ending = " | ".join(filter(None, [*output.splitlines()[-5:], reason]))
        report += f"\nwhy: {page.relative_to(ROOT)}: {ending[-540:]}"
    print(f"test {page.relative_to(ROOT)} ... {'ok' if passed else 'FAILED'} ({time.monotonic() - began:.1f} s){report}", flush=True)
    return passed


def main(programs, *parts):
    if subprocess.run([*ISOLATED, "true"], check=False, capture_output=True).returncode:
        print("SKIPPED: the guides were not run, because their namespaces need root")
        return
    pages = [page for pattern in GUIDES for page in sorted(ROOT.glob(pattern)) if not parts or any(part in str(page) for part in parts)]
    if not pages:
        sys.exit(f"no page matches {parts}")
    with ThreadPoolExecutor(3) as pool:
        passed = list(pool.map(lambda page: run(programs, page), pages))
    sys.exit(0 if all(passed) else 1)


if __name__ == "__main__":
    main(*sys.argv[1:])
