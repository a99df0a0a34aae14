"""The archives of every release stay readable."""

import itertools
import json
import pathlib
import re
import shutil
import tempfile
import unittest

from harness.releases import RECORDINGS, RELEASES, RELEASES_WITH_STATES, digest, scan
from harness.workplace import Workplace

ROOT = pathlib.Path(__file__).resolve().parent.parent


class ReleasedArchives(unittest.TestCase):
    def test_every_release_in_the_changelog_is_listed(self) -> None:
        commits = re.findall(r"^\|.*\| `([0-9a-f]{12})` \|$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
        self.assertCountEqual([commit[:7] for commit in commits], [release[:7] for release in RELEASES])

    def test_the_archive_of_every_release_is_intact_and_has_what_its_client_wrote(self) -> None:
        for release in RELEASES:
            with self.subTest(release=release), tempfile.TemporaryDirectory(prefix="tikv-pitr-released-") as folder:
                recording = RECORDINGS / release
                self.assertTrue(recording.is_dir(), f"{recording} is missing; record it as docs/developing.md describes")
                expected = json.loads((recording / "expected.json").read_text())
                self.assertGreater(len(expected), 1)

                # Commands record their results in the archive.
                place = Workplace(folder)
                archive = shutil.copytree(recording / "archive", place.path("archive"))
                self.assert_reads(place, archive, expected)

                # It may also migrate or repair objects.
                place.tikv_pitr("verify", "data", "-s", f"local://{archive}")
                self.assert_reads(place, archive, expected)

    def test_encrypted_states_and_their_doubts_are_read_from_an_archive_and_its_copy(self) -> None:
        for release, name in itertools.product(RELEASES_WITH_STATES, ("archive", "copy")):
            with self.subTest(release=release, archive=name), tempfile.TemporaryDirectory(prefix="tikv-pitr-released-") as folder:
                recording = RECORDINGS / release / "states"
                expected = json.loads((recording / "expected.json").read_text())
                place = Workplace(folder)
                archive = shutil.copytree(recording / name, place.path(name))
                storage = "-s", f"local://{archive}"
                key = "--master-key", f"local://{recording / 'master.key'}"

                states = json.loads(place.tikv_pitr("keep", *storage, "--json"))["long_term"]["states"]
                self.assertIn(["doubtful"], [state["kept_by"] for state in states if "problem" in state])
                self.assertEqual(len(expected["digests"]), 4)
                for label, written in expected["digests"].items():
                    self.assertEqual(digest(scan(place, archive, label, *key, "--accept-doubts")), written, label)
                for at in "doubtful", "found-wrong", expected["wrong_at"]:
                    place.tikv_pitr("verify", "restore", *storage, *key, "--at", at, ends=(23,))

    def assert_reads(self, place: Workplace, archive: pathlib.Path, expected: dict[str, dict[str, str]]) -> None:
        """The first releases leave no proof. The flag accepts no known loss."""
        for at, data in expected.items():
            found = {key.decode(): value.decode() for key, value in scan(place, archive, int(at), "--accept-doubts").items()}
            self.assertEqual(found, data, f"at {at}")


if __name__ == "__main__":
    unittest.main()
