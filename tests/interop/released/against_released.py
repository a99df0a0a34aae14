"""The released version beside this one, on one store: a sidecar is upgraded under load, and set back again."""

import contextlib
import json
import os
import shutil
import tempfile
import threading
import unittest

from harness.parts import Cluster, Sidecar, Volume
from harness.polling import commit
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Failure, Workplace, wait_until


class WithReleased(unittest.TestCase):
    peer = "released"

    def setUp(self):
        self.released = os.environ.get("PITR_RELEASED")
        if not self.released:
            self.skipTest("PITR_RELEASED does not name the released tikv-pitr")
        folder = tempfile.mkdtemp(prefix="tikv-pitr-interop-")
        self.place = Workplace(folder)
        self.addCleanup(shutil.rmtree, folder)
        self.addCleanup(self.place.stop_all)

    def test_an_upgrade_under_load_and_the_way_back_leave_no_hole(self):
        source = Cluster(self.place, "source").start()
        archive = f"local://{self.place.path('archive')}"
        # Of all keys the released version can start no log on a TiKV with its first regions.
        self.place.run(
            self.released, "log", "start", "-u", source.pd, "--task-name", "demo", "-s", archive, "--prefix", "vol",
        )
        sidecar = Sidecar(self.place, source, archive)
        ours = sidecar.program
        volume = Volume(self.place, source, "vol")
        volume.format()
        ended = threading.Event()
        load = threading.Thread(target=self.write, args=(volume, ended))
        load.start()
        try:
            for program in (self.released, ours, self.released, ours):
                sidecar.program = program
                sidecar.start()
                sidecar.wait_running()
                for _ in range(3):
                    sidecar.wait_checkpoint(sidecar.now())
                sidecar.stop()
        finally:
            ended.set()
            load.join()
        sidecar.start()
        ts = sidecar.now()
        sidecar.wait_checkpoint(ts)
        sidecar.stop()
        expected = source.scan_digest(ts)

        found = json.loads(self.place.tikv_pitr("gaps", "-s", archive, "--json", "--accept-doubts"))
        # What the first released version wrote proves nothing. Nothing is missing.
        self.assertIn(found["completeness"], ("proven", "unknown"))
        self.assertEqual(found["gaps"], [])
        target = Cluster(self.place, "target").start()
        target.restore(archive, ts, "--accept-doubts")
        self.assertEqual(target.scan_digest(ts), expected)
        older = Cluster(self.place, "older").start()
        self.place.run(
            self.released, "restore", "point", "-u", older.pd, "-s", archive, "--restored-ts", ts,
        )
        self.assertEqual(older.scan_digest(ts), expected)

    def test_it_restores_an_archive_that_this_version_has_tidied_up_and_removes_nothing_that_snapshots_share(self):
        if "gaps" not in self.place.run(self.released, "--help"):
            self.skipTest("the first release does not read the snapshots in an archive")
        source = Cluster(self.place, "source").start()
        archive = f"local://{self.place.path('archive')}"
        volume = Volume(self.place, source, "vol")
        volume.format()
        self.place.tikv_pitr("log", "start", "-u", source.pd, "--task-name", "demo", "-s", archive, "--with-base")
        sidecar = Sidecar(self.place, source, archive)
        sidecar.start()
        sidecar.wait_running()
        for turn in range(2):
            made_at = sidecar.now()
            sidecar.wait_checkpoint(made_at)
            made = json.loads(self.place.tikv_pitr("base", "make", "-s", archive, "--at", made_at, "--json"))
            self.assertEqual(made["referenced_files"] > 0, turn == 0, made)
            volume.mdtest(f"turn-{turn}", 3)
        ts = sidecar.now()
        sidecar.wait_checkpoint(ts)
        sidecar.stop()
        expected = source.scan_digest(ts)
        self.assertGreater(json.loads(self.place.tikv_pitr("log", "compact", "-s", archive, "--json"))["parts"], 0)

        older = Cluster(self.place, "older").start()
        self.place.run(self.released, "restore", "point", "-u", older.pd, "-s", archive, "--restored-ts", ts)
        self.assertEqual(older.scan_digest(ts), expected)
        # From 0.2.0 on it knows shared files, and truncates beside the catalog. Earlier versions must refuse.
        must_refuse = "0.1.0" in self.place.run(self.released, "--version")
        for keep in (("--until", ts), ("--keep-daily", 1)):
            with self.assertRaisesRegex(Failure, "snapshot=") if must_refuse else contextlib.nullcontext():
                self.place.run(self.released, "log", "truncate", "-s", archive, *keep, "--yes")
        self.assertEqual(json.loads(self.place.tikv_pitr("gaps", "-s", archive, "--json", "--accept-doubts"))["gaps"], [])
        target = Cluster(self.place, "target").start()
        target.restore(archive, ts)
        self.assertEqual(target.scan_digest(ts), expected)

    def test_a_standby_gets_the_keys_that_its_sidecar_lost_before_the_upgrade(self):
        if "0.2.0" not in self.place.run(self.released, "--version"):
            self.skipTest("it needs version 0.2.0; later ones do not lose those keys")
        source, standby = (Cluster(self.place, name).start() for name in ("source", "standby"))
        archive, client = f"local://{self.place.path('archive')}", TxnClient(source.pd)
        self.place.run(self.released, "log", "start", "-u", source.pd, "--task-name", "demo", "-s", archive)
        sidecar = Sidecar(self.place, source, archive)
        sidecar.program = self.released
        sidecar.start()
        sidecar.wait_checkpoint(commit(client, {b"papers": b"1"}))
        lost = commit(client, {b"reports%02d" % number: b"value\0" for number in range(30)})
        sidecar.wait_checkpoint(lost)
        sidecar.stop()
        self.assertEqual(json.loads(self.place.tikv_pitr("gaps", "-s", archive, "--json", "--accept-doubts"))["completeness"], "unknown")
        self.place.spawn("follow", TARGET / "tikv-pitr", "standby", "follow", "-u", standby.pd, "-s", archive)
        wait_until("the standby is loaded", 120, lambda: standby.scan_digest(lost).endswith(" over 1 keys"))

        sidecar.program = Sidecar.program
        sidecar.start()
        expected = source.scan_digest(lost)
        wait_until("the standby is reloaded", 240, lambda: standby.scan_digest(TxnClient(standby.pd).now()) == expected)
        with self.assertRaisesRegex(Failure, "ended with 23"):
            Cluster(self.place, "target").start().restore(archive, lost, "--accept-doubts")
        self.assertEqual(json.loads(self.place.run(self.released, "gaps", "-s", archive, "--json"))["gaps"], [])

    def write(self, volume, ended):
        rounds = 0
        while not ended.is_set():
            rounds += 1
            volume.mdtest(f"load{rounds}", 5)


if __name__ == "__main__":
    unittest.main()
