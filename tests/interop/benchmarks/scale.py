"""Counts what the program costs a large cluster: a real PD with simulated stores. A cluster of a tenth of the size runs at the same time."""

import argparse
import contextlib
import dataclasses
import json
import pathlib
import resource
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence

from harness.workplace import TARGET
from interop.benchmarks.scale_cases import CASES, STEADY_CASES, Cases
from interop.benchmarks.scale_cluster import SERVERS, ScaleCluster, Settings, Usage
from interop.benchmarks.scale_restore import MAX_PARTITIONS, PROCESSORS, restore

GROWTH_FACTOR = 10
MAX_GROWTH = 12
# The growth of a count below this is noise.
SIGNIFICANT = {"requests": 200, "connections": 200, "bytes": 1 << 20}
# One coordinates, two restart, the next one searches for their leaders, and one represents the others.
MIN_SIDECARS = 5


@dataclasses.dataclass
class Outcome:
    case: str
    stores: int
    regions: int
    usage: Usage = dataclasses.field(default_factory=Usage)
    error: str | None = None

    def value(self, server: str, unit: str) -> float:
        """A rate for a steady case, otherwise a total."""
        return self.scaled(self.usage.total(unit, server))

    def scaled(self, total: float) -> float:
        return total / (self.usage.seconds if self.case in STEADY_CASES else 1)

    def comparable(self, server: str, unit: str) -> float:
        """`value` without the bytes of audits. A case has none, one or two audits of a sidecar, and its weight multiplies that chance."""
        return self.value(server, unit) - (self.scaled(self.usage.audit_bytes) if (server, unit) == ("pd", "bytes") else 0)

    def audit_round_bytes(self) -> float:
        """What one audit by every sidecar takes."""
        return self.usage.audit_bytes / self.usage.audits * self.stores

    def describe(self) -> str:
        usage = self.usage
        lines = [f"{self.case}, {self.stores} stores, {self.regions:,} regions: {usage.seconds:.1f} s" + (f"; FAILED: {self.error}" if self.error else "")]
        if not usage.totals:
            return lines[0]

        period = "a second" if self.case in STEADY_CASES else "in total"
        for server in SERVERS:
            requests, size, connections = (self.value(server, unit) for unit in ("requests", "bytes", "connections"))
            lines.append(f"  {server:8} {requests:12,.1f} requests {size / 1e6:10,.3f} MB {connections:10,.2f} connections {period}")
        frequent = sorted(usage.methods.items(), key=lambda item: -item[1])[:8]
        lines.append("  most requests: " + ", ".join(f"{method} {count:,.0f}" for method, count in frequent))
        listings, audits = usage.total("regions") / self.regions, usage.audited_regions / self.regions
        lines.append(f"  PD listed all regions {listings:.2f} times" + (f", {audits:.2f} of them for the audits of ordinary sidecars" if audits else ""))
        if usage.audits:
            lines.append(f"  {usage.audits / self.stores:.2f} audits for each store, of {usage.audit_bytes / usage.audits / 1e6:,.1f} MB each")
        lines.extend(f"  {name}: {seconds:.1f} s of CPU time, {usage.peak_mib[name]} MiB" for name, seconds in usage.cpu_seconds.items())
        if usage.recovery_seconds is not None:
            lines.append(f"  the checkpoint advanced after {usage.recovery_seconds:.1f} s")
        return "\n".join(lines)


class Report:
    """Prints and stores each outcome at once."""

    def __init__(self, file: pathlib.Path) -> None:
        self.file, self.mutex = file, threading.Lock()

    def add(self, outcome: Outcome) -> None:
        with self.mutex, self.file.open("a") as file:
            print(json.dumps(dataclasses.asdict(outcome)), file=file)
            print(outcome.describe(), flush=True)

    @contextlib.contextmanager
    def attempt(self, outcomes: dict[str, Outcome], case: str, settings: Settings) -> Iterator[Usage]:
        outcome = outcomes[case] = Outcome(case, settings.stores, settings.regions)
        try:
            yield outcome.usage
        except Exception as error:
            outcome.error = str(error) or repr(error)
        self.add(outcome)


def run_cases(cluster: ScaleCluster, names: Sequence[str], report: Report, outcomes: dict[str, Outcome]) -> None:
    with contextlib.closing(cluster):
        with report.attempt(outcomes, "load", cluster.settings) as usage:
            began = time.monotonic()
            cluster.start()
            usage.seconds = time.monotonic() - began
        if outcomes["load"].error:
            return

        cases = Cases(cluster)
        for name in names:
            with report.attempt(outcomes, name, cluster.settings) as usage:
                cases.run(name, usage)


def goals(settings: Settings) -> Iterator[tuple[str, str, float, Callable[[Usage], float]]]:
    """The case, what is measured, its limit, and how to compute it."""
    for case in ("idle", "sidecar-idle"):
        yield case, "requests a second at PD and its etcd", 500, lambda usage: usage.total("requests", "pd", "etcd") / usage.seconds
        yield case, "new connections a second", 1, lambda usage: usage.total("connections") / usage.seconds
        yield case, "MiB of the coordinator", 1024, lambda usage: usage.peak_mib[usage.coordinator]
        yield case, "cores of the coordinator", 0.5, lambda usage: usage.cpu_seconds[usage.coordinator] / usage.seconds

    yield "sidecar-restart", "listings of all regions besides audits", 2, lambda usage: (usage.total("regions") - usage.audited_regions) / settings.regions
    for case in ("dead-store", "new-coordinator", "pipelined"):
        yield case, "seconds until the checkpoint advances", 2 * settings.flush_seconds + 60, lambda usage: usage.recovery_seconds or 0
    yield "paced", "seconds of the highest lag", 120, lambda usage: usage.recovery_seconds or 0
    yield "promotion", "seconds", 120, lambda usage: usage.seconds
    partitions = min(settings.regions, MAX_PARTITIONS)
    yield "restore", f"seconds for {partitions:,} partitions with {PROCESSORS} processors", settings.timeout_seconds, lambda usage: usage.seconds


def print_row(case: str, goal: str, value: str, verdict: str) -> None:
    print(f"{case:16} {goal:72} {value:>10}  {verdict}")


def print_goal(case: str, goal: str, value: float, limit: float) -> None:
    print_row(case, f"{goal}, at most {limit}", f"{value:,.2f}", "met" if value <= limit else "NOT MET")


def print_goals(settings: Settings, outcomes: dict[str, Outcome]) -> None:
    print(f"\nGoals at {settings.stores} stores and {settings.regions:,} regions, with a flush every {settings.flush_seconds} s")
    for case, goal, limit, compute in goals(settings):
        if case not in outcomes:
            print_row(case, goal, "", "not run")
        elif outcomes[case].error:
            print_row(case, goal, "", "FAILED")
        else:
            print_goal(case, goal, compute(outcomes[case].usage), limit)
    print_row("real TiKV", "CPU time of all processes", "", "see make bench-cluster")


def print_growth(small: dict[str, Outcome], large: dict[str, Outcome]) -> None:
    first = next(iter(small.values()))
    print(f"\nGrowth from {first.stores} stores and {first.regions:,} regions: the largest of each case, and all above the limit")
    for case in (case for case in CASES if case in small and case in large):
        if small[case].error or large[case].error:
            print_row(case, "growth", "", "FAILED")
            continue

        factors = []
        for server in SERVERS:
            for unit, significant in SIGNIFICANT.items():
                if large[case].usage.total(unit, server) >= significant:
                    before, after = (outcomes[case].comparable(server, unit) for outcomes in (small, large))
                    suffix = " besides audits" if after != large[case].value(server, unit) else ""
                    factors.append((after / before if before else float("inf"), f"{server} {unit}{suffix}"))
        if all(outcomes[case].usage.audits and outcomes[case].usage.audit_bytes for outcomes in (small, large)):
            factors.append((large[case].audit_round_bytes() / small[case].audit_round_bytes(), "pd bytes of one audit by every sidecar"))
        for rank, (factor, name) in enumerate(sorted(factors, reverse=True)):
            if rank == 0 or factor > MAX_GROWTH or (case == "restore" and name.startswith("etcd")):
                print_goal(case, name, factor, MAX_GROWTH)


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--program", type=pathlib.Path, default=TARGET / "tikv-pitr", help="the tikv-pitr to measure")
    parser.add_argument("--simulator", type=pathlib.Path, default=TARGET / "tikv-pitr-scale", help="the program of tests/scale")
    parser.add_argument("--stores", type=int, default=100, help="simulated stores")
    parser.add_argument("--regions", type=int, default=1_000_000, help="regions with three peers")
    parser.add_argument("--cases", nargs="+", choices=CASES, default=CASES, metavar="CASE", help="what to run")
    parser.add_argument("--sidecars", type=int, default=MIN_SIDECARS, help="real sidecars; the others are imitated")
    parser.add_argument("--latency-ms", type=int, default=1, help="of the stores and the storage")
    parser.add_argument("--flush-seconds", type=int, default=180, help="the flush interval; a shorter one costs more and ends sooner")
    parser.add_argument("--idle-seconds", type=int, default=180, help="how long the idle coordinator is measured; a multiple of the flush interval")
    parser.add_argument("--audit-seconds", type=int, default=360, help="the same for sidecars; under 300 omits the audit of their regions")
    parser.add_argument("--write-rate", type=int, default=200, help="regions of a store that get a write in each second; with the log of TiKV, in each flush")
    parser.add_argument("--timeout-seconds", type=int, default=600, help="after which a wait fails its case")
    parser.add_argument("--no-growth", action="store_true", help="omit the smaller cluster")
    parser.add_argument("--dir", type=pathlib.Path, help="an empty folder in which the logs and results.jsonl stay")
    args = parser.parse_args(arguments)
    if not MIN_SIDECARS <= args.sidecars <= args.stores:
        parser.error(f"--sidecars must be from {MIN_SIDECARS} to --stores")
    return args


def main(arguments: Sequence[str]) -> int:
    """Returns 1 if a case has failed. A goal that is not met is a result."""
    args = parse(arguments)
    # The stores share one process, and an older coordinator opens 32 connections to each.
    most_files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))

    settings = Settings(**{field.name: getattr(args, field.name) for field in dataclasses.fields(Settings)})
    smaller = dataclasses.replace(settings, stores=max(args.sidecars, args.stores // GROWTH_FACTOR), regions=max(1, args.regions // GROWTH_FACTOR))
    names = [case for case in CASES if case in args.cases and case != "restore"]
    large: dict[str, Outcome] = {}
    small: dict[str, Outcome] = {}

    with contextlib.ExitStack() as stack:
        folder = args.dir or pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="tikv-pitr-scale-")))
        folder.mkdir(parents=True, exist_ok=True)
        report = Report(folder / "results.jsonl")

        if names:
            reference = stack.enter_context(contextlib.closing(ScaleCluster(folder / "small", smaller)))
            thread = threading.Thread(target=run_cases, args=(reference, names, report, small), daemon=True)
            if not args.no_growth:
                thread.start()
            run_cases(ScaleCluster(folder / "large", settings), names, report, large)
            if not args.no_growth:
                thread.join()
        if "restore" in args.cases:
            partitions = min(settings.regions, MAX_PARTITIONS)
            runs = [] if args.no_growth else [(small, dataclasses.replace(smaller, regions=max(1, partitions // GROWTH_FACTOR)))]
            for outcomes, size in (*runs, (large, dataclasses.replace(settings, regions=partitions))):
                with report.attempt(outcomes, "restore", size) as usage:
                    restore(folder, size, usage)

    print_goals(settings, large)
    if small:
        print_growth(small, large)
    return int(any(outcome.error for outcome in (*large.values(), *small.values())))


if __name__ == "__main__":
    # So that the servers are stopped.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main(sys.argv[1:]))
