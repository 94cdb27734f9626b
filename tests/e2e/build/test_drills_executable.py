"""`bulkhead-loadtest` forwards drills and benchmarks to `bulkhead-drills`, and certification works without it."""

import re
import shutil
import subprocess

import pytest
from support.tools import run_tool

BUILT_IN = ["certify", "verify", "diff", "report"]
FORWARDED = [
    *("bench", "chaos", "runbooks", "crash", "partition", "powercut", "corrupt", "wipe", "disks", "coding", "moves"),
    *("events", "events-bench", "fill", "reclaim", "rewind", "racers", "load", "null", "bigobject", "neighbours"),
    *("overload", "refusal", "sickcell", "graynode", "slowclients", "compare", "warp", "listing", "growth"),
    *("standalone", "measure", "fairness", "deleted-keys"),
]


def test_help_describes_every_released_command(programs, scratch):
    def output(*arguments):
        return run_tool(programs / "bulkhead-loadtest", *arguments, home=scratch).stdout

    overview = output("--help")
    for command in BUILT_IN + FORWARDED:
        assert re.search(rf"^  {command} +\w", overview, re.MULTILINE)
        text = output("help", command)
        assert f"Usage: bulkhead-loadtest {command}" in text
        assert text == output(command, "--help")


def test_forwarding_through_a_symlink_keeps_arguments_and_exit_status(programs, scratch):
    link = scratch / "bulkhead-loadtest"
    link.symlink_to(programs / "bulkhead")

    failed = run_tool(link, "compare", "--a", scratch, "--b", scratch, "--rounds", "0", home=scratch, check=False)
    assert (failed.returncode, failed.stderr) == (1, "bulkhead-loadtest: --rounds must be 1 to 100\n")

    mistyped = run_tool(link, "certifi", home=scratch, check=False)
    assert mistyped.returncode == 2
    assert "'certify'" in mistyped.stderr


def test_only_certification_is_available_without_the_drills(programs, scratch):
    program = shutil.copy(programs / "bulkhead", scratch / "bulkhead-loadtest")

    overview = run_tool(program, "--help", home=scratch).stdout
    for command in BUILT_IN:
        assert f"  {command} " in overview
        assert run_tool(program, command, "--help", home=scratch).stderr == ""

    failed = run_tool(program, "chaos", "--help", home=scratch, check=False)
    assert failed.returncode == 1
    assert f"cannot start {scratch.resolve()}/bulkhead-drills" in failed.stderr
    assert "copy it from the Bulkhead package" in failed.stderr


def test_manual_pages_and_completions_include_the_drills(programs, scratch):
    run_tool(programs / "bulkhead", "pages", scratch, home=scratch)

    completions = (scratch / "fish/vendor_completions.d/bulkhead-loadtest.fish").read_text()
    for command in BUILT_IN + FORWARDED:
        assert (scratch / f"man/man1/bulkhead-loadtest-{command}.1").exists()
        assert f'-a "{command}"' in completions


@pytest.mark.parametrize("marker", ["bulkhead_drills", "/dev/fuse"])
def test_main_executable_contains_no_drills(programs, marker):
    command = ["grep", "--files-with-matches", "--fixed-strings", marker, "bulkhead", "bulkhead-drills"]
    assert subprocess.check_output(command, cwd=programs, text=True).split() == ["bulkhead-drills"]
