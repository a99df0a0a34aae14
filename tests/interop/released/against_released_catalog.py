"""A downgrade and an upgrade lose no finding, although the released version rewrites the catalog without them."""

import os
import pathlib
import shutil
import tempfile
import unittest

from harness.import_client import new
from harness.parts import Cluster, Sidecar
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace


class ReleasedCatalog(unittest.TestCase):
    peer = "released"

    def test_a_difference_is_known_to_both_versions_after_a_downgrade(self) -> None:
        released = os.environ.get("PITR_RELEASED")
        if not released:
            self.skipTest("PITR_RELEASED does not name the released tikv-pitr")
        place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-interop-"))
        self.addCleanup(shutil.rmtree, place.folder)
        self.addCleanup(place.stop_all)
        if "standby" not in place.run(released, "--help"):
            self.skipTest("this release has no catalog")

        cluster, url = Cluster(place, "source").start(), f"local://{place.path('archive')}"
        client, sidecar = TxnClient(cluster.pd), Sidecar(place, cluster, url)
        sidecar.log_start()

        def log_with(program: str | pathlib.Path) -> int:
            sidecar.program = pathlib.Path(program)
            sidecar.start()
            client.begin().put_together([b"logged"], [b"%d" % client.now()])
            at: int = client.now()
            sidecar.wait_checkpoint(at)
            sidecar.stop()
            return at

        early = log_with(released)
        txn = client.begin()
        txn.prewrite(b"hidden", b"1", b"hidden", context=new("kvrpcpb.Context", txn_source=1 << 16))
        txn.commit([b"hidden"])
        wrong = log_with(TARGET / "tikv-pitr")
        place.tikv_pitr("verify", "live", "-u", cluster.pd, "-s", url, "--at", wrong, ends=(20,))

        log_with(released)
        place.run(released, "keep", "downgraded", "-s", url, "--at", early)
        self.assertNotIn(b'"findings"', place.path("archive/tikv-pitr/catalog/current").read_bytes())

        verify = "verify", "restore", "-s", url, "--at", wrong
        # Both releases take it for an ingest, of which 0.2.0 only warns.
        only_warns = "0.2.0" in place.run(released, "--version")
        place.run(released, *verify, ends=(0,) if only_warns else (23,))
        for _ in range(2):
            place.tikv_pitr(*verify, ends=(23,))
            self.assertIn('in the key "hidden"', sidecar.log_status()["tasks"][0]["difference"])
            log_with(TARGET / "tikv-pitr")


if __name__ == "__main__":
    unittest.main()
