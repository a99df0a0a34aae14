"""The tests of rewinds on a real tikv-server and PD, with a sidecar and with TiKV's own log, and a bank that client-go runs."""

import unittest
from typing import Any

import test_rewind
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster, server


class Sidecar(test_rewind.Rewinds, test_rewind.BusyRewinds):
    peer = "tikv"
    limit_seconds = 1800
    has_own_log = False

    def setUp(self) -> None:
        server(), program("pd")
        super().setUp()

    def start_cluster(self, name: str) -> Any:
        cluster: Any = TikvCluster(self.place, name, own_log_backup=self.has_own_log)
        cluster.tikv.use_default_flush_interval()
        return cluster.start()

    def bank(self, *flags: object) -> int:
        """Returns the total of its 1,000 accounts."""
        return int(self.place.run(program("client-go"), "bank", self.cluster.pd, *flags))

    def test_the_total_of_a_bank_is_right_after_a_rewind_and_after_its_revert(self) -> None:
        self.split(b"bank/000300", b"bank/000600")
        self.assertEqual(self.bank("-balance", 100, "-transfers", 200), 100_000)
        good, before = self.client.now(), self.state()
        wrong_total = self.bank("-balance", 0, "-step", 3, "-transfers", 200, "-seed", 1)
        damaged = self.state()
        self.assertLess(wrong_total, 100_000)

        (result,) = self.follow(self.rewind("--prefix", "bank/", "--at", good)["apply_command"])
        self.assertEqual((result["atomic"], self.bank(), self.state()), (True, 100_000, before))
        (reverted,) = self.follow(result["revert_command"], 0, "--yes")
        self.assertEqual((self.bank(), self.state()), (wrong_total, damaged))
        self.follow(reverted["revert_command"], 0, "--yes")

        self.assertEqual(self.bank("-transfers", 50, "-seed", 2), 100_000)
        self.assert_restores_the_present()


class OwnLog(Sidecar):
    has_own_log = True

    def source_flags(self) -> tuple[str, ...]:
        return ()


if __name__ == "__main__":
    unittest.main()
