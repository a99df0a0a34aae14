"""Decides from the client's journal what a cluster must contain at a point in time. It knows nothing about archives."""

import collections
from collections.abc import Callable

from chaos.journal import UNKNOWN, Journal, Transaction
from harness.workplace import Failure

# Keys and values in the notation of the journal.
State = dict[str, str]
# Asks the source cluster when each marker was committed; 0 if it was not by the given time.
CommitTimes = Callable[[int, list[str]], list[int]]

ACCOUNT_SUFFIX = b"/account".hex()
SHOWN_KEYS = 8


class Oracle:
    def __init__(self, journal: Journal, commit_times: CommitTimes) -> None:
        self.journal, self.commit_times = journal, commit_times

    def committed(self, ts: int) -> list[Transaction]:
        """In the order of their commits. The source decides unknown outcomes, so a restore is not free to choose them."""
        transactions = self.journal.read()
        if undecided := [txn for txn in transactions if txn.outcome == UNKNOWN and not txn.commit and txn.start < ts]:
            for txn, commit in zip(undecided, self.commit_times(ts, [txn.marker for txn in undecided]), strict=True):
                txn.commit = commit
        return sorted((txn for txn in transactions if 0 < txn.commit <= ts), key=lambda txn: txn.commit)

    def check(self, what: str, ts: int, found: State) -> None:
        """Fails unless `found` is exactly the state at `ts`."""
        last_writer = {key: txn for txn in self.committed(ts) for key in txn.writes}
        expected = {key: value for key, txn in last_writer.items() if (value := txn.writes[key]) is not None}
        problems = differences(expected, found, last_writer)
        if not problems and (total := sum_of_accounts(found)):
            problems = [f"the accounts add up to {total} instead of 0"]
        if problems:
            raise Failure(f"{what} is wrong at {ts}: " + "\n  ".join(problems))


def sum_of_accounts(state: State) -> int:
    return sum(int(bytes.fromhex(value).rstrip(b"\0")) for key, value in state.items() if key[2:] == ACCOUNT_SUFFIX)


def differences(expected: State, found: State, last_writer: dict[str, Transaction]) -> list[str]:
    """A summary and some examples; nothing if the states are equal."""
    keys = sorted(key for key in expected.keys() | found.keys() if expected.get(key) != found.get(key))
    if not keys:
        return []
    kinds = collections.Counter("missing" if key not in found else "extra" if key not in expected else "different" for key in keys)
    counts = ", ".join(f"{count} {kind}" for kind, count in sorted(kinds.items()))
    first_bytes = bytes(sorted({int(key[:2], 16) for key in keys}))
    lines = [f"{counts} of {len(expected)} keys, with the first bytes {first_bytes!r}"]
    for key in keys[:SHOWN_KEYS]:
        txn = last_writer.get(key)
        origin = f"{txn.protocol}, {txn.outcome}, start {txn.start}, commit {txn.commit}" if txn else "not committed by then"
        lines.append(f"{bytes.fromhex(key)[:40]!r}: expected {expected.get(key)!r}, found {found.get(key)!r} ({origin})")
    return lines
