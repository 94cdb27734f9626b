"""Saves the logs of failed tests and the durations of all tests, and fails skipped tests in CI."""

import csv
import os
import re
import shlex
import shutil
import sys

import pytest
from support import shared_fleet
from support.logs import find_logs, last_warnings
from support.workspace import TARGET

OUTPUT = TARGET / "e2e"
OUTPUT_LINES = 30


def save_logs(test, report):
    """Copies the test's output and its processes' logs. Returns their directory and an excerpt."""
    destination = OUTPUT / "logs" / re.sub(r"[^\w.-]+", "-", test.nodeid).strip("-")
    if report.when != "teardown" and destination.exists():
        shutil.rmtree(destination)
    destination.mkdir(parents=True, exist_ok=True)
    output = report.capstdout + report.capstderr
    (destination / f"{report.when}.txt").write_text(f"{output}\n{report.longreprtext}\n")

    excerpt = [line[:300] for line in output.splitlines()[-OUTPUT_LINES:]]
    sources = [(test.funcargs or {}).get("scratch"), test.get_closest_marker("shared") and shared_fleet.data_directory()]
    for source in filter(None, sources):
        for log in sorted(find_logs(source)):
            name = log.relative_to(source)
            copy = destination / name
            copy.parent.mkdir(parents=True, exist_ok=True)
            try:
                shutil.copyfile(log, copy)
                excerpt += [f"{name}: {line}" for line in last_warnings(copy)]
            except OSError as error:
                excerpt.append(f"{name} could not be saved: {error}")
    return destination, "\n".join(excerpt)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.skipped and os.environ.get("CI") == "true":
        report.outcome = "failed"
        report.longrepr = f"CI does not allow skipped tests. {report.longrepr[2]}"
    if report.failed:
        logs, excerpt = save_logs(item, report)
        variants = "".join(f" {name}=1" for name in ("CELL_ENDPOINT", "STANDALONE") if os.environ.get(name) == "1")
        report.advice = f"repeat: make e2e K={shlex.quote(item.name)}{variants}\n  logs: {logs}"
        if hasattr(report.longrepr, "addsection"):
            report.longrepr.addsection("last output and warnings", excerpt)
    return report


def pytest_runtest_logreport(report):
    """Reports a failure at once, because a run that is cut off prints no summary."""
    if report.failed and "PYTEST_XDIST_WORKER" not in os.environ:
        excerpt = "\n".join(line[:300] for line in report.longreprtext.splitlines()[-OUTPUT_LINES:])
        print(f"\nFAILED {report.nodeid}\n{excerpt}", file=sys.__stdout__, flush=True)


def pytest_terminal_summary(terminalreporter):
    reports = [report for group in terminalreporter.stats.values() for report in group if isinstance(report, pytest.TestReport)]
    times = {report.nodeid: dict(report.user_properties) for report in reports if report.when == "teardown"}
    rows = sorted((name, round(time["wall"], 1), round(time["cpu"], 1)) for name, time in times.items() if "wall" in time)
    if rows:
        OUTPUT.mkdir(parents=True, exist_ok=True)
        with (OUTPUT / "durations.csv").open("w") as file:
            csv.writer(file, lineterminator="\n").writerows([("test", "wall_seconds", "cpu_seconds"), *rows])
        terminalreporter.section("longest tests")
        for name, wall, cpu in sorted(rows, key=lambda row: -row[1])[:10]:
            terminalreporter.line(f"{wall:6.1f} s, {cpu:5.1f} s of CPU  {name}")
        terminalreporter.line(f"All durations are in {OUTPUT / 'durations.csv'}")

    if failures := [report for report in reports if hasattr(report, "advice")]:
        terminalreporter.section("failed tests")
        for report in failures:
            terminalreporter.line(report.advice)
