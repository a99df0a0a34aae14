"""Measures what a command or a step costs, and prints it as a row of a table."""

import contextlib
import dataclasses
import os
import pathlib
import subprocess
import tempfile
import time
from collections.abc import Iterable, Iterator
from typing import Any

from harness.workplace import Failure
from interop.launchers.tikv_stores import processor_seconds

HEADER = f"{'':58} {'seconds':>8} {'CPU: own':>9} {'store':>8} {'MiB':>5}"


@dataclasses.dataclass
class Cost:
    seconds: float = 0
    own_cpu: float = 0
    store_cpu: float = 0
    peak_mib: int = 0
    # From files.
    bytes_read: int = 0
    # Between all processes of this machine.
    traffic: int = 0
    output: str = ""
    errors: str = ""

    def show(self, name: str, remark: str = "") -> None:
        print(f"{name:58} {self.seconds:8.1f} {self.own_cpu:9.1f} {self.store_cpu:8.1f} {self.peak_mib or '':5}  {remark}".rstrip(), flush=True)


def median(runs: Iterable[Cost]) -> Cost:
    """Returns the run with the median duration, and the highest memory of all."""
    costs = sorted(runs, key=lambda cost: cost.seconds)
    return dataclasses.replace(costs[(len(costs) - 1) // 2], peak_mib=max(cost.peak_mib for cost in costs))


def loopback_bytes() -> int:
    return int(pathlib.Path("/proc/net/dev").read_text().partition("lo:")[2].split()[0])


@contextlib.contextmanager
def measured(store: Any = None, own: Any = None) -> Iterator[Cost]:
    """Measures a block, and the CPU time of two running processes."""

    def clocks() -> list[float]:
        return [time.monotonic(), *(processor_seconds(process) if process else 0 for process in (own, store))]

    # Otherwise a step would pay for the writes of the one before.
    os.sync()
    traffic = loopback_bytes()
    cost, before = Cost(), clocks()
    yield cost
    cost.traffic = loopback_bytes() - traffic
    seconds, own_cpu, cost.store_cpu = (end - start for start, end in zip(before, clocks(), strict=True))
    cost.seconds = seconds
    cost.own_cpu += own_cpu


def run(*command: object, store: Any = None) -> Cost:
    """Runs a command, which must succeed."""
    with tempfile.TemporaryFile("w+") as output, tempfile.TemporaryFile("w+") as errors, measured(store) as cost:
        process = subprocess.Popen([str(word) for word in command], stdout=output, stderr=errors)
        # The counters are gone once the process is reaped.
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        cost.bytes_read = int(pathlib.Path(f"/proc/{process.pid}/io").read_text().split()[1])
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        cost.own_cpu, cost.peak_mib = usage.ru_utime + usage.ru_stime, usage.ru_maxrss >> 10
        output.seek(0)
        errors.seek(0)
        cost.output, cost.errors = output.read(), errors.read()
        if process.returncode != 0:
            raise Failure(f"`{' '.join(map(str, command))}` ended with {process.returncode}:\n{cost.errors[-2000:]}")
    return cost
