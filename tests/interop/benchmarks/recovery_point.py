"""Measures how much three stores under load lose with `serve --retention 7d` and default settings, and what the requests cost.

The stores are the tikv-server in TIKV_SERVER, or without it those of the playground. The archive is a bucket in this process."""

import argparse
import contextlib
import os
import pathlib
import random
import shutil
import signal
import tempfile
import time

from chaos import regions
from chaos.__main__ import isolate_environment
from chaos.deployment import Deployment
from chaos.oracle import Oracle
from chaos.product import Product
from chaos.restores import check_report, empty_playground
from chaos.settings import BUILTIN, MODES, SIDECARS, Settings
from harness.counting_bucket import CountingBucket
from harness.protected_cluster import checkpoint
from harness.workplace import TARGET, Workplace, end, say

CASES = "lag", "flush", "kills", "outage"
GOAL_SECONDS = 10
MONTH_SECONDS = 30 * 24 * 3600


def seconds_of(ts: int) -> float:
    return (ts >> 18) / 1000


class WithDefaults(Product):
    def serve_flags(self) -> list[str]:
        return ["-u", self.pd, "-s", self.archive, "--retention", "7d", "--send-credentials-to-tikv"]


class Bench(Deployment):
    def __init__(self, place: Workplace, settings: Settings, bucket: CountingBucket) -> None:
        super().__init__(place, settings)
        self.bucket, self.chance = bucket, random.Random(settings.seed)
        self.product = WithDefaults(place, self.source.pd, lambda _: bucket.url, settings)

    def start(self) -> None:
        self.source.start()
        self.wait("every region has three replicas", self.source.is_replicated)
        self.write_briefly(*self.workload())
        for change in [regions.split, regions.move_leader] * 6:
            regions.apply(self, change, self.chance)
        began = time.monotonic()
        self.start_log()
        say(f"protected {time.monotonic() - began:.0f} s after the start of `serve`")
        self.start_load()

    def workload(self) -> list[str]:
        """Omits what has a documented lag of its own: open and pipelined transactions, and large regions of polled keys."""
        protocols = ",".join(name for name in self.settings.protocols if name != "pipelined")
        return ["-orderly", f"-first-bytes={ord('r')}", f"-protocols={protocols}"]

    def start_load(self) -> None:
        self.client.start(*self.workload())
        self.wait_for_present()

    def wait_for_present(self) -> float:
        began = time.time()
        self.wait("the log is up to date", lambda: self.archived() > max(began, time.time() - GOAL_SECONDS / 2), 0.1)
        return time.time() - began

    def archived(self) -> float:
        return seconds_of(checkpoint(self.bucket))

    def measure_lag(self, seconds: int) -> None:
        lags, counts, commits, began = [], self.bucket.counts.copy(), len(self.client.commits()), time.time()
        while time.time() < began + seconds:
            lags.append(time.time() - self.archived())
            time.sleep(0.1)
        lags.sort()
        counts, rate = self.bucket.counts.copy() - counts, (len(self.client.commits()) - commits) / seconds
        say(f"lag at {rate:.0f} commits a second: median {lags[len(lags) // 2]:.1f} s, p99 {lags[len(lags) * 99 // 100]:.1f} s, highest {lags[-1]:.1f} s")

        monthly = {name: count * MONTH_SECONDS / seconds for name, count in counts.items()}
        estimate = self.product.report("estimate", "-s", self.bucket.url)
        say(f"a month: {monthly['writes and listings']:,.0f} writes and listings, {monthly['checkpoints']:,.0f} of them checkpoints")
        say(f"  {monthly.get('requests data', 0) + monthly['requests metadata']:,.0f} requests in all; `estimate`: {estimate['monthly']}")

    def measure_flushes(self) -> None:
        durations = []
        for _ in range(10):
            time.sleep(self.chance.uniform(0, 5))
            began = time.time()
            self.product.report("log", "flush", "-u", self.source.pd)
            durations.append(time.time() - began)
            assert self.archived() > began - 0.1, "`log flush` has returned early"
        say(f"`log flush`: {min(durations):.1f} to {max(durations):.1f} s")

    def measure_kill(self) -> float:
        """Kills everything but the storage. Returns the age of the oldest acknowledged transaction that a restore lacks."""
        time.sleep(self.chance.uniform(5, 15))
        pd, killed_at = self.source.fleet.pd_server, time.time()
        for process in self.place.processes:
            process.kill()
        for process in self.place.processes:
            process.wait()
        self.product.serves.clear()
        self.source.stopped.update(self.source.stores)
        self.client.process = None

        with empty_playground(self) as (target, _):
            report = self.product.report("restore", "point", "-u", target, "-s", self.bucket.url)
            restored, at = self.client.dump(target), report["restored"]["tso"]
        lost = [txn.commit for txn in self.client.journal.read() if txn.commit and txn.marker not in restored]
        age = killed_at - seconds_of(min(lost)) if lost else 0

        pd.start()
        for store in self.source.stores:
            self.source.restart_store(store)
        self.product.start_serves(self.source.stores)
        Oracle(self.client.journal, self.client.commit_times).check("the restore after a kill", at, restored)
        check_report(at, report)
        self.start_load()
        say(f"  a kill lost {len(lost)} transactions of the last {age:.1f} s; up to date again after {time.time() - killed_at:.0f} s")
        return age

    def measure_outage(self) -> None:
        """TiKV alone pauses 150 to 295 s after the start of an outage, depending on the time of its last flush."""
        self.bucket.refuses_writes, began = True, time.monotonic()
        self.wait("TiKV pauses the task", lambda: self.read_status() and self.status["tasks"][0]["extra_pause_information"], 5)
        say(f"a storage that refuses writes pauses the task after {time.monotonic() - began:.0f} s")
        self.bucket.refuses_writes = False
        say(f"  up to date {self.wait_for_present():.0f} s after its end")


def measure(bench: Bench, args: argparse.Namespace) -> None:
    bench.start()
    if "lag" in args.only:
        bench.measure_lag(args.seconds)
    if "flush" in args.only:
        bench.measure_flushes()
    if "kills" in args.only and bench.settings.real_tikv:
        say(f"{args.kills} kills lost at most {max(bench.measure_kill() for _ in range(args.kills)):.1f} s")
    if "outage" in args.only and bench.settings.mode == BUILTIN:
        bench.measure_outage()


def main() -> None:
    real_tikv = bool(os.environ.get("TIKV_SERVER"))
    modes = MODES if real_tikv else (SIDECARS,)
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--program", type=pathlib.Path, default=TARGET / "tikv-pitr", help="the program to measure")
    parser.add_argument("--playground", type=pathlib.Path, default=TARGET / "tikv-pitr-playground", help="the target of the restores")
    parser.add_argument("--mode", nargs="+", choices=modes, default=modes, help="who writes the log")
    parser.add_argument("--only", nargs="+", choices=CASES, default=CASES, help="the cases to run; the last two need TIKV_SERVER")
    parser.add_argument("--rate", type=float, default=20, help="transactions a second, at most")
    parser.add_argument("--seconds", type=int, default=600, help="how long the lag is sampled")
    parser.add_argument("--kills", type=int, default=20, help="how often everything is killed")
    args = parser.parse_args()

    isolate_environment()
    for mode in args.mode:
        place = Workplace(tempfile.mkdtemp(prefix=f"tikv-pitr-recovery-point-{mode}-"))
        say(f"{mode}: the logs are in {place.folder}, which remains after a failure")
        settings = Settings(1, 0, mode, real_tikv, args.program, args.playground, args.rate, [], "none", "off", "off", "all", "default")
        with contextlib.closing(CountingBucket()) as bucket:
            try:
                measure(Bench(place, settings, bucket), args)
            finally:
                for process in place.processes:
                    end(process, signal.SIGKILL)
        shutil.rmtree(place.folder)


if __name__ == "__main__":
    main()
