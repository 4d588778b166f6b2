"""Compares the registry with etcd, through `load --registry`."""

import statistics
import sys
from collections.abc import Callable
from typing import Any

SIZES = (100, 10_000)
# The title of each row, and the target for its share of etcd's CPU time.
ROWS = {
    "linearizable-1": ("`Lookup`, linearizable, 1 in flight", 0.5),
    "linearizable-64": ("`Lookup`, linearizable, 64 in flight", 0.35),
    "local-1": ("`Lookup`, local, 1 in flight", 0.45),
    "local-64": ("`Lookup`, local, 64 in flight", 0.25),
    "list": ("`List`", 0.3),
    "login-1": ("Login, 1 in flight, seen by one watcher", 1.0),
    "login-64": ("Login, 64 in flight", 0.4),
    "watch": ("`Watch`, 1,000 watchers, per event", 0.5),
}


def figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 10 else f"{value:.2g}"


def compare(load: Callable[[list[str]], Any], binary: str, rounds: int, seconds: int) -> None:
    """Prints the medians of alternating rounds. `load` returns None if it fails."""
    servers = {"Switchyard": [], "etcd": ["--etcd", "etcd"]}
    print("\n| Switchyard / etcd | Components | Per second | Median ms | CPU µs | CPU ratio | Target | Met |")
    print("|---|--:|--:|--:|--:|--:|--:|---|")
    for size in SIZES:
        reports: dict[str, list[Any]] = {name: [] for name in servers}
        for name in [*servers] * rounds:
            report = load(["--registry", str(size), "--seconds", str(seconds), "--binary", binary, *servers[name]])
            reports[name].append(report or sys.exit(f"the registry's rows failed on {name}"))
        for key, (title, target) in ROWS.items():
            pairs = [[statistics.median(run[key][field] for run in runs) for runs in reports.values()]
                     for field in ("per_second", "median_ms", "cpu_us")]
            ratio = pairs[-1][0] / pairs[-1][1]
            cells = " | ".join(" / ".join(map(figure, pair)) for pair in pairs)
            print(f"| {title} | {size:,} | {cells} | {ratio:.2f} | {target} | {'yes' if ratio <= target else 'no'} |")
