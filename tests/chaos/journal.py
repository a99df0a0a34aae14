"""Reads what the workload has journaled (`interop/clients/go/journal.go`)."""

import dataclasses
import json
import pathlib

ACKNOWLEDGED, FAILED, UNKNOWN = OUTCOMES = "acknowledged", "failed", "unknown"


@dataclasses.dataclass
class Transaction:
    start: int
    protocol: str
    # A key among the writes that no other transaction has.
    marker: str
    # Keys are in hex. A value is in hex or `LENGTH:DIGEST`; None deletes the key.
    writes: dict[str, str | None]
    outcome: str = UNKNOWN
    # 0 unless it is known to be committed.
    commit: int = 0


class Journal:
    """A folder with one file for each process of the client."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.folder = folder
        self.offsets: dict[pathlib.Path, int] = {}
        self.by_start: dict[int, Transaction] = {}

    def read(self) -> list[Transaction]:
        """All transactions so far. One without a result is unknown: it is in progress, or its client was killed."""
        for path in self.folder.glob("journal-*.jsonl"):
            with path.open("rb") as file:
                file.seek(self.offsets.setdefault(path, 0))
                for line in file:
                    if not line.endswith(b"\n"):
                        break
                    self.add(line)
                    self.offsets[path] += len(line)
        return list(self.by_start.values())

    def add(self, line: bytes) -> None:
        entry = json.loads(line)
        if "writes" in entry:
            self.by_start[entry["start"]] = Transaction(**entry)
        else:
            txn = self.by_start[entry["start"]]
            txn.protocol, txn.outcome, txn.commit = entry["protocol"], entry["outcome"], entry["commit"]
