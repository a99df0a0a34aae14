"""Measures snapshots, capture, verifications and restores on a real tikv-server, and compares the restores with the least that any tool must do.

Four fifths of the rows are loaded before the first snapshot, and one fifth is appended. After a second snapshot, a thousand rows are
overwritten, then every hundredth row, and then every fifth. This runs once with TiKV's own log, and once with a sidecar. The archive is in MinIO.
The traffic of a restore, less that of the baseline, is what passes through the restoring process, if the machine is otherwise idle.
PITR_RELEASED names an earlier tikv-pitr to compare with, and BR a `br` for a second baseline.

The case `rewind` undoes scattered writes in the source. The case `transaction` restores all rows from one transaction with little memory.
The case `overhead` measures what a log costs a store under a steady load; see overhead.py. For `doubt`, see doubt.py."""

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import shutil
import tempfile
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness.parts import Sidecar
from harness.txn_client import TxnClient
from harness.workplace import START_SECONDS, Failure, Workplace, wait_until
from interop.benchmarks import overhead
from interop.benchmarks.bare_restore import BareRestore
from interop.benchmarks.bucket_archive import BucketArchive
from interop.benchmarks.cost import HEADER, Cost, measured, median, run
from interop.benchmarks.doubt import Doubt
from interop.launchers.programs import program
from interop.launchers.tidb import TidbCluster
from interop.launchers.tikv_stores import LOG_START_FLAGS, TikvCluster, version
from interop.tikv.against_audit import advance_clock

SUMMARY = "tikv-pitr/restored-files"
STEP_SECONDS = 4 * 3600
CASES = [
    "verify-live", "verify-data", "verify-restore", "appended", "scattered", "sparse", "few", "snapshot", "checksum", "appended-checksum",
    "unsummarized", "derived", "rewind", "transaction", "audit", "doubt", "overhead",
]
FEW_ROWS, MANY_ROWS = 1000, 1_000_000
MODES = {"builtin": "TiKV's own log", "sidecar": "a sidecar's log"}
# What `serve` logs at the end of an audit.
AUDIT_RESULTS = b"a snapshot confirms the log", b"was not compared with", b"the log lacks changes"
# Hides the SHA instructions from AWS-LC and from the OpenSSL of TiKV.
WITHOUT_SHA = {"OPENSSL_ia32cap": ":~0x20000000"}


class Bench:
    def __init__(self, place: Workplace, args: argparse.Namespace, mode: str, row_bytes: int, released: str | None) -> None:
        self.place, self.program, self.released, self.row_bytes = place, args.program, released, row_bytes
        self.fifth = max(int(args.gb * 1e9 / row_bytes / 5), 2)
        self.archive = BucketArchive(place)
        self.url = self.archive.url
        self.targets, self.cases, self.runs = 0, args.only, range(args.runs)
        self.is_builtin = mode == "builtin"
        self.source = self.start(TikvCluster(place, "source", own_log_backup=self.is_builtin))
        if args.regions:
            self.client_go("split", self.source, "-rows", 5 * self.fifth, "-regions", args.regions)
        self.client = TxnClient(self.source.pd)
        self.sidecar = Sidecar(place, self.source, self.url)
        config = self.sidecar.config.read_text().replace('"2s"', '"10s"')
        self.sidecar.config.write_text(config.replace(f'store-address = "{self.source.store}"', 'source = "builtin"') if self.is_builtin else config)

    @staticmethod
    def start(cluster: Any) -> Any:
        cluster.tikv.config.write_text(cluster.tikv.config.read_text().replace('capacity = "20GB"', ""))
        started = cluster.start_storage() if isinstance(cluster, TidbCluster) else cluster.start()
        client = TxnClient(started.pd)
        # PD makes a few regions when the first store has registered.
        wait_until("the first regions", START_SECONDS, lambda: client.ask_pd("GetRegion", region_key=b"z").region.start_key.startswith(b"x\0\0\1"))
        return started

    def client_go(self, command: str, cluster: Any, *args: object) -> Cost:
        return run(program("client-go"), command, cluster.pd, *args, store=cluster.tikv.process)

    def load(self, first: int, count: int, *flags: object) -> Cost:
        return self.client_go("load", self.source, "-first", first, "-count", count, "-row-bytes", self.row_bytes, *flags)

    def wait_logged(self) -> int:
        now = int(self.client.now())
        wait_until("the checkpoint", STEP_SECONDS, lambda: self.archive.checkpoint() >= now)
        return now

    def serve(self, sidecar_program: object) -> None:
        self.sidecar.program = sidecar_program  # type: ignore[assignment]
        self.sidecar.start()
        self.wait_logged()

    def snapshot(self, name: str) -> str:
        before = self.archive.snapshots()
        cost = run(self.program, "snapshot", "create", "-u", self.source.pd, store=self.source.process)
        (folder,) = self.archive.snapshots() - before
        cost.show(name, f"{self.archive.size_of(folder) / 1e6:.0f} MB stored")
        self.last_snapshot = cost
        with measured(own=self.sidecar.process) as cost:
            log = self.place.path("sidecar.log")
            wait_until("the summary", STEP_SECONDS, lambda: any("summarized" in line and str(time_of(folder)) in line for line in log.read_text().splitlines()))
        cost.show("  its summary, by `serve`", "with the wait for the job")
        return folder

    def capture(self, name: str, first: int, count: int, *flags: object, step: int = 1) -> float:
        """Each run writes an equal part of the rows."""

        def part(start: int, end: int) -> Cost:
            with measured(self.source.process, self.sidecar.process) as cost:
                self.load(first + start * step, end - start, "-step", step, *flags)
                self.wait_logged()
            return cost

        parts = min(len(self.runs), count)
        costs = [part(count * number // parts, count * (number + 1) // parts) for number in range(parts)]
        cost, megabytes = sorted(costs, key=lambda cost: cost.own_cpu)[(parts - 1) // 2], count * self.row_bytes / 1e6 / parts
        rate = megabytes / max(cost.own_cpu, 0.01)
        cost.show(f"{name}, {megabytes:.0f} MB", "" if self.is_builtin else f"{rate:.1f} MB per CPU second")
        return rate

    def append(self) -> None:
        first, count = 4 * self.fifth, self.fifth
        if not self.released or self.is_builtin:
            self.capture("capture, appended", first, count)
            return
        rate = self.capture("capture, appended", first, count // 2)
        self.sidecar.stop()
        self.serve(self.released)
        released_rate = self.capture("  released", first + count // 2, count - count // 2)
        print(f"  ratio of the rates: {rate / released_rate:.2f}")
        self.sidecar.stop()
        self.serve(self.program)

    def verify(self, name: str, *command: object, store: Any = None) -> None:
        own = run(self.program, *command, "-s", self.url, store=store)
        own.show(name)
        if self.released:
            show_released(run(self.released, *command, "-s", self.url, store=store), own)

    @contextlib.contextmanager
    def target(self, kind: Any = TikvCluster) -> Iterator[Any]:
        self.targets += 1
        cluster = self.start(kind(self.place, f"target-{self.targets}"))
        yield cluster
        cluster.destroy()

    @contextlib.contextmanager
    def summaries(self, are_present: bool) -> Iterator[None]:
        """Undoes what a restore leaves for the next one, as if the archive were read-only."""
        saved = {path: self.archive.read(path) for path in self.archive.sizes("bases/") if path.endswith(SUMMARY)}
        if not are_present:
            for path in saved:
                self.archive.delete(path)
        yield
        for path, content in saved.items():
            self.archive.write(path, content)

    def restore(self, by: object, target: Any, at: int, *flags: object, has_summaries: bool) -> Cost:
        with self.summaries(has_summaries):
            cost = run(by, "restore", "point", "-u", target.pd, "-s", self.url, "--at", at, "--json", *flags, store=target.process)
        if not json.loads(cost.output)["verified"]:
            raise Failure(f"the restore is not verified: {cost.output}")
        if "some data is read back" in cost.errors:
            raise Failure(f"the restore did not rely on checksums, so its duration is not theirs:\n{cost.errors[-2000:]}")
        return cost

    def compared_restore(self, at: int, expected: str, *flags: object, has_summaries: bool = True) -> Cost:
        """Restores, and has an independent client compare the result with the source."""
        with self.target() as target:
            cost = self.restore(self.program, target, at, *flags, has_summaries=has_summaries)
            self.last_scan = self.client_go("digest", target, "now")
        if self.last_scan.output != expected:
            raise Failure(f"the restored data has the digest {self.last_scan.output.strip()}, and the source {expected.strip()}")
        return cost

    def bare_restore(self, snapshot: str) -> Cost:
        with self.target() as target:
            driver = BareRestore(target.pd, self.archive, snapshot)
            with measured(target.process) as cost:
                driver.restore()
                driver.compare_checksums()
        return cost

    def br_restore(self, snapshot: str) -> Cost:
        with self.target(TidbCluster) as target, measured(target.tikv.process) as cost:
            flags = "--check-requirements=false", "--log-file", self.place.path("br.log")
            cost.own_cpu = run(program("br"), "restore", "txn", "-u", target.pd, "-s", self.archive.url_of(snapshot), *flags).own_cpu
            BareRestore(target.pd, self.archive, snapshot).compare_checksums()
        return cost

    def baseline(self, snapshot: str) -> Cost:
        cost = median(self.bare_restore(snapshot) for _ in self.runs)
        cost.show("baseline: Download, ingest and checksum")
        if not os.environ.get("BR"):
            return cost
        of_br = median(self.br_restore(snapshot) for _ in self.runs)
        of_br.show("baseline: `br restore txn` and checksum")
        return min(cost, of_br, key=lambda cost: cost.seconds)

    def confirmed_at(self) -> int:
        status = self.place.run(self.program, "log", "status", "-u", self.source.pd, "--json", ends=(0, 21))
        return int(json.loads(status)["tasks"][0].get("confirmed_at", {}).get("tso", 0))

    def start_log(self) -> None:
        flags = ["--send-credentials-to-tikv", *LOG_START_FLAGS, *(["--source", "builtin"] if self.is_builtin else [])]
        run(self.program, "log", "start", "-u", self.source.pd, "--task-name", "bench", "-s", self.url, *flags)
        self.serve(self.program)

    def fill(self) -> tuple[int, str]:
        """Logs the last fifth between two snapshots. Returns a time after it, and the second snapshot."""
        self.load(0, 4 * self.fifth, "-one-phase")
        self.start_log()
        self.snapshot("snapshot of four fifths")
        self.append()
        appended = self.wait_logged()
        return appended, self.snapshot("snapshot of everything")

    def audit(self) -> None:
        """Needs a cluster of its own, because it advances the clock of PD to make the audit due."""
        # The job reads that clock once per flush interval.
        self.sidecar.config.write_text(self.sidecar.config.read_text().replace('"10s"', '"2s"'))
        _, whole = self.fill()
        self.wait_logged()
        log = self.place.path("sidecar.log")
        offset = log.stat().st_size
        if self.confirmed_at():
            raise Failure("the audit has run before it could be measured; use less data")

        with measured(self.source.process, self.sidecar.process) as cost:
            advance_clock(self.source.pd, self.client.now())
            wait_until("the audit", STEP_SECONDS, lambda: any(result in log.read_bytes()[offset:] for result in AUDIT_RESULTS))
        if self.confirmed_at() != time_of(whole):
            raise Failure(f"the snapshot has not confirmed the log:\n{log.read_bytes()[offset:][-2000:].decode(errors='replace')}")

        gigabytes = 5 * self.fifth * self.row_bytes / 1e9
        cost.show("audit, by `serve`", "with up to 2 s of waiting for the job")
        per_gigabyte(cost, gigabytes).show("  per GB", f"{cost.seconds / self.last_snapshot.seconds:.2f} times as long as the snapshot")
        per_gigabyte(self.last_snapshot, gigabytes).show("  baseline: the snapshot of everything, per GB")

    def doubt(self) -> None:
        Doubt(self.place, self.program, self.source, is_builtin=self.is_builtin).run(5 * self.fifth, self.row_bytes)

    def transaction(self) -> None:
        self.start_log()
        self.load(0, 5 * self.fifth, "-transaction-bytes", 5 * self.fifth * self.row_bytes)
        at = self.wait_logged()
        self.sidecar.stop()
        expected = self.client_go("digest", self.source, at).output
        self.source.destroy()
        self.compared_restore(at, expected, "--memory", "128MiB").show("restore point, one transaction, --memory 128MiB")

    def rewind(self, count: int) -> None:
        good = self.client.now()
        writing = self.load(0, count, "-step", 5 * self.fifth // count, "-seed", 4)
        # The client exits before it has committed its secondary keys, whose locks hold the log back.
        self.wait_logged()
        flags = "--prefix", "data/", "--at", good, "--yes", "--json"
        cost = run(self.program, "restore", "point", "-u", self.source.pd, "-s", self.url, *flags, store=self.source.process)
        result = json.loads(cost.output)
        if result["changed"]["count"] != count or result["comparison_reason"]:
            raise Failure(f"the rewind of {count} rows was not planned from the log: {cost.output[:2000]}")
        cost.show(f"rewind of {count} scattered rows", f"client-go wrote them in {writing.seconds:.1f} s")

    def run(self) -> None:
        appended, whole = self.fill()
        few = sparse = scattered = appended
        if "few" in self.cases:
            self.load(0, FEW_ROWS, "-step", max(5 * self.fifth // FEW_ROWS, 1), "-seed", 3)
            few = self.wait_logged()
        if "sparse" in self.cases:
            self.load(1, max(self.fifth // 20, 1), "-step", 100, "-seed", 2)
            sparse = self.wait_logged()
        if {"scattered", "derived"} & set(self.cases):
            self.capture("capture, scattered", 0, self.fifth, "-seed", 1, step=5)
            scattered = self.wait_logged()
        if "rewind" in self.cases:
            for count in FEW_ROWS, MANY_ROWS:
                self.rewind(min(count, 5 * self.fifth))
        self.sidecar.stop()
        with ThreadPoolExecutor() as pool:
            times = {appended, few, sparse, scattered}
            digests = dict(zip(times, pool.map(lambda at: self.client_go("digest", self.source, at).output, times), strict=True))
        before = digests[appended]
        if "verify-live" in self.cases:
            self.verify("verify live", "verify", "live", "-u", self.source.pd, "--at", appended, store=self.source.process)
        self.source.destroy()
        if "verify-data" in self.cases:
            self.verify("verify data", "verify", "data")
        if "verify-restore" in self.cases:
            self.verify("verify restore", "verify", "restore", "--at", appended)

        checksum = "--verify", "checksum"
        restores = {
            "appended": ("a fifth appended", appended, before, ()),
            "scattered": ("a fifth scattered", scattered, digests[scattered], ()),
            "sparse": ("a hundredth scattered", sparse, digests[sparse], ()),
            "few": (f"{FEW_ROWS} rows scattered", few, digests[few], ()),
            "snapshot": ("all in the snapshot", time_of(whole), before, ()),
            "appended-checksum": ("a fifth appended, --verify checksum", appended, before, checksum),
            "checksum": ("all in the snapshot, --verify checksum", time_of(whole), before, checksum),
        }
        baseline = self.baseline(whole) if {*restores, "unsummarized"} & set(self.cases) else Cost()
        for case, (title, at, expected, flags) in restores.items():
            if case in self.cases:
                cost = median(self.compared_restore(at, expected, *flags) for _ in self.runs)
                show_restore(f"restore point, {title}", cost, baseline)
                if case == "appended":
                    self.last_scan.show("  for comparison, one scan of the result by client-go")
        if "unsummarized" in self.cases:
            cost = median(self.compared_restore(appended, before, has_summaries=False) for _ in self.runs)
            show_restore("restore point, a fifth appended, without summaries", cost, baseline)
            if self.released:
                with self.target() as target:
                    show_released(self.restore(self.released, target, appended, has_summaries=False), cost)
        if "derived" in self.cases:
            run(self.program, "snapshot", "create", "--from-archive", "-s", self.url, "--at", scattered).show("snapshot from the archive")


def time_of(snapshot: str) -> int:
    return int(snapshot.removeprefix("bases/"))


def per_gigabyte(cost: Cost, gigabytes: float) -> Cost:
    return Cost(cost.seconds / gigabytes, cost.own_cpu / gigabytes, cost.store_cpu / gigabytes)


def show_restore(name: str, cost: Cost, baseline: Cost) -> None:
    cost.show(name, f"{cost.seconds / baseline.seconds:.2f} times the baseline; {(cost.traffic - baseline.traffic) / 1e6:+.1f} MB of traffic")


def show_released(cost: Cost, own: Cost) -> None:
    cost.show("  released", f"{cost.seconds / own.seconds:.1f} times as long, {cost.own_cpu / own.own_cpu:.1f} times the CPU time")


def measure(args: argparse.Namespace, mode: str, row_bytes: int, released: str | None, cases: Callable[[Bench], None]) -> None:
    place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-bench-"))
    print(HEADER, flush=True)
    try:
        cases(Bench(place, args, mode, row_bytes, released))
    except BaseException:
        print(f"the logs are in {place.folder}")
        raise
    finally:
        place.stop_all()
    if args.keep:
        print(f"the archive and the logs are in {place.folder}")
    else:
        shutil.rmtree(place.folder)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gb", type=float, default=1, help="the size of all rows; the temporary directory needs five times as much")
    parser.add_argument("--regions", type=int, default=0, help="by default, TiKV divides the source by size")
    parser.add_argument("--row-bytes", type=int, nargs="+", default=[1000, 139])
    parser.add_argument("--mode", nargs="+", choices=MODES, default=list(MODES), help="who writes the log")
    parser.add_argument("--only", nargs="+", choices=CASES, default=CASES, metavar="CASE", help=f"some of: {', '.join(CASES)}")
    parser.add_argument("--runs", type=int, default=3, help="of each capture, restore and baseline; the median is shown")
    parser.add_argument("--without-sha", action="store_true", help="hide the SHA instructions of the processor")
    overhead.add_arguments(parser)
    args = parser.parse_args(argv)
    if "overhead" in args.only:
        overhead.measure(args)
    if set(args.only) == {"overhead"}:
        return

    has_sha = "sha_ni" in pathlib.Path("/proc/cpuinfo").read_text().split() and not args.without_sha
    if args.without_sha:
        os.environ.update(WITHOUT_SHA)
    for row_bytes, mode in itertools.product(args.row_bytes, args.mode):
        print(f"\n{args.gb} GB in rows of {row_bytes} bytes, {MODES[mode]}, {'with' if has_sha else 'without'} SHA instructions; {version()}")
        if set(args.only) - {"transaction", "audit", "doubt", "overhead"}:
            # Released versions use the instructions whatever the mask is.
            measure(args, mode, row_bytes, None if args.without_sha else os.environ.get("PITR_RELEASED"), Bench.run)
        if "transaction" in args.only:
            measure(args, mode, row_bytes, None, Bench.transaction)
        if "audit" in args.only:
            measure(args, mode, row_bytes, None, Bench.audit)
        if "doubt" in args.only:
            measure(args, mode, row_bytes, None, Bench.doubt)


if __name__ == "__main__":
    main()
