"""Measures a standby on two real tikv-servers: the lag under load, how fast a backlog is applied, and the duration of a promotion and of a
full restore at two sizes."""

import argparse
import os
import pathlib
import time

from harness.standby import Standby
from harness.txn_client import TxnClient
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_standby import WithStandby

VALUE_BYTES, BATCH_KEYS = 4000, 250
LAG_REPORTS = 3


class Bench(WithStandby):
    written, pause = 0, 0.0

    def write_megabytes(self, count: int) -> None:
        for _ in range(count):
            keys = [b"data/%09d" % (self.written + number) for number in range(BATCH_KEYS)]
            self.client.begin().put_together(keys, [os.urandom(VALUE_BYTES) for _ in keys])
            self.written += BATCH_KEYS

    def write_for(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self.bank.transfer()
            time.sleep(self.pause)

    def footprint(self) -> str:
        pages = int(pathlib.Path(f"/proc/{self.standby.follower.pid}/statm").read_text().split()[1])
        return f"follower {pages * os.sysconf('SC_PAGE_SIZE') >> 20} MiB, {len(list(self.target.data.rglob('*.sst')))} SST files"

    def measure_lag(self, seconds: int) -> None:
        self.standby.follow()
        self.standby.wait_for(self.client.now())
        began = time.monotonic()
        for report in range(1, LAG_REPORTS + 1):
            lag, until = 0, seconds * report // LAG_REPORTS
            while time.monotonic() < began + until:
                self.write_for(1)
                lag = max(lag, self.standby.status()["lag_seconds"])
            print(f"until {until} s, {self.bank.transfers} transfers: lag at most {lag} s; {self.footprint()}", flush=True)

    def measure_backlog(self, backlog_seconds: int) -> None:
        self.standby.kill_follower()
        before = self.bank.transfers
        self.write_for(backlog_seconds)
        end = self.wait_archived()
        began = time.monotonic()
        self.standby.follow()
        self.standby.wait_for(end, seconds=3600)
        took = time.monotonic() - began
        assert TxnClient(self.target.pd).checksum(end) == self.client.checksum(end), "the standby differs from the source"
        print(f"backlog of {backlog_seconds} s, {self.bank.transfers - before} transfers: {took:.1f} s, {backlog_seconds / took:.0f} times; {self.footprint()}")

    def wait_archived(self) -> int:
        now = self.client.now()
        checkpoints = self.place.path("archive/v1/global_checkpoint")
        while max((int.from_bytes(file.read_bytes(), "little") for file in checkpoints.glob("*.ts")), default=0) < now:
            time.sleep(0.5)
        return int(now)

    def measure_promotion(self, megabytes: int) -> None:
        began = time.monotonic()
        self.write_megabytes(megabytes - self.written // BATCH_KEYS)
        print(f"the source has {megabytes} MB after {time.monotonic() - began:.0f} s", flush=True)
        self.standby.wait_for(self.client.now(), seconds=3600)
        self.standby.kill_follower()
        # The promotion has a step to apply.
        self.write_for(10)
        self.wait_archived()
        began = time.monotonic()
        report = self.standby.promote()
        promotion = time.monotonic() - began
        self.assert_equal_at(report)
        self.target.destroy()
        empty = TikvCluster(self.place, f"restored-{megabytes}").start()
        restored = empty.restore(self.archive("archive"), report["promoted_at"]["tso"])
        print(f"{megabytes} MB: promoted in {promotion:.2f} s, {report['keys_written']} keys; {restored}", flush=True)
        empty.destroy()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tikv-log", action="store_true", help="TiKV writes the log, not a sidecar")
    parser.add_argument("--lag", type=int, default=180, metavar="SECONDS", help="how long the lag is watched")
    parser.add_argument("--backlog", type=int, default=60, metavar="SECONDS", help="how long the source is written without a follower")
    parser.add_argument("--pause", type=float, default=0, metavar="SECONDS", help="between two transfers")
    parser.add_argument("--megabytes", type=int, default=20, help="the smaller size; the other is ten times as large. 0 omits the promotions")
    args, bench = parser.parse_args(), Bench()
    bench.setUp()
    try:
        bench.protect(args.tikv_log)
        bench.pause = args.pause
        bench.measure_lag(args.lag)
        bench.measure_backlog(args.backlog)
        if not args.megabytes:
            return
        bench.measure_promotion(args.megabytes)
        bench.target = TikvCluster(bench.place, "second").start()
        bench.standby = Standby(bench.place, bench.target, bench.archive("archive"))
        bench.standby.follow()
        bench.measure_promotion(10 * args.megabytes)
    finally:
        bench.doCleanups()


if __name__ == "__main__":
    main()
