"""`loadtest/benchmarks/peers/report.py` publishes only complete measurements, and gives no ratio for invalid ones."""

import json
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).parents[3]
SCRIPT = REPOSITORY / "loadtest/benchmarks/peers/report.py"
REPORT = runpy.run_path(str(SCRIPT))
MANUAL = "docs/reference/benchmarks.md"


def write(file, value):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(value))


def write_rate(results, system, case, operations, seconds=5, errors=None):
    window = {"operations": operations, "seconds": seconds, "p50_ms": 1, "p99_ms": 2, "errors": errors or {}}
    write(results / f"rates/1/{system}/{case}.json", [window])


def report(checkout, *arguments):
    return subprocess.run([sys.executable, SCRIPT, "--root", checkout, *arguments], capture_output=True, text=True, check=False)


@pytest.fixture
def checkout(scratch):
    (scratch / "docs/reference/benchmarks").mkdir(parents=True)
    for page in ("README.md", MANUAL):
        shutil.copy(REPOSITORY / page, scratch / page)
    return scratch


@pytest.fixture
def results(scratch):
    directory = scratch / "results"
    for case in REPORT["CASES"]:
        for system, operations in {"bulkhead": 3000, "garage": 500, "minio": 1000, "seaweedfs": 750}.items():
            write_rate(directory, system, case, operations)

    quiet = {"requests": 500, "p50_ms": 1, "p99_ms": 2}
    busy = {"per_second": 10, "p50_ms": 1, "max_ms": 2}
    result = {"quiet_alone": quiet, "quiet_together": quiet, "busy_alone": busy, "busy_together": busy}
    result |= {"rounds": 1, "seconds": 5, "errors": {}}
    for system in ("bulkhead", "minio"):
        write(directory / f"fairness/{system}.json", [result | {"load": load} for load in REPORT["LOADS"]])
    return directory


def test_refused_request_leaves_its_case_without_a_ratio(checkout, results):
    write_rate(results, "garage", "put-4KiB-16", 500, errors={"503 SlowDown": 1})

    assert report(checkout, "--publish", results).returncode == 0

    manual = (checkout / MANUAL).read_text()
    assert "| PUT 4 KiB, 16 clients | 600 | invalid | 200 | 150 | invalid |" in manual
    assert "| GET 4 KiB, 16 clients | 600 | 100 | 200 | 150 | 3.0× |" in manual


def test_short_or_missing_measurements_are_not_published(checkout, results):
    write_rate(results, "bulkhead", "list", 3000, seconds=4)
    (results / "rates/1/minio/head-4KiB-16.json").unlink()

    refused = report(checkout, "--publish", results)

    assert "shorter than 5 seconds" in refused.stderr
    assert "head-4KiB-16 on both bulkhead and minio" in refused.stderr
    assert (checkout / MANUAL).read_text() == (REPOSITORY / MANUAL).read_text()


def test_check_notices_an_edited_table(checkout, results):
    report(checkout, "--publish", results)
    assert report(checkout, "--check").returncode == 0

    readme = checkout / "README.md"
    readme.write_text(readme.read_text().replace("3.0×", "4.0×"))
    assert "differ from the results" in report(checkout, "--check").stderr
