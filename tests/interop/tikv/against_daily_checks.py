"""The tests of the daily checks on a real tikv-server and PD, with a sidecar and with TiKV's own log."""

import contextlib
import unittest

import test_daily_checks
from harness.protected_cluster import SMALL_STEP, ProtectedCluster
from harness.txn_client import TxnClient
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster, server
from interop.tikv.against_audit import advance_clock

# PD refuses a step of a day or more.
MAX_STEP_SECONDS = 12 * 3600


def advance_by(client: TxnClient, pd: str, seconds: int) -> None:
    for passed in range(0, seconds, MAX_STEP_SECONDS):
        advance_clock(pd, client.now(), 1000 * min(MAX_STEP_SECONDS, seconds - passed))


class WithSidecar(ProtectedCluster):
    has_own_log = False

    def create_source(self, stack: contextlib.ExitStack) -> TikvCluster:
        return TikvCluster(self.place, "source", own_log_backup=self.has_own_log)

    def start_target(self) -> TikvCluster:
        target = TikvCluster(self.place, "target").start()
        # A restore refuses a target whose clock is behind the restored time.
        advance_by(TxnClient(target.pd), target.pd, self.seconds + SMALL_STEP)
        return target  # type: ignore[no-any-return]

    def advance(self, seconds: int) -> None:
        advance_by(self.client, self.cluster.pd, seconds)
        self.seconds += seconds


class WithOwnLog(WithSidecar):
    has_own_log = True

    def source_flags(self) -> tuple[str, ...]:
        return ()

    def protect(self, *flags: str) -> None:
        super().protect(*flags)
        # Otherwise the first step of the clock would make the first flush overdue.
        self.wait_archived()


class Sidecar(test_daily_checks.Checks):
    peer = "tikv"
    limit_seconds = 3600
    kind: type[ProtectedCluster] = WithSidecar

    def setUp(self) -> None:
        server(), program("pd")
        super().setUp()


class OwnLog(Sidecar):
    kind = WithOwnLog
    # TiKV's own log has these commits; `against_audit.py` shows that.
    test_a_hidden_commit_is_found_with_its_share_and_causes_a_snapshot = None  # type: ignore[assignment]


if __name__ == "__main__":
    unittest.main()
