"""Runs client-go: the workload, and the reads that the oracle needs."""

import json
import signal
import subprocess

from chaos.journal import Journal
from chaos.oracle import State
from chaos.settings import PROGRESS_SECONDS, Settings
from harness.workplace import Failure, Workplace, end, say
from interop.launchers.programs import program


class Client:
    def __init__(self, place: Workplace, pd: str, settings: Settings) -> None:
        self.place, self.pd, self.settings = place, pd, settings
        self.program = program("client-go")
        self.journal = Journal(place.folder)
        self.process: subprocess.Popen[bytes] | None = None
        self.starts = 0

    def start(self, *flags: str) -> None:
        self.starts += 1
        self.process = self.place.spawn(
            "client", self.program, "workload", self.pd, "-journal", self.place.path(f"journal-{self.starts}.jsonl"),
            "-seed", self.settings.seed * 1000 + self.starts, "-rate", self.settings.rate,
            "-protocols", ",".join(self.settings.protocols), *flags,
        )

    def stop(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.check_alive()
        end(self.process, how)
        self.process = None

    def check_alive(self) -> None:
        if self.process and self.process.poll() is not None:
            raise Failure(f"the client exited with {self.process.returncode}; see client.log")

    def commits(self) -> list[int]:
        """The known commit timestamps, ascending."""
        return sorted(txn.commit for txn in self.journal.read() if txn.commit)

    def dump(self, pd: str, ts: int | None = None) -> State:
        state: State = json.loads(self.read("dump", pd, ts or "now"))
        return state

    def commit_times(self, until: int, markers: list[str]) -> list[int]:
        return [int(line) for line in self.read("commit-times", self.pd, until, *markers).split()]

    def read(self, *args: object, attempts: int = 4) -> str:
        """client-go gives up on PD or a region without a leader sooner than a busy machine may elect one."""
        try:
            return str(self.place.run(self.program, *args, timeout=PROGRESS_SECONDS))
        except Failure as failure:
            if attempts == 1:
                raise
            say(f"repeating a read: {str(failure)[-300:]}")
            return self.read(*args, attempts=attempts - 1)
