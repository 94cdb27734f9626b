"""Turns the measurements of `all` into results.csv and Markdown tables: report.py DIR"""

import csv
import json
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

CELL, ROUTER, PREVIOUS = "Bulkhead", "Via a router", "Previous build"
PEERS = ["Garage", "MinIO", "SeaweedFS"]
# The two sides of each comparison, by the prefix of its files.
SIDES = {peer.lower(): (CELL, peer) for peer in PEERS} | {"router": (CELL, ROUTER), "previous": (ROUTER, PREVIOUS)}


class Window(NamedTuple):
    case: str
    peer: str
    system: str
    per_second: float
    p50_ms: float
    p99_ms: float
    errors: int


def read(directory: Path) -> list[Window]:
    windows = [
        Window(case["case"], peer, system, round(one["per_second"], 2), one["p50_ms"], one["p99_ms"], sum(one["errors"].values()))
        for prefix, (own, peer) in SIDES.items()
        for file in sorted(directory.glob(f"{prefix}-*.json"))
        for case in json.loads(file.read_text())
        for side, system in (("a", own), ("b", peer))
        for one in case[side]
    ]
    return sorted(windows, key=lambda one: ["PUT", "GET", "HEAD"].index(one.case.split()[0]))


def rate(windows: list[Window], system: str) -> float:
    return median(one.per_second for one in windows if one.system == system)


def ratio(windows: list[Window], system: str, peer: str) -> float:
    """Compares only measurements that alternated with each other."""
    paired = [one for one in windows if one.peer == peer]
    return rate(paired, system) / rate(paired, peer) if rate(paired, peer) else float("inf")


def systems(windows: list[Window]) -> list[str]:
    return [system for system in (CELL, ROUTER, *PEERS) if any(one.system == system for one in windows)]


def shown(value: float) -> str:
    return f"{value:,.{1 if value < 100 else 0}f}"


def main(directory: Path) -> None:
    measured = read(directory)
    cases: dict[str, list[Window]] = {}
    for one in measured:
        cases.setdefault(one.case.replace(" x", ", ").replace("KiB", " KiB").replace("MiB", " MiB") + " clients", []).append(one)
    with (directory / "results.csv").open("w") as file:
        csv.writer(file, lineterminator="\n").writerows([Window._fields, *measured])

    columns = systems(measured)
    print(f"| Requests per second | {' | '.join(columns)} | Ratio to the best peer |\n|---|{'--:|' * len(columns)}--:|")
    for name, windows in cases.items():
        best = min((ratio(windows, CELL, peer) for peer in PEERS if peer in columns), default=float("nan"))
        print(f"| {name} | {' | '.join(shown(rate(windows, system)) for system in columns)} | {best:.1f} |")
    if any(one.system == PREVIOUS for one in measured):
        print("\n| Via a router | Ratio to the previous build |\n|---|--:|")
        for name, windows in cases.items():
            print(f"| {name} | {ratio(windows, ROUTER, PREVIOUS):.2f} |")
    print("\n| Bulkhead's latency | p50 (ms) | p99 (ms) |\n|---|--:|--:|")
    for name, windows in cases.items():
        own = [one for one in windows if one.system == columns[0]]
        print(f"| {name} | {median(one.p50_ms for one in own):.1f} | {median(one.p99_ms for one in own):.1f} |")
    print(f"\nFailed requests: {sum(one.errors for one in measured)}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
