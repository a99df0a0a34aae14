"""Times the summary and the audit of a snapshot with one process and with several, each with its own slow connection to the storage."""

import argparse
import dataclasses
import signal
import time

from harness.protected_cluster import CONFIRMED, SMALL_STEP, SUMMARIZED, Process, ProtectedCluster
from harness.workplace import end

REGIONS, ROW_BYTES, RANDOM_BYTES = 32, 32 << 10, 512
HELPER_START_SECONDS = 5
# By job: the step of the clock that starts it, and the line that ends it.
JOBS = {"summary": (60, SUMMARIZED), "audit": (SMALL_STEP, CONFIRMED)}


@dataclasses.dataclass
class Run:
    seconds: float
    bytes_read: int
    readers: int
    has_killed: bool


class Team:
    def __init__(self, it: ProtectedCluster, read_seconds: float) -> None:
        self.it, self.read_seconds = it, read_seconds
        self.helpers: dict[str, Process] = {}

    def start_helpers(self, count: int) -> None:
        missing = [name for number in range(count) if (name := f"serve-{number}") not in self.helpers]
        self.helpers |= {name: self.it.start_helper(name) for name in missing}
        time.sleep(HELPER_START_SECONDS if missing else 0)

    def kill_a_reader(self) -> bool:
        for name in self.helpers:
            if self.it.bucket.busy_until.get(name, 0) > time.monotonic():
                end(self.helpers.pop(name), signal.SIGKILL)
                return True
        return False

    def time_job(self, job: str, lines_before: int, kill_after_bytes: float) -> Run:
        it, (step, line) = self.it, JOBS[job]
        before, began, has_killed = it.bucket.read_by.copy(), time.monotonic(), False

        def is_done() -> bool:
            nonlocal has_killed
            if not has_killed and (it.bucket.read_by.copy() - before).total() >= kill_after_bytes:
                has_killed = self.kill_a_reader()
            return it.logged(line) > lines_before

        it.advance(step)
        it.wait(f"the {job}", is_done)
        read = it.bucket.read_by.copy() - before
        return Run(time.monotonic() - began, read.total(), len(read), has_killed)

    def measure(self, processes: int, undisturbed: dict[str, Run] | None = None) -> dict[str, Run]:
        """With the results of an undisturbed round, kills a helper in the middle of each job."""
        it, runs = self.it, {}
        self.start_helpers(processes - 1)
        # A change in each region, so that the audit can skip none.
        it.write(range(0, it.rows, it.region_rows))
        it.bucket.read_rate = 0
        # Restarts the timers of the jobs, so that none starts before its measurement.
        it.step(SMALL_STEP)
        lines = {job: it.logged(line) for job, (_, line) in JOBS.items()}
        it.bucket.read_rate = it.snapshot_bytes / self.read_seconds
        it.take_snapshot()
        for job in JOBS:
            self.start_helpers(processes - 1)
            # At exactly half, all processes would be between two partitions.
            runs[job] = self.time_job(job, lines[job], 0.45 * undisturbed[job].bytes_read if undisturbed else float("inf"))
            it.wait_archived()
        it.bucket.read_rate = 0
        return runs


def show(title: str, run: Run, remark: str = "") -> None:
    print(f"  {title:32} {run.seconds:7.1f} s, {run.bytes_read:11,} bytes read by {run.readers}  {remark}".rstrip(), flush=True)


def measure(it: ProtectedCluster, args: argparse.Namespace) -> None:
    it.load((args.shared_mib << 20) // ROW_BYTES, REGIONS, ROW_BYTES, RANDOM_BYTES)
    it.protect()
    for _ in range(2):
        it.step(SMALL_STEP)
    it.wait("the first summary", lambda: it.logged(SUMMARIZED))
    print(f"processes: a snapshot has {it.snapshot_bytes:,} bytes, which one process reads in {args.read_seconds} s", flush=True)

    team, count = Team(it, args.read_seconds), args.processes
    alone = team.measure(1)
    for job, run in alone.items():
        show(f"{job}, 1 process", run)
    if it.is_legacy:
        print("  this version does not share jobs")
    elif count > 1:
        shared = team.measure(count)
        for job, run in shared.items():
            show(f"{job}, {count} processes", run, f"{alone[job].seconds / run.seconds:.1f} times as fast")
        for job, run in team.measure(count, shared).items():
            twice = run.bytes_read - shared[job].bytes_read
            remark = f"{twice:,} bytes read twice, {twice / it.snapshot_bytes:.3f} snapshots"
            show(f"{job}, one killed", run, remark if run.has_killed else "not measured: no helper was reading")
    it.check_restores()
