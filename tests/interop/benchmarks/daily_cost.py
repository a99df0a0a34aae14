"""Measures what a day of `serve --retention 7d` costs if 1 % of the data changes, on a playground whose clock advances in steps.

The figures are averages over the days after the first retention period. Several runs can share a machine."""

import argparse
import collections
import contextlib
import os
import pathlib
import re
import shutil
import tempfile
import time

from harness.counting_bucket import kind_of
from harness.months import DAY_SECONDS
from harness.protected_cluster import CONFIRMED, RETENTION_DAYS, SMALL_STEP, TABLE, TAKEN, Programs, ProtectedCluster
from harness.tidb_imitation import Tidb, index_key
from harness.workplace import TARGET, say
from interop.benchmarks import daily_idle, daily_processes
from interop.launchers.programs import program
from interop.launchers.tikv_stores import processor_seconds

IDLE_CASES = {"idle": daily_idle.InRealTime, "idle-builtin": daily_idle.WithOwnLog}
CASES = "appended", "scattered", "idle", "tidb", "copy", "processes"
ROW_BYTES = 1000
DAILY_SHARE = 0.01
STEPS_A_DAY, INDEXES_A_DAY = 4, 10
INDEXED_TABLE = TABLE + 1
JOBS_CPU = "  without those of an idle log"
NOT_COMPARED = "a snapshot was not compared"
# Starts the summary before the audit, as in real time. Otherwise the audit would read the new snapshot too.
SUMMARY_STEP = 60
# Retention runs hourly. After a longer step, it would not accept the audit's read as its proof.
HOURLY_STEPS_AFTER_AUDIT = 2
# Real time without a change or a step of the clock, in which the cost of the running log is measured.
IDLE_SECONDS = 30
Figures = collections.defaultdict[str, float]


class Days:
    """The cases `tidb` and `copy` have the changes of `scattered`."""

    def __init__(self, it: ProtectedCluster, case: str, args: argparse.Namespace) -> None:
        self.it, self.case, self.days = it, case, args.days
        it.load(int(args.mb * 1e6 / ROW_BYTES), args.regions, ROW_BYTES, ROW_BYTES)
        self.first_rows = it.rows
        self.indexed_rows = range(max(1, int(it.rows * DAILY_SHARE)))
        self.tidb = Tidb(it.client, it.counter, [TABLE, INDEXED_TABLE]) if case == "tidb" else None
        if self.tidb:
            it.split(index_key(INDEXED_TABLE, 0, 0))
            it.write(self.indexed_rows, INDEXED_TABLE)
        self.buckets = {"": it.bucket} | ({"copy: ": it.copy} if case == "copy" else {})
        # Sizes, multiplied by the days for which they lasted.
        self.integrals: Figures = collections.defaultdict(float)
        self.snapshots = self.hourly_steps = 0

    def step(self, seconds: int) -> None:
        it, days = self.it, seconds / DAY_SECONDS
        self.integrals["snapshot"] += it.snapshot_bytes * it.rows / self.first_rows * days
        self.integrals["snapshots retained"] += sum(path.endswith("/backupmeta") for path in it.bucket.contents("bases/")) * days
        for prefix, bucket in self.buckets.items():
            for path, data in bucket.contents().items():
                self.integrals[f"{prefix}stored {kind_of(path)}"] += len(data) * days
        it.step(seconds)

    def advance_to(self, seconds: int) -> None:
        while (left := seconds - self.it.seconds) > 0:
            taken = self.it.logged(TAKEN)
            if taken > self.snapshots:
                self.snapshots, self.hourly_steps, left = taken, HOURLY_STEPS_AFTER_AUDIT, min(left, SUMMARY_STEP)
            elif self.it.logged(CONFIRMED) + self.it.logged(NOT_COMPARED) < taken:
                left = min(left, SMALL_STEP)
            elif self.hourly_steps:
                self.hourly_steps, left = self.hourly_steps - 1, min(left, 3600)
            self.step(left)

    def pass_day(self) -> None:
        it, steps = self.it, INDEXES_A_DAY if self.tidb else STEPS_A_DAY
        if it.is_legacy:
            # Makes the daily test restore due.
            it.bucket.delete("tikv-pitr/last-verify-restore.json")
        for number in range(steps):
            # The extra second keeps a job with an interval of whole days from being a step late.
            until = it.seconds + DAY_SECONDS // steps + 1
            changed = max(1, round(it.rows * DAILY_SHARE / steps))
            if self.case == "appended":
                it.append(changed)
            else:
                it.write(it.random.sample(range(it.rows), changed))
            if self.tidb:
                self.tidb.add_index(INDEXED_TABLE, self.indexed_rows)
                # Otherwise the ingest would be dated to within hours.
                self.step(1)
                # A snapshot that it causes is taken now.
                self.step(SMALL_STEP)
            self.advance_to(until)
            if self.case == "copy" and number == 0:
                # `serve` applies the retention of the copy by the clock of the machine.
                it.json("archive", "copy", "-s", it.bucket.url, "--to", it.copy.url, "--retention", f"{RETENTION_DAYS}d")

    def totals(self) -> Figures:
        it, totals = self.it, self.integrals.copy()
        for prefix, bucket in self.buckets.items():
            totals.update({prefix + name: count for name, count in bucket.counts.copy().items()})
        scanned = re.findall(rb"^tikv_pitr_playground_scanned_bytes (\d+)", it.counter.page("/metrics"), re.M)
        totals.update({
            "CPU seconds of serve": processor_seconds(it.serve),
            "CPU seconds of the playground": processor_seconds(it.cluster.process),
            "returned by scans": sum(map(int, scanned)),
            "snapshots taken": it.logged(TAKEN),
            "snapshots that confirm the log": it.logged(CONFIRMED),
            "seconds of real time": time.monotonic(),
        })
        return totals

    def measure(self) -> None:
        it, days = self.it, self.days
        # These intervals follow the clock of the machine.
        flags = {
            "copy": ["--copy-to", it.copy.url, "--copy-retention", f"{RETENTION_DAYS}d", "--set=copy.interval=2s"],
            "tidb": ["--set=unlogged-check-interval=1s"],
        }
        it.protect(*flags.get(self.case, []))
        # Puts the snapshots into the middle of a day, so that each is counted together with its checks.
        self.advance_to(DAY_SECONDS // 2)
        totals = [self.totals()]
        for number in range(1, days + 1):
            self.pass_day()
            totals.append(self.totals())
            today = average(totals[-2:])
            multiples = ", ".join(f"{verb} {both_kinds(today, verb) / today['snapshot']:.2f}" for verb in ("stored", "written", "read"))
            say(f"{self.case}, day {number}: {multiples}, snapshots taken {today['snapshots taken']:.0f}")

        skipped = RETENTION_DAYS if days > RETENTION_DAYS else 0
        daily = average(totals[skipped:])
        daily[JOBS_CPU] = daily["CPU seconds of serve"] - self.idle_processors() * daily["seconds of real time"]
        self.report(f"days {skipped + 1} to {days}", daily)
        if self.tidb:
            # Without it, the restore would lack the newest indexes, and no TiDB is there to rebuild them.
            it.take_snapshot()
        it.check_restores()

    def idle_processors(self) -> float:
        """The log is flushed every second of real time. That cost depends on the speed of the benchmark, and not on the simulated days."""
        before = processor_seconds(self.it.serve)
        time.sleep(IDLE_SECONDS)
        return float(processor_seconds(self.it.serve) - before) / IDLE_SECONDS

    def report(self, period: str, daily: Figures) -> None:
        it, snapshot = self.it, daily["snapshot"]
        predicted = it.json("estimate", "-s", it.bucket.url).get("daily") or {}

        def row(title: str, value: float | None, field: str = "", unit: float = 1) -> None:
            cells = ("" if cell is None else f"{cell / unit:.3f}" for cell in (value, predicted.get(field)))
            print(f"  {title:34}{''.join(f'{cell:>11}' for cell in cells)}".rstrip(), flush=True)

        print(f"{self.case}, {period}: bytes as multiples of a snapshot of {snapshot / 1e6:.1f} MB\n  {'a day':34}{'measured':>11}{'estimate':>11}")
        for prefix in self.buckets:
            for verb in f"{prefix}stored", f"{prefix}written", f"{prefix}read":
                row(verb, both_kinds(daily, verb), f"{verb}_bytes", snapshot)
                for kind in "data", "metadata":
                    row(f"  {kind}", daily[f"{verb} {kind}"], unit=snapshot)
            row(f"{prefix}requests for data", daily[f"{prefix}requests data"], f"{prefix}requests")
            row(f"{prefix}requests for metadata", daily[f"{prefix}requests metadata"])
        row("scanned by the store", daily["snapshots taken"] * snapshot + daily["returned by scans"], "scanned_bytes", snapshot)
        row("CPU seconds of serve", daily["CPU seconds of serve"])
        row(JOBS_CPU, daily[JOBS_CPU], "cpu_seconds")
        for title in "CPU seconds of the playground", "snapshots taken", "snapshots that confirm the log", "snapshots retained", "seconds of real time":
            row(title, daily[title])
        row("peak RSS in MiB", int(re.findall(r"VmHWM:\s+(\d+)", pathlib.Path(f"/proc/{it.serve.pid}/status").read_text())[0]) / 1024)
        if predicted:
            row("processors", None, "processors")


def average(totals: list[Figures]) -> Figures:
    """The daily increase of totals that were taken a day apart."""
    return collections.defaultdict(float, {name: (last - totals[0][name]) / (len(totals) - 1) for name, last in totals[-1].items()})


def both_kinds(figures: Figures, verb: str) -> float:
    return figures[f"{verb} data"] + figures[f"{verb} metadata"]


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--program", type=pathlib.Path, default=TARGET / "tikv-pitr", help="the program to measure")
    parser.add_argument("--playground", type=pathlib.Path, default=TARGET / "tikv-pitr-playground", help="the program of the clusters")
    parser.add_argument("--only", nargs="+", choices=[*CASES, "idle-builtin"], default=CASES, help="the cases to run; the last one needs TIKV_SERVER")
    parser.add_argument("--mb", type=float, default=50, help="size of the data")
    parser.add_argument("--regions", type=int, default=25, help="number of its regions")
    parser.add_argument("--days", type=int, default=3 * RETENTION_DAYS, help="simulated days")
    parser.add_argument("--idle-seconds", type=int, default=600, help="real time for which the requests of an idle store are counted")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="another setting of serve")
    parser.add_argument("--keep", action="store_true", help="keep the logs after a success too")
    shared = parser.add_argument_group("the case `processes`")
    shared.add_argument("--shared-mib", type=int, default=256, help="uncompressed size of the data")
    shared.add_argument("--processes", type=int, default=8, help="processes that share the jobs")
    shared.add_argument("--read-seconds", type=float, default=240, help="time in which the connection of one process transfers a snapshot")
    args = parser.parse_args(argv)

    if os.environ.get("TIKV_SERVER"):
        # Each case has its own cache directory, which lacks the peers.
        program("pd")
    for case in args.only:
        folder = pathlib.Path(tempfile.mkdtemp(prefix=f"tikv-pitr-day-{case}-"))
        say(f"the logs are in {folder}, which remains after a failure")
        with contextlib.ExitStack() as stack:
            kind = IDLE_CASES.get(case, ProtectedCluster)
            it = kind(stack, folder, Programs(args.program, args.playground, args.set))
            if case == "processes":
                daily_processes.measure(it, args)
            elif case in IDLE_CASES:
                daily_idle.measure(it, args)
            else:
                Days(it, case, args).measure()
        say(f"{case}: the restore equals the source")
        if not args.keep:
            shutil.rmtree(folder)


if __name__ == "__main__":
    main()
