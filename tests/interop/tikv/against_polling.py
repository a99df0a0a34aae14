"""Keys that begin with `r`, on a real tikv-server."""

import json
import os
import random
import re
import unittest

from harness import polling
from harness.import_client import new
from harness.parts import Cluster, Dav, Volume
from harness.txn_client import LOCK, SHARED_PESSIMISTIC_LOCK, TxnClient, must
from interop.launchers.tikv_stores import TikvCluster, version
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

    def test_a_commit_behind_a_full_page_with_a_shared_lock_is_logged(self) -> None:
        release = re.search(r"Release Version: +(\d+)\.(\d+)\.(\d+)", version())
        if release is None or not (8, 5, 6) <= tuple(map(int, release.groups())) < (9, 0, 0):
            self.skipTest("TIKV_SERVER is not known to have shared locks, and a store without them aborts on the request")

        logged = polling.LoggedCluster(self.place, TikvCluster(self.place, "source").start())
        client, page_locks, ttl = logged.client, 1024, self.limit_seconds * 1000
        logged.sidecar.stop()
        stopped = client.now()

        shared = [new("kvrpcpb.Mutation", op=SHARED_PESSIMISTIC_LOCK, key=b"ra")]
        for primary in b"first", b"second":
            ts = client.now()
            must(client.call("KvPessimisticLock", b"ra", mutations=shared, primary_lock=primary, start_version=ts, for_update_ts=ts, lock_ttl=ttl))

        # These locks do not hold the checkpoint. They are prewritten, because a store with pessimistic locks in memory counts entries.
        fillers = [new("kvrpcpb.Mutation", op=LOCK, key=b"rb%04d" % number) for number in range(page_locks - 2)]
        must(client.call("KvPrewrite", b"rb0000", mutations=fillers, primary_lock=b"rb0000", start_version=client.now(), lock_ttl=ttl))

        writer = client.begin()
        writer.ttl = ttl
        writer.prewrite(b"rz", b"1", b"rz")
        commit_ts = client.now()
        page = must(client.call("KvScanLock", b"ra", max_version=commit_ts, start_key=b"ra", end_key=b"s", limit=page_locks)).locks
        self.assertEqual((len(page), len(page[0].shared_lock_infos)), (page_locks - 1, 2))

        # The checkpoint reaches this time only through a poll that begins after the commit time was chosen.
        logged.sidecar.start()
        logged.sidecar.wait_checkpoint(stopped)
        self.assertLess(logged.sidecar.checkpoint(), commit_ts)

        writer.commit([b"rz"], commit_ts)
        logged.wait_logged()
        logged.sidecar.stop()
        self.assertEqual(logged.restored(commit_ts), {b"rz": b"1"})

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
