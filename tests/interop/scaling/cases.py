"""The growth cases of the benchmark: what costs more only because more is configured, connected or recorded."""

import collections
import dataclasses
import statistics
import sys
from collections.abc import Callable


@dataclasses.dataclass(frozen=True)
class Case:
    title: str
    # The figure in the report of `load`.
    field: str
    # The options of `load` for both sizes.
    small: str
    large: str
    # Targets for the large size: the highest ratio to the small one, and to the previous release.
    of_small: float | None = None
    of_previous: float | None = None


COMPONENTS = ("--idle 1000 --with component", "--idle 10000 --with component")
TABLES = ("--idle 1", "--idle 10000")
TAKEOVERS = ("--gateway 10000 --takeover --nodes 3", "--gateway 100000 --takeover --nodes 3")
STORM = "--storm 20000 --busy 30"
CASES = {
    "growth-traffic": Case(
        "Idle traffic of 15 nodes (kB/s): 1 and 1,000 tables", "idle_kb_per_second",
        "--idle 1 --nodes 15", "--idle 1000 --nodes 15", of_small=1.2),
    "growth-login": Case(
        "Login and logout (CPU ms): 0 and 1,000 idle uplinks", "login_cpu_ms",
        TABLES[0], "--idle 1000 --with uplink", of_small=1.5),
    "growth-login-components": Case(
        "Login and logout (CPU ms): 0 and 10,000 idle components", "login_cpu_ms",
        TABLES[0], COMPONENTS[1], of_small=1.5),
    "growth-idle": Case(
        "Idle CPU per node (%): 1,000 and 10,000 components", "idle_cpu_percent", *COMPONENTS, of_previous=0.2),
    "growth-tables": Case("Idle CPU per node (%): 1 and 10,000 unconnected tables", "idle_cpu_percent", *TABLES),
    "growth-status": Case("`status` (CPU ms): 1,000 and 10,000 components", "status_cpu_ms", *COMPONENTS, of_small=12),
    "growth-takeover": Case(
        "Takeover (s): 10,000 and 100,000 joins", "takeover_seconds", *TAKEOVERS, of_small=12, of_previous=1),
    "growth-takeover-cpu": Case(
        "Takeover (CPU s): 10,000 and 100,000 joins", "takeover_cpu_seconds", *TAKEOVERS, of_previous=1),
    "growth-storm": Case(
        "20,000 logins beside 30 busy loops (s): 500 at a time and all at once", "seconds",
        f"{STORM} --batch 500", STORM, of_small=1.5),
}
CASES |= {
    f"growth-copies-{policy}-{phase}": Case(
        f"{title}: 250 and 1,000 instances under `{policy}`", field,
        f"--copies 250 --policy {policy} --parallel 1", f"--copies 1000 --policy {policy} --parallel 1", of_small=5)
    for policy in ("local", "sender", "recipient", "standby")
    for phase, title, field in (
        ("login", "All logins (CPU ms)", "login_cpu_ms"), ("idle", "Idle CPU (%)", "idle_cpu_percent"))
}
# Each measurement covers one period of the nodes' comparison of their configurations.
SECONDS = 5

# The reports of `load` for each build and options.
Reports = dict[tuple[str, str], list[dict[str, float]]]
# Runs `load` with these arguments, and returns its report, or None if it has failed.
Load = Callable[[list[str]], dict[str, float] | None]


def measure(cases: list[Case], load: Load, builds: list[str], rounds: int) -> Reports:
    """Only the first build must pass: a release may be unable to carry the large size."""
    reports: Reports = collections.defaultdict(list)
    runs = dict.fromkeys(options for case in cases for options in (case.small, case.large))
    for options in list(runs) * rounds:
        for build in builds:
            report = load(["--binary", build, "--seconds", str(SECONDS), *options.split()])
            print(f"{options}, {build}: {report or 'failed'}", file=sys.stderr)
            if report:
                reports[build, options].append(report)
            elif build == builds[0]:
                sys.exit(1)
    return reports


def medians(case: Case, reports: Reports, build: str) -> list[float | None]:
    """The figures for the small and the large size."""
    runs = (reports.get((build, options)) for options in (case.small, case.large))
    return [statistics.median(report[case.field] for report in each) if each else None for each in runs]
