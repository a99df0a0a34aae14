"""Runs jobs side by side: as many as keep the processors busy.

Some tests compute and others wait for a timer or a process, so no fixed number is right. The number of slots grows while processors are idle,
and shrinks while threads queue for them."""

import collections
import os
import pathlib
import select
import time
from collections.abc import Callable, Iterable

from runner.jobs import Job, Result
from runner.process import Process

SAMPLE_SECONDS = 0.25
# The least and the most slots per processor.
PROGRAM_SLOTS = 3, 10
# Real servers use processor time even while their test waits, and lose their leader when they get none.
SERVER_SLOTS = 2, 3
# With more idle time than this share, another job fits.
IDLE_SHARE = 0.05
# Columns of /proc/stat.
IDLE, IO_WAIT = 3, 4


class Slots:
    """How many jobs may run now."""

    def __init__(self, fixed: int | None, per_processor: tuple[int, int]) -> None:
        self.processors = os.sched_getaffinity(0)
        self.least = self.count = fixed or per_processor[0] * len(self.processors)
        self.most = fixed or per_processor[1] * len(self.processors)
        self.idle, self.total = self.ticks()

    def ticks(self) -> tuple[int, int]:
        """Idle and total time of the processors that this process may use."""
        names = {f"cpu{number}" for number in self.processors}
        lines = (line.split() for line in pathlib.Path("/proc/stat").read_text().splitlines())
        rows = [[int(field) for field in fields[1:9]] for fields in lines if fields[0] in names]
        return sum(row[IDLE] + row[IO_WAIT] for row in rows), sum(map(sum, rows))

    def adjust(self, running: int) -> None:
        idle, total = self.ticks()
        has_room = idle - self.idle > IDLE_SHARE * (total - self.total)
        self.idle, self.total = idle, total
        wanted = min(self.count, running) + (1 if has_room else -1)
        self.count = max(self.least, min(self.most, wanted))


def run(
    jobs: Iterable[Job], report: Callable[[Result], None], fixed_slots: int | None = None, per_processor: tuple[int, int] = PROGRAM_SLOTS
) -> None:
    """Starts the jobs in their order. If this is interrupted, all processes are killed."""
    waiting, slots = collections.deque(jobs), Slots(fixed_slots, per_processor)
    running: list[Process] = []
    next_sample = time.monotonic() + SAMPLE_SECONDS
    try:
        while waiting or running:
            while waiting and len(running) < slots.count:
                running.append(Process(waiting.popleft()))
            ended, _, _ = select.select(running, [], [], max(0.0, next_sample - time.monotonic()))
            overdue = []
            if time.monotonic() >= next_sample:
                next_sample = time.monotonic() + SAMPLE_SECONDS
                slots.adjust(len(running))
                overdue = [process for process in running if process not in ended and process.is_overdue()]
            for process in ended + overdue:
                running.remove(process)
                for result in process.finish(overdue=process in overdue):
                    report(result)
    finally:
        for process in running:
            process.terminate()
        for process in running:
            process.kill()
            process.discard()
