"""The metrics, logs and health reports of a fleet."""

import json
from pathlib import Path
from urllib.request import urlopen

from support.fleet import DEADLINE_SECONDS


def metrics(fleet, process):
    address = json.loads(Path(fleet.data, "run", f"{process}.json").read_text())["addresses"]["admin"]
    with urlopen(f"http://{address}/metrics", timeout=DEADLINE_SECONDS) as response:
        return response.read().decode()


def count_in_logs(fleet, text):
    # RocksDB's write-ahead logs have numbers for names.
    return sum(log.read_bytes().count(text.encode()) for log in Path(fleet.data).rglob("[!0-9]*.log"))


def problems(fleet):
    """The problems that `health` reports, by kind."""
    health = json.loads(fleet.run("health", "--json", check=False).stdout)
    return {problem["kind"]: problem for problem in health["problems"]}
