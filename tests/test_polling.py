"""Sidecars log keys that begin with `r`, on a playground that answers their polls as a real store did."""

import json
import shutil
import unittest

from harness import polling
from harness.parts import Cluster
from harness.txn_client import TxnClient
from harness.workplace import Workplace


class Polling(unittest.TestCase):
    def setUp(self) -> None:
        self.place = Workplace(None)
        self.addCleanup(shutil.rmtree, self.place.folder)
        self.addCleanup(self.place.stop_all)
        self.cluster = Cluster(self.place, "source").start()

    def test_the_playground_gives_the_recorded_answers(self) -> None:
        self.assertEqual(polling.store_answers(TxnClient(self.cluster.pd)), json.loads(polling.RECORDING.read_text()))

    def test_every_version_is_logged(self) -> None:
        polling.check_every_version_is_logged(self, polling.LoggedCluster(self.place, self.cluster))


if __name__ == "__main__":
    unittest.main()
