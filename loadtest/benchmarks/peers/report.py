"""Turns the measurements of `all` into CSV files, and those into the tables of the README and the manual."""

import argparse
import csv
import json
import re
import sys
from collections.abc import Iterable
from pathlib import Path
from statistics import median

Row = dict[str, str]

ROOT = Path(__file__).resolve().parents[3]
RESULTS = Path("docs/reference/benchmarks/results.csv")
FAIRNESS = Path("docs/reference/benchmarks/fairness.csv")
SECONDS_MIN = 5
INVALID, MISSING = "invalid", "–"

PEERS = {"garage": "Garage", "minio": "MinIO", "seaweedfs": "SeaweedFS"}
SYSTEMS = {"bulkhead": "Bulkhead", "router": "Via a router"} | PEERS
FAIRNESS_SYSTEMS = ["bulkhead", "minio"]
# The published cases, in the order of the tables.
CASES = [
    *("put-4KiB-1", "put-4KiB-16", "put-1MiB-16", "put-16MiB-1", "put-16MiB-4"),
    *("get-4KiB-1", "get-4KiB-16", "get-1MiB-16", "get-1MiB-16-tls", "get-16MiB-4"),
    *("head-4KiB-16", "delete-4KiB-16", "list"),
]
# The columns of the README's table, each with its case for many clients and for one.
SUMMARY_COLUMNS = {
    "PUT 4 KiB": ("put-4KiB-16", "put-4KiB-1"),
    "PUT 1 MiB": ("put-1MiB-16", ""),
    "PUT 16 MiB": ("put-16MiB-4", "put-16MiB-1"),
    "GET 4 KiB": ("get-4KiB-16", "get-4KiB-1"),
    "GET 1 MiB": ("get-1MiB-16", ""),
    "GET 16 MiB": ("get-16MiB-4", ""),
    "HEAD": ("head-4KiB-16", ""),
    "DELETE": ("delete-4KiB-16", ""),
    "LIST": ("", "list"),
}
LOADS = {"PUT 4KiB x256": "PUT 4 KiB, 256 clients", "PUT 1MiB x64": "PUT 1 MiB, 64 clients", "GET 1MiB x64": "GET 1 MiB, 64 clients"}


def read_rates(directory: Path) -> list[Row]:
    rows = []
    for file in sorted(directory.glob("rates/*/*/*.json")):
        for window in json.loads(file.read_text()):
            # The rate in the file counts the keys of a listing, but the tables count requests.
            per_second = window["operations"] / window["seconds"]
            row = {"case": file.stem, "system": file.parent.name, "round": file.parent.parent.name}
            row |= {"seconds": f"{window['seconds']:.2f}", "per_second": f"{per_second:.2f}"}
            row |= {name: str(window[name]) for name in ("p50_ms", "p99_ms")}
            rows.append(row | {"errors": str(sum(window["errors"].values()))})
    return rows


def read_fairness(directory: Path) -> list[Row]:
    rows = []
    for file in sorted(directory.glob("fairness/*.json")):
        for result in json.loads(file.read_text()):
            row = {"load": result["load"], "system": file.stem, "rounds": str(result["rounds"]), "seconds": str(result["seconds"])}
            for window in ("quiet_alone", "quiet_together", "busy_alone", "busy_together"):
                row |= {f"{window}_{name}": str(round(value, 3)) for name, value in result[window].items()}
            rows.append(row | {"errors": str(sum(result["errors"].values()))})
    return rows


def read_csv(file: Path) -> list[Row]:
    return list(csv.DictReader(file.read_text().splitlines())) if file.exists() else []


def write_csv(file: Path, rows: list[Row]) -> None:
    with file.open("w") as output:
        writer = csv.DictWriter(output, list(rows[0]), lineterminator="\n")
        writer.writeheader()
        writer.writerows(rows)


def select(rows: list[Row], **values: str) -> list[Row]:
    return [row for row in rows if values.items() <= row.items()]


def is_valid(rows: list[Row]) -> bool:
    """A measurement is invalid if a request failed or was refused, or if none finished."""
    counts = [value for row in rows for name, value in row.items() if name.endswith(("per_second", "requests"))]
    return all(row["errors"] == "0" for row in rows) and all(float(count) > 0 for count in counts)


def peers_of(case: str) -> list[str]:
    """Garage cannot serve TLS."""
    return [peer for peer in PEERS if peer != "garage" or not case.endswith("-tls")]


def median_of(rows: list[Row], column: str = "per_second") -> float:
    return median(float(row[column]) for row in rows)


def format_number(value: float) -> str:
    return f"{value:,.{1 if value < 100 else 0}f}"


def format_median(rows: list[Row], column: str = "per_second") -> str:
    if not rows:
        return MISSING
    return format_number(median_of(rows, column)) if is_valid(rows) else INVALID


def format_case(case: str) -> str:
    if case == "list":
        return "LIST of 1,000 keys, 1 client"
    operation, size, clients, *tls = case.split("-")
    shown_size = f" {size[:-3]} {size[-3:]}" if operation in ("put", "get") else ""
    return f"{operation.upper()}{shown_size}, {clients} client{'' if clients == '1' else 's'}{', TLS' if tls else ''}"


def format_ratio(rows: list[Row]) -> str:
    """Returns Bulkhead's ratio to the fastest peer in a case. It uses only the rounds that measured both."""
    if not is_valid([row for row in rows if row["system"] != "router"]):
        return INVALID

    ratios = []
    for peer in PEERS:
        pairs = [(own, other) for other in select(rows, system=peer) for own in select(rows, system="bulkhead", round=other["round"])]
        if pairs:
            ratios.append(median(float(own["per_second"]) / float(other["per_second"]) for own, other in pairs))
    return f"{min(ratios):.{2 if min(ratios) < 2 else 1}f}×" if ratios else MISSING


def format_table(header: list[str], rows: Iterable[list[str]], text_columns: int = 1) -> str:
    alignment = "|" + "---|" * text_columns + "--:|" * (len(header) - text_columns)
    first, *others = (f"| {' | '.join(row)} |" for row in (header, *rows))
    return "\n".join([first, alignment, *others])


def rate_tables(rates: list[Row]) -> dict[str, str]:
    names = dict.fromkeys(CASES + [row["case"] for row in rates])
    cases = {format_case(case): rows for case in names if (rows := select(rates, case=case))}
    systems = [system for system in SYSTEMS if select(rates, system=system)]
    details, latencies = [], []
    for title, rows in cases.items():
        own = select(rows, system="bulkhead")
        details.append([title, *(format_median(select(rows, system=system)) for system in systems), format_ratio(rows)])
        latencies.append([title, format_median(own, "p50_ms"), format_median(own, "p99_ms")])

    return {
        "rates": format_table(["Requests per second", *(SYSTEMS[system] for system in systems), "Ratio to the best peer"], details),
        "latencies": format_table(["Bulkhead's latency", "p50 (ms)", "p99 (ms)"], latencies),
    }


def format_slowdown(row: Row, quantile: str) -> str:
    alone, together = (float(row[f"quiet_{window}_{quantile}_ms"]) for window in ("alone", "together"))
    return f"{format_number(alone)} → {format_number(together)} ms ({together / alone:.1f}×)"


def fairness_cells(row: Row) -> list[str]:
    if not is_valid([row]):
        return [INVALID] * 5
    rate_alone, rate, p50, slowest = (
        float(row[f"busy_{name}"]) for name in ("alone_per_second", "together_per_second", "together_p50_ms", "together_max_ms")
    )
    return [
        format_slowdown(row, "p50"),
        format_slowdown(row, "p99"),
        f"{format_number(rate_alone)} → {format_number(rate)} ({rate / rate_alone:.0%})",
        f"{format_number(p50)} ms",
        f"{format_number(slowest)} ms ({slowest / p50:.1f}×)",
    ]


def fairness_table(fairness: list[Row]) -> str:
    header = ["Busy account", "System", "Quiet p50", "Quiet p99", "Busy requests per second", "Busy median", "Busy slowest"]
    rows = [
        [title, SYSTEMS[system], *fairness_cells(row)]
        for load, title in LOADS.items()
        for system in FAIRNESS_SYSTEMS
        for row in select(fairness, load=load, system=system)
    ]
    return format_table(header, rows, text_columns=2)


def detailed_tables(rates: list[Row], fairness: list[Row]) -> dict[str, str]:
    return rate_tables(rates) | {"fairness": fairness_table(fairness)}


def summary_tables(rates: list[Row], fairness: list[Row]) -> str:
    """Returns the two short tables of the README."""
    ratios = [
        [title, *(format_ratio(select(rates, case=cases[index])) for cases in SUMMARY_COLUMNS.values())]
        for index, title in enumerate(["4 to 16", "1"])
    ]
    slowdowns = [
        [SYSTEMS[system], *(fairness_cells(row)[1] for load in LOADS for row in select(fairness, load=load, system=system))]
        for system in FAIRNESS_SYSTEMS
    ]
    slowdown_header = ["A quiet account's p99, alone → beside", *LOADS.values()]
    return format_table(["Clients", *SUMMARY_COLUMNS], ratios) + "\n\n" + format_table(slowdown_header, slowdowns)


def find_gaps(rates: list[Row], fairness: list[Row]) -> list[str]:
    """Returns the reasons why the measurements cannot be published."""
    gaps = []
    for case in CASES:
        own_rounds = {row.get("round") for row in select(rates, case=case, system="bulkhead")}
        for peer in peers_of(case):
            if not any(row.get("round") in own_rounds for row in select(rates, case=case, system=peer)):
                gaps.append(f"no round measured {case} on both bulkhead and {peer}")
    for system in FAIRNESS_SYSTEMS:
        gaps += [f"fairness with {load} is missing for {system}" for load in LOADS if not select(fairness, load=load, system=system)]
    if any(float(row.get("seconds", 0)) < SECONDS_MIN and row["errors"] == "0" for row in rates + fairness):
        gaps.append(f"some measurements are shorter than {SECONDS_MIN} seconds")
    return gaps


def insert_tables(page: str, tables: dict[str, str]) -> str:
    for name, table in tables.items():
        start, end = f"<!-- generated table: {name} -->", "<!-- end of generated table -->"
        page, count = re.subn(f"{start}.*?{end}", f"{start}\n{table}\n{end}", page, flags=re.DOTALL)
        if count != 1:
            sys.exit(f"expected one block that starts with {start}, but found {count}")
    return page


def generate_pages(root: Path, rates: list[Row], fairness: list[Row]) -> dict[Path, str]:
    if gaps := find_gaps(rates, fairness):
        sys.exit("\n  ".join(["the results are incomplete; run loadtest/benchmarks/peers/all, and then `make bench-tables RESULTS=DIR`", *gaps]))

    pages = {
        root / "README.md": {"summary": summary_tables(rates, fairness)},
        root / "docs/reference/benchmarks.md": detailed_tables(rates, fairness),
    }
    return {file: insert_tables(file.read_text(), tables) for file, tables in pages.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path, nargs="?", help="results of `all` (default: the published CSV files)")
    parser.add_argument("--root", type=Path, default=ROOT, help="the checkout (default: this one)")
    action = parser.add_mutually_exclusive_group()
    action.add_argument("--publish", action="store_true", help="write the CSV files and the tables, instead of printing the tables")
    action.add_argument("--check", action="store_true", help="fail unless the published tables match the results")
    options = parser.parse_args()

    rates = read_rates(options.results) if options.results else read_csv(options.root / RESULTS)
    fairness = read_fairness(options.results) if options.results else read_csv(options.root / FAIRNESS)
    if options.publish:
        for file, text in generate_pages(options.root, rates, fairness).items():
            file.write_text(text)
        write_csv(options.root / RESULTS, rates)
        write_csv(options.root / FAIRNESS, fairness)
    elif options.check:
        for file, text in generate_pages(options.root, rates, fairness).items():
            if text != file.read_text():
                sys.exit(f"the tables in {file} differ from the results; run `make bench-tables`")
    else:
        print(*detailed_tables(rates, fairness).values(), sep="\n\n")
        if gaps := find_gaps(rates, fairness):
            print(f"\nThe results cannot be published yet. Reason 1 of {len(gaps)}: {gaps[0]}.")


if __name__ == "__main__":
    main()
