"""The tests of the default proof of a restore on a real tikv-server and PD, with a sidecar and with TiKV's own log."""

import unittest

import test_change_proof
from harness.protected_cluster import ProtectedCluster
from interop.launchers.programs import program
from interop.launchers.tikv_stores import server
from interop.tikv.against_daily_checks import WithOwnLog, WithSidecar


class Sidecar(test_change_proof.ChangeProof):
    peer = "tikv"
    limit_seconds = 3600
    kind: type[ProtectedCluster] = WithSidecar

    def setUp(self) -> None:
        server(), program("pd")
        super().setUp()


class OwnLog(Sidecar):
    kind = WithOwnLog


if __name__ == "__main__":
    unittest.main()
