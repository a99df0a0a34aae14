"""The released version beside this one, on one store: what it has stored is migrated, and it then refuses that."""

import json
import os
import shutil
import tempfile
import unittest

from harness.parts import Cluster, Sidecar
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

    def test_it_refuses_a_migrated_archive_and_changes_nothing_in_it(self):
        source = Cluster(self.place, "source").start()
        folder = self.place.path("archive")
        archive, client = f"local://{folder}", TxnClient(source.pd)
        self.place.run(self.released, "log", "start", "-u", source.pd, "--task-name", "demo", "-s", archive)
        sidecar = Sidecar(self.place, source, archive)
        sidecar.program = self.released
        sidecar.start()
        for number in range(2):
            at = commit(client, {b"key": b"%d" % number})
            sidecar.wait_checkpoint(at)
            self.place.run(self.released, "snapshot", "create", "-u", source.pd)
        sidecar.wait_checkpoint(end := client.now())

        # Beside the running release, a command of this version must not migrate.
        self.place.tikv_pitr("keep", "pinned", "-s", archive, "--at", end)
        self.assertIn("pinned", self.place.run(self.released, "keep", "-s", archive))
        sidecar.stop()

        sidecar.program = Sidecar.program
        sidecar.start()
        wait_until("the migration", 240, (folder / "tikv-pitr/holds/format=2.json").exists)
        sidecar.stop()

        def objects():
            return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}

        before = objects()
        for command in (
            ("log", "truncate", "--until", end, "--yes"), ("log", "truncate", "--keep-daily", 1, "--yes"), ("release", "pinned"),
            ("verify", "data"), ("log", "compact"), ("snapshot", "create", "--from-archive"), ("scan",),
        ):
            with self.subTest(command=command), self.assertRaisesRegex(Failure, "newer version"):
                self.place.run(self.released, *command, "-s", archive)
        self.assertEqual(objects(), before)
        self.assertIn("pinned", self.place.tikv_pitr("keep", "-s", archive))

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


if __name__ == "__main__":
    unittest.main()
