"""Measures how `serve` settles a doubt with default settings: the only store and `serve` are killed, so nobody has watched for range deletes."""

import pathlib
import signal
import subprocess
import time

from harness.ports import free_port
from harness.workplace import Failure, Workplace, end, wait_until
from interop.benchmarks.cost import Cost, measured, run
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster

STEP_SECONDS = 4 * 3600
POLL_SECONDS = 2


class Doubt:
    def __init__(self, place: Workplace, own_program: pathlib.Path, source: TikvCluster, *, is_builtin: bool) -> None:
        self.place = place
        self.program = own_program
        self.source = source
        self.archive: pathlib.Path = place.path("archive")
        self.store_flags = [] if is_builtin else ["--store-address", source.store]

    def start_serve(self) -> subprocess.Popen[bytes]:
        flags = "-u", self.source.pd, "-s", f"local://{self.archive}", "--retention", "7d", "--status-addr", f"127.0.0.1:{free_port()}"
        serve: subprocess.Popen[bytes] = self.place.spawn("serve", self.program, "serve", *flags, *self.store_flags)
        return serve

    def snapshots(self) -> int:
        return len(list(self.archive.glob("bases/*/backupmeta")))

    def stored_bytes(self) -> int:
        return sum(file.stat().st_size for file in self.archive.rglob("*.sst"))

    def wait_exact(self, snapshots: int) -> None:
        """Waits until the archive has this many snapshots, and the present can be restored exactly."""

        def is_exact() -> bool:
            time.sleep(POLL_SECONDS)
            flush = [self.program, "log", "flush", "-u", self.source.pd]
            return self.snapshots() >= snapshots and subprocess.run(flush, capture_output=True, check=False).returncode == 0

        wait_until("the present is exact", STEP_SECONDS, is_exact)

    def measure(self, name: str, snapshots: int) -> tuple[subprocess.Popen[bytes], Cost]:
        before = self.stored_bytes()
        serve = self.start_serve()
        with measured(self.source.process, serve) as cost:
            self.wait_exact(snapshots)
        cost.show(name, f"{(self.stored_bytes() - before) / 1e6:.0f} MB of snapshot written")
        return serve, cost

    def run(self, rows: int, row_bytes: int) -> None:
        run(program("client-go"), "load", self.source.pd, "-count", rows, "-row-bytes", row_bytes, "-one-phase")
        serve, first = self.measure("baseline: from the first start until the log is exact", 1)

        end(serve, signal.SIGKILL)
        end(self.source.process, signal.SIGKILL)
        self.source.process = self.source.tikv.start().process
        _, settled = self.measure("a doubt: from the restart until the log is exact", 2)
        print(f"{settled.seconds / first.seconds:.2f} times as long as the first start", flush=True)

        # A result without a doubt would measure something else.
        gaps = self.place.run(self.program, "gaps", "-s", f"local://{self.archive}")
        if "Unproven from" not in gaps:
            raise Failure(f"the restart has caused no doubt:\n{gaps}")
