"""The archives of every release stay readable, and the code in tests/released, which stands for that of library users, stays unchanged and complete."""

import hashlib
import itertools
import json
import os
import pathlib
import re
import shutil
import subprocess
import tempfile
import unittest

from harness.releases import RECORDINGS, RELEASES, RELEASES_WITH_STATES, digest, scan
from harness.workplace import Workplace

ROOT = pathlib.Path(__file__).resolve().parent.parent
RELEASED = ROOT / "tests" / "released"
TRAITS = RELEASED / "traits" / "src"
# It is the engine of the latest release until it has to change; see tests/released/README.md.
EXAMPLE = ROOT / "examples" / "toy-engine"
# By name and not by path, because the crates were in other folders in some releases.
LIBRARIES = {"archive", "budget", "capture", "encryption", "env", "format", "observer", "proto", "restore-worker", "storage"}


def frozen_sources() -> list[pathlib.Path]:
    return [*RELEASED.glob("toy-engine-*/**/*.rs"), *EXAMPLE.rglob("*.rs"), *TRAITS.glob("release_*/**/*.rs"), TRAITS / "grpc_server.rs"]


def releases() -> list[str]:
    """The commits of the releases, oldest first."""
    text = (RELEASED / "README.md").read_text()
    return re.findall(r"^\| `([0-9a-f]{7,})` \|", text, re.MULTILINE)


def git(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", "-C", str(ROOT), *arguments], capture_output=True, text=True, check=False)


def declared_traits(commit: str) -> set[str]:
    """Traits and gRPC services of the libraries. In lower case, because the service `PD` becomes the trait `Pd`."""
    lines = git("grep", "-E", "^ *(pub trait|service) ", commit, "--", "*.rs", "*.proto").stdout
    found = re.findall(r"^\w+:(?:crates/)?([\w-]+)/(?:src|proto\w*)/[^:]*: *(?:pub trait|service) (\w+)", lines, re.MULTILINE)
    return {name.lower() for crate, name in found if crate in LIBRARIES}


def implemented_traits(commit: str) -> set[str]:
    text = "\n".join(path.read_text() for path in (TRAITS / f"release_{commit}").rglob("*.rs"))
    return {name.lower() for name in re.findall(r"^ *impl\b.*?(\w+) (?:for|=>) ", text, re.MULTILINE)}


class Released(unittest.TestCase):
    def test_frozen_sources_are_unchanged(self) -> None:
        lines = (RELEASED / "SHA256SUMS").read_text().splitlines()
        recorded = {name: digest for digest, name in map(str.split, lines)}
        actual = {os.path.relpath(path, RELEASED): hashlib.sha256(path.read_bytes()).hexdigest() for path in frozen_sources()}
        different = sorted(name for name in recorded.keys() | actual.keys() if recorded.get(name) != actual.get(name))
        self.assertEqual(different, [], "fix the library instead of these files; see tests/released/README.md")

    def test_frozen_sources_are_compiled(self) -> None:
        member_list = (ROOT / "Cargo.toml").read_text().partition("\nmembers = [")[2].partition("]")[0]
        members = re.findall(r'"([^"]+)"', member_list)
        packages = {manifest.parent for manifest in RELEASED.rglob("Cargo.toml")}
        self.assertEqual(packages - {path for member in members for path in ROOT.glob(member)}, set())
        modules = re.findall(r"^pub mod release_(\w+);", (TRAITS / "lib.rs").read_text(), re.MULTILINE)
        self.assertCountEqual(modules, releases())
        self.assertCountEqual(modules, RELEASES)

    def test_every_released_trait_is_implemented(self) -> None:
        if not shutil.which("git") or any(git("cat-file", "-e", commit).returncode for commit in releases()):
            self.skipTest("needs the git history")
        implemented: set[str] = set()
        for commit in releases():
            # A trait that did not change is implemented only for the release that introduced it.
            implemented |= implemented_traits(commit)
            declared = declared_traits(commit)
            self.assertIn("storage", declared, f"the search does not find the libraries of {commit}")
            self.assertEqual(declared - implemented, set(), f"not implemented for {commit}")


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
