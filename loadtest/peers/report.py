"""Turns the measurements of `all` into results.csv, chart.svg and two Markdown tables: report.py DIR"""

import csv
import json
import sys
from pathlib import Path
from statistics import median
from typing import NamedTuple

COLOURS = {"Bulkhead": "#0b5cad", "Garage": "#e69f00", "MinIO": "#cc79a7", "SeaweedFS": "#009e73"}
PEERS = list(COLOURS)[1:]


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
        for peer in PEERS
        for file in sorted(directory.glob(f"{peer.lower()}-*.json"))
        for case in json.loads(file.read_text())
        for side, system in (("a", "Bulkhead"), ("b", peer))
        for one in case[side]
    ]
    return sorted(windows, key=lambda one: ["PUT", "GET", "HEAD"].index(one.case.split()[0]))


def rate(windows: list[Window], system: str) -> float:
    return median(one.per_second for one in windows if one.system == system)


def shown(value: float) -> str:
    return f"{value:,.{1 if value < 100 else 0}f}"


def chart(cases: dict[str, list[Window]]) -> str:
    """Draws one panel of bars for each case, scaled to its fastest system."""
    height = 45 + 125 * -(-len(cases) // 3)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 900 {height}" font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="white"/><text x="15" y="24" font-size="15">Requests per second (higher is better)</text>',
    ]
    for number, (name, windows) in enumerate(cases.items()):
        rates = {system: rate(windows, system) for system in COLOURS}
        lines.append(f'<g transform="translate({15 + 295 * (number % 3)} {58 + 125 * (number // 3)})"><text font-weight="bold">{name}</text>')
        for row, (system, value) in enumerate(rates.items()):
            top, width = 10 + 21 * row, round(150 * value / max(rates.values()))
            bar = f'<rect x="75" y="{top}" width="{width}" height="16" fill="{COLOURS[system]}"/>'
            lines.append(f'<text y="{top + 12}">{system}</text>{bar}<text x="{80 + width}" y="{top + 12}">{shown(value)}</text>')
        lines.append("</g>")
    return "\n".join([*lines, "</svg>\n"])


def main(directory: Path) -> None:
    measured = read(directory)
    cases: dict[str, list[Window]] = {}
    for one in measured:
        cases.setdefault(one.case.replace(" x", ", ").replace("KiB", " KiB").replace("MiB", " MiB") + " clients", []).append(one)
    with (directory / "results.csv").open("w") as file:
        csv.writer(file, lineterminator="\n").writerows([Window._fields, *measured])
    (directory / "chart.svg").write_text(chart(cases))

    print(f"| Requests per second | {' | '.join(COLOURS)} | Ratio to the best peer |\n|---|--:|--:|--:|--:|--:|")
    for name, windows in cases.items():
        ratio = min(rate([one for one in windows if one.peer == peer], "Bulkhead") / rate(windows, peer) for peer in PEERS if rate(windows, peer))
        print(f"| {name} | {' | '.join(shown(rate(windows, system)) for system in COLOURS)} | {ratio:.1f} |")
    print("\n| Bulkhead's latency | p50 (ms) | p99 (ms) |\n|---|--:|--:|")
    for name, windows in cases.items():
        own = [one for one in windows if one.system == "Bulkhead"]
        print(f"| {name} | {median(one.p50_ms for one in own):.1f} | {median(one.p99_ms for one in own):.1f} |")
    print(f"\nFailed requests: {sum(one.errors for one in measured)}")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
