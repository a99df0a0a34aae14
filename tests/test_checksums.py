"""The playground answers checksum requests as a real store did."""

import json
import shutil
import unittest

from harness import checksums
from harness.parts import Cluster
from harness.txn_client import TxnClient
from harness.workplace import Workplace


class Checksums(unittest.TestCase):
    def test_the_playground_gives_the_recorded_answers(self) -> None:
        place = Workplace(None)
        self.addCleanup(shutil.rmtree, place.folder)
        self.addCleanup(place.stop_all)
        client = TxnClient(Cluster(place, "store").start().pd)
        self.assertEqual(checksums.store_answers(client), json.loads(checksums.RECORDING.read_text()))


if __name__ == "__main__":
    unittest.main()
