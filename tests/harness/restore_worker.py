"""`serve --restore-addr` next to a store of a restore's target."""

import signal
from collections.abc import Sequence
from typing import Any

from harness.ports import free_port
from harness.workplace import TARGET, Failure, Workplace, end, wait_until

START_SECONDS = 300


class RestoreWorker:
    """Starts a worker that may read `archive`, and waits until `restore point` can find it."""

    def __init__(self, place: Workplace, pd: str, store: str, archive: str, *flags: str, command: Sequence[object] = (TARGET / "tikv-pitr",)) -> None:
        port = free_port()
        self.address = f"127.0.0.1:{port}"
        self.log = place.path(f"worker-{port}.log")
        self.log.unlink(missing_ok=True)
        self.process = place.spawn(
            self.log.stem, *command, "serve", "-u", pd, "--store-address", store, "--status-addr", f"127.0.0.1:{free_port()}",
            "--restore-addr", self.address, "--restore-from", archive, *flags,
        )
        wait_until("the restore worker is announced", START_SECONDS, self.is_announced)

    def is_announced(self) -> bool:
        text = self.log.read_text(errors="replace")
        if self.process.poll() is not None:
            raise Failure(f"the restore worker exited with {self.process.returncode}:\n{text[-1500:]}")
        return "is announced in PD" in text

    def kill(self) -> None:
        end(self.process, signal.SIGKILL)


def is_by_workers(report: dict[str, Any]) -> bool:
    """Whether the report of `restore point` shows that workers have written everything."""
    return bool(sum(worker["bytes_written"] for worker in report.get("workers", [])) == report["bytes_written"])
