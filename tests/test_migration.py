"""What each release has stored is the same after the migration, and readers do not migrate."""

import json
import pathlib
import shutil

from harness.etcd import put
from harness.months import WithWorkplace
from harness.parts import Cluster
from harness.polling import read_all
from harness.releases import RECORDINGS, RELEASES, RELEASES_WITH_STANDBY, RELEASES_WITH_STATES, digest, scan
from harness.standby import Standby
from harness.txn_client import TxnClient

MARKER = "tikv-pitr/holds/format=2.json"
SUPERSEDED = "holds", "ingested", "findings", "catalog-additions", "last-proof.json", "last-verify-restore.json"


def superseded_objects(archive: pathlib.Path) -> list[str]:
    paths = (path.relative_to(archive) for path in archive.glob("tikv-pitr/**/*") if path.is_file())
    return [str(path) for path in paths if path.parts[1] in SUPERSEDED and str(path) != MARKER]


class Migration(WithWorkplace):
    def pins(self, archive: pathlib.Path) -> dict[str, int]:
        return {pin["name"]: pin["at"]["tso"] for pin in json.loads(self.place.tikv_pitr("keep", "-s", archive, "--json"))["held"]}

    def assert_migrated(self, archive: pathlib.Path) -> None:
        self.assertTrue((archive / MARKER).exists())
        self.assertEqual(superseded_objects(archive), [])

    def test_the_first_write_migrates_the_archive_of_every_release_and_keeps_its_data_and_pins(self) -> None:
        for release in RELEASES:
            with self.subTest(release=release):
                archive = shutil.copytree(RECORDINGS / release / "archive", self.place.path(release))
                expected = json.loads((RECORDINGS / release / "expected.json").read_text())
                last = max(map(int, expected))
                pins = self.pins(archive)
                self.assertEqual("recorded" in pins, release != RELEASES[0])
                scan(self.place, archive, last, "--accept-doubts")
                if pins:
                    self.place.tikv_pitr("verify", "data", "-s", archive)
                self.assertFalse((archive / MARKER).exists())

                self.place.tikv_pitr("keep", "new", "-s", archive, "--at", f"0{last}")
                self.assert_migrated(archive)
                self.assertEqual(self.pins(archive), pins | {"new": last})
                for at, data in expected.items():
                    found = scan(self.place, archive, int(at), "--accept-doubts")
                    self.assertEqual({key.decode(): value.decode() for key, value in found.items()}, data, f"at {at}")

    def test_a_pass_migrates_the_copy_and_not_its_source_and_the_states_keep_their_doubts(self) -> None:
        for release in RELEASES_WITH_STATES:
            with self.subTest(release=release):
                folder = shutil.copytree(RECORDINGS / release / "states", self.place.path(release))
                expected = json.loads((folder / "expected.json").read_text())
                key = "--master-key", f"local://{folder / 'master.key'}"

                self.place.tikv_pitr("archive", "copy", "-s", folder / "archive", "--to", folder / "copy", ends=(0, 23))
                self.assertFalse((folder / "archive" / MARKER).exists())
                self.assert_migrated(folder / "copy")
                for label, written in expected["digests"].items():
                    self.assertEqual(digest(scan(self.place, folder / "copy", label, *key, "--accept-doubts")), written, label)
                for at in "doubtful", "found-wrong", expected["wrong_at"]:
                    self.place.tikv_pitr("verify", "restore", "-s", folder / "copy", *key, "--at", at, "--accept-doubts", ends=(23,))

    def test_a_recorded_standby_catches_up_and_is_promoted(self) -> None:
        for release in RELEASES_WITH_STANDBY:
            with self.subTest(release=release):
                archive = shutil.copytree(RECORDINGS / release / "archive", self.place.path(release))
                recorded = json.loads((RECORDINGS / release / "standby.json").read_text())
                expected = json.loads((RECORDINGS / release / "expected.json").read_text())

                # A restore gives the cluster the data and the timestamps that the standby had.
                cluster = Cluster(self.place, f"standby-{release}").start()
                cluster.restore(f"local://{archive}", f"0{recorded['position']}", "--accept-doubts")
                client = TxnClient(cluster.pd)
                for key, value in recorded["pd_keys"].items():
                    put(client, key, value.encode())

                standby = Standby(self.place, cluster, f"local://{archive}")
                self.assertEqual(standby.status()["position"]["tso"], recorded["position"])
                standby.promote("-s", standby.archive, "--accept-doubts")
                found = {key.decode(): value.decode() for key, value in read_all(client, client.now()).items()}
                self.assertEqual(found, expected[max(expected, key=int)])
