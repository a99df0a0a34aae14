"""Keys that begin with `r`, on a real tikv-server."""

import json
import os
import random
import unittest

from harness import polling
from harness.parts import Cluster, Dav, Volume
from harness.txn_client import TxnClient
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_tikv import WithTikv


class Polling(WithTikv):
    def test_a_store_answers_polls_as_it_was_recorded(self) -> None:
        answers = polling.store_answers(TxnClient(TikvCluster(self.place, "source").start().pd))
        if os.environ.get("PITR_RECORD"):
            polling.RECORDING.write_text(json.dumps(answers, indent=1) + "\n")
        self.assertEqual(answers, json.loads(polling.RECORDING.read_text()))

    def test_every_version_is_logged(self) -> None:
        cluster = TikvCluster(self.place, "source").start()
        polling.check_every_version_is_logged(self, polling.LoggedCluster(self.place, cluster))

    def test_a_volume_that_is_created_under_sidecars_is_restored_to_ten_random_times(self) -> None:
        self.start(3)
        self.log_start("archive")
        self.wait_logged()
        volume, rng = Volume(self.place, self.fleet, "reports"), random.Random(1)
        volume.format()
        trees: list[tuple[int, object]] = []

        def work(dav: Dav) -> None:
            for turn in range(15):
                volume.mdtest(f"tree-{turn}", 1)
                dav.must("PUT", f"file-{turn}", rng.randbytes(rng.randrange(1, 5000)))
                dav.must("MOVE", f"file-{turn}", to=f"tree-{turn}/moved")
                if turn % 4 == 3:
                    dav.must("DELETE", f"tree-{turn - rng.randrange(4)}")
                trees.append((self.client.now(), volume.tree(f"at-{turn}")))

        volume.webdav(work)
        self.wait_logged()
        for ts, tree in rng.sample(trees, 10):
            target = Cluster(self.place, "target").start()
            target.restore(self.archive("archive"), ts)
            self.assertEqual(Volume(self.place, target, "reports").tree("restored"), tree)
            target.destroy()
        # A time in the middle of the writes, judged by the checksums of two real stores.
        ts = rng.randrange(trees[7][0], trees[-1][0])
        real = TikvCluster(self.place, "real-target").start()
        real.restore(self.archive("archive"), ts, "--keep-counters")
        self.assertEqual(TxnClient(real.pd).checksum(ts), self.client.checksum(ts))


if __name__ == "__main__":
    unittest.main()
