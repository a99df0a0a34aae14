"""Counts what a run has done, and rejects a run that has shown too little."""

import collections

from chaos.journal import ACKNOWLEDGED, FAILED, OUTCOMES, UNKNOWN, Transaction
from chaos.settings import Settings

LONG_KEY_BYTES, LONG_VALUE_BYTES = 4000, 64_000


def workload_omissions(transactions: list[Transaction], protocols: list[str]) -> list[str]:
    acknowledged = [txn for txn in transactions if txn.outcome == ACKNOWLEDGED]
    keys = {key for txn in acknowledged for key in txn.writes}
    values = {value for txn in acknowledged for value in txn.writes.values()}
    covered = {
        **{f"a commit with {protocol}": any(txn.protocol == protocol for txn in acknowledged) for protocol in protocols},
        "a failed commit": any(txn.outcome == FAILED for txn in transactions),
        "every first byte": len({key[:2] for key in keys}) == 256,
        "a long key": any(len(key) >= 2 * LONG_KEY_BYTES for key in keys),
        "a long value": any(value and ":" in value and int(value.partition(":")[0]) >= LONG_VALUE_BYTES for value in values),
        "an empty value": "" in values,
        "a deletion": None in values,
    }
    return [what for what, is_covered in covered.items() if not is_covered]


class Tally:
    def __init__(self) -> None:
        self.faults: collections.Counter[str] = collections.Counter()
        self.restores: collections.Counter[str] = collections.Counter()
        self.compared_keys = self.truncated_files = 0

    def omissions(self, settings: Settings, transactions: list[Transaction]) -> list[str]:
        """What the run still lacks. `transactions` are those that began after the log."""
        covered = {
            **{f"the fault {name}": self.faults[name] for name in settings.faults},
            "a restore with keys": self.compared_keys,
            "a restore by a worker": any(kind.endswith("by a worker") for kind in self.restores),
            "a restore from the copy": settings.copy == "off" or any(kind.startswith("copy") for kind in self.restores),
            "a truncation that deleted files": settings.retention == "off" or self.truncated_files,
        }
        return workload_omissions(transactions, settings.protocols) + [what for what, is_covered in covered.items() if not is_covered]

    def summary(self, transactions: list[Transaction]) -> str:
        commits = collections.Counter((txn.protocol, txn.outcome) for txn in transactions)
        lines = [f"{'commits':26}" + "".join(f"{outcome:>14}" for outcome in OUTCOMES)]
        for protocol in sorted({txn.protocol for txn in transactions}):
            lines.append(f"  {protocol:24}" + "".join(f"{commits[protocol, outcome]:14}" for outcome in OUTCOMES))
        lines.append(f"unknown commits that the source has: {sum(txn.outcome == UNKNOWN and txn.commit > 0 for txn in transactions)}")
        for title, counts in ("faults", self.faults), ("restores compared", self.restores):
            lines.append(f"{title}: {counts.total()} ({', '.join(f'{name} {count}' for name, count in sorted(counts.items()))})")
        return "\n".join([*lines, f"keys compared: {self.compared_keys}; log files truncated: {self.truncated_files}"])
