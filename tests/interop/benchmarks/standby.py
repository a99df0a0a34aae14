"""Measures a standby on two real tikv-servers: `python -m interop.benchmarks.standby [--tikv-log] MEGABYTES BACKLOG_SECONDS`.

Prints the duration of a promotion and of a full restore at that size and at ten times of it, the lag under load, and how fast a backlog is
applied.
"""

import argparse
import os
import pathlib
import time

from harness.standby import Standby
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_standby import WithStandby

VALUE_BYTES, BATCH_KEYS = 4000, 250
LAG_SECONDS = 60


class Bench(WithStandby):
    written = 0

    def write_megabytes(self, count: int) -> None:
        for _ in range(count):
            keys = [b"data/%09d" % (self.written + number) for number in range(BATCH_KEYS)]
            self.client.begin().put_together(keys, [os.urandom(VALUE_BYTES) for _ in keys])
            self.written += BATCH_KEYS

    def write_for(self, seconds: float) -> None:
        """Transfers, as fast as one client can."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self.bank.transfer()

    def footprint(self) -> str:
        pages = int(pathlib.Path(f"/proc/{self.standby.follower.pid}/statm").read_text().split()[1])
        return f"follower {pages * os.sysconf('SC_PAGE_SIZE') >> 20} MiB, {len(list(self.target.data.rglob('*.sst')))} SST files"

    def measure_following(self, backlog_seconds: int) -> None:
        self.standby.follow()
        self.standby.wait_for(self.client.now())
        lags = []
        for second in range(LAG_SECONDS):
            self.write_for(1)
            lags.append(self.standby.status()["lag_seconds"])
            if second % 20 == 19:
                print(f"after {second + 1} s: lag at most {max(lags)} s; {self.footprint()}", flush=True)
        self.standby.kill_follower()
        before = self.bank.transfers
        self.write_for(backlog_seconds)
        end = self.wait_archived()
        began = time.monotonic()
        self.standby.follow()
        self.standby.wait_for(end)
        took = time.monotonic() - began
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
    parser.add_argument("megabytes", type=int)
    parser.add_argument("backlog_seconds", type=int)
    args, bench = parser.parse_args(), Bench()
    bench.setUp()
    try:
        bench.protect(args.tikv_log)
        bench.measure_following(args.backlog_seconds)
        bench.measure_promotion(args.megabytes)
        bench.target = TikvCluster(bench.place, "second").start()
        bench.standby = Standby(bench.place, bench.target, bench.archive("archive"))
        bench.standby.follow()
        bench.measure_promotion(10 * args.megabytes)
    finally:
        bench.doCleanups()


if __name__ == "__main__":
    main()
