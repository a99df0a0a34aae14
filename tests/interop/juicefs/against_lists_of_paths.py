"""`volumes recover` with several paths, a list or a pattern, and with names that JuiceFS treats specially."""

import json
import os
import pathlib
import shutil
import subprocess
import unittest

from interop.juicefs.logged_volume import LoggedVolume

WORK = ".tikv-pitr-recover"
FILES = {"a/one.jpg": "1", "a/sub/it's two.jpg": "2", "a/three.txt": "3", "b/one.jpg": "4"}


def files_in(folder: pathlib.Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


def fill(root: pathlib.Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


class Lists(unittest.TestCase):
    def setUp(self) -> None:
        self.volume = LoggedVolume(self.addCleanup)
        self.root, self.copy = self.volume.format(trash_days=1), self.volume.place.path("copy")
        fill(self.root, FILES)

    def recover(self, listed: bytes, *flags: object, ends: int = 0) -> list[dict[str, object]]:
        command = self.volume.command("volumes", "recover", "--paths-from", "-", "--to", self.copy, "--json", *flags)
        done = subprocess.run(command, input=listed, capture_output=True, timeout=600)
        self.assertEqual(done.returncode, ends, done)
        return [json.loads(line) for line in done.stdout.splitlines()]

    def test_paths_keep_their_folders_and_a_missing_one_is_named(self) -> None:
        (self.root / "a").chmod(0o750)
        at = self.volume.logged()
        *lines, total = self.volume.lines("volumes", "recover", "/a/one.jpg", "/b", "b/one.jpg", "/none", "--at", at, "--to", self.copy, ends=(30,))
        self.assertEqual([(line["state"], line["path"]) for line in lines], [("not_found", "/none")])
        self.assertEqual((total["copied"], total["missing"]), (2, 1))
        self.assertEqual(files_in(self.copy), {"a/one.jpg": "1", "b/one.jpg": "4"})
        self.assertEqual((self.copy / "a").stat().st_mode & 0o777, 0o750)

    def test_lists_of_other_programs_are_recovered_from_before_the_deletion(self) -> None:
        by_find = subprocess.run(["find", self.root / "a", self.root / "b", "-print0"], capture_output=True, check=True).stdout
        by_windows = "".join(f"./{name}\r\n\r\n" for name in [*FILES, *FILES]).encode("utf-16")
        for folder in "a", "b":
            shutil.rmtree(self.root / folder)
        self.volume.logged()
        for listed in by_find, by_windows:
            [total] = self.recover(listed)
            self.assertEqual((total["copied"], files_in(self.copy)), (len(FILES), FILES))
            shutil.rmtree(self.copy)

    def test_each_path_comes_back_from_before_its_own_loss(self) -> None:
        self.volume.pause()
        fill(self.root, {"b/one.jpg": "edited"})
        self.volume.pause(120)
        shutil.rmtree(self.root / "b")
        self.volume.pause(120)
        shutil.rmtree(self.root / "a")
        self.volume.pause(120)
        fill(self.root, {"later.txt": "later"})
        self.volume.pause(120)
        (self.root / "later.txt").unlink()
        self.volume.logged()
        *lines, _ = self.recover(b"/a\n/b/one.jpg\n/later.txt\n/none\n", ends=30)
        self.assertEqual([(line["state"], line["path"]) for line in lines], [("not_found", "/none")])
        self.assertEqual(files_in(self.copy), FILES | {"b/one.jpg": "edited", "later.txt": "later"})

    def test_a_pattern_narrows_the_paths_down(self) -> None:
        recover = "volumes", "recover", "--at", self.volume.logged(), "--to", self.copy, "--match"
        self.volume.run(*recover, "*.png", ends=(10,))
        self.assertFalse(self.copy.exists())
        self.volume.run(*recover, "*.jpg", "/a")
        self.assertEqual(sorted(files_in(self.copy)), ["a/one.jpg", "a/sub/it's two.jpg"])
        self.volume.run(*recover, "/*/one.*")
        self.assertEqual(sorted(files_in(self.copy)), ["a/one.jpg", "a/sub/it's two.jpg", "b/one.jpg"])

    def test_a_pattern_is_recovered_from_before_the_deletion_of_its_files(self) -> None:
        (self.root / "a/three.txt").unlink()
        shutil.rmtree(self.root / "b")
        self.volume.logged()
        done = self.volume.run("volumes", "recover", "--match", "*.txt", "--to", self.copy)
        self.assertEqual(files_in(self.copy), {"a/three.txt": "3"}, done.stderr)

    def test_each_line_of_volumes_find_has_its_own_time(self) -> None:
        (self.root / "a/one.jpg").unlink()
        fill(self.root, {"b/one.jpg": "later", "b/new.jpg": "new"})
        os.link(self.root / "b/new.jpg", self.root / "b/link.jpg")
        shutil.rmtree(self.root / "b")
        self.volume.logged()
        for flags in (), ("--json",):
            self.recover(self.volume.run("volumes", "find", "*.jpg", "--deleted", *flags).stdout.encode())
            self.assertEqual(files_in(self.copy), {"a/one.jpg": "1", "b/one.jpg": "later", "b/new.jpg": "new", "b/link.jpg": "new"})
            self.assertTrue((self.copy / "b/link.jpg").samefile(self.copy / "b/new.jpg"))
            shutil.rmtree(self.copy)

    def test_two_versions_of_a_path_never_share_its_name(self) -> None:
        first = self.volume.now()
        fill(self.root, {"a/one.jpg": "second"})
        versions = ("/a", first), ("/a/one.jpg", self.volume.logged()), ("/a/one.jpg", first)
        listed = "".join(json.dumps({"path": path, "at": {"tso_str": str(at)}}) + "\n" for path, at in versions)
        *lines, _ = self.recover(listed.encode(), "--overwrite", ends=30)
        self.assertEqual([(line["state"], line["path"]) for line in lines], [("superseded", "/a/one.jpg")])
        self.assertEqual(files_in(self.copy), {"a/one.jpg": "second", "a/sub/it's two.jpg": "2", "a/three.txt": "3"})

    def test_an_unfinished_recovery_continues_only_with_its_selection(self) -> None:
        at = self.volume.logged()
        # The check finds the objects in a copy of the bucket, but JuiceFS cannot read them, so the recovery stays unfinished.
        blocks = {block: block.rename(block.with_name(f"aside-{block.name}")) for block in self.volume.blocks()}
        unchecked = "--at", at, "--bucket", self.volume.place.path("objects-copy")
        for block, aside in blocks.items():
            copy = self.volume.place.path("objects-copy") / block.relative_to(self.volume.objects)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(aside, copy)
        self.recover(b"/a/one.jpg\n/b\n", *unchecked, ends=30)
        self.assertTrue((self.copy / WORK).exists())
        for block, aside in blocks.items():
            aside.rename(block)
        self.recover(b"/a/one.jpg\n", ends=11)
        self.recover(b"/b\n/a/one.jpg\n")
        self.assertEqual(files_in(self.copy), {"a/one.jpg": "1", "b/one.jpg": "4"})

    def test_a_work_directory_of_a_released_version_is_resumed(self) -> None:
        at, work = self.volume.logged(), self.copy / WORK
        work.mkdir(parents=True)
        identity = {"archive": self.volume.archive, "volume": "vol", "path": "/a", "at": at, "reader": "tikv-pitr-recover-0"}
        (work / "recovery.json").write_text(json.dumps(identity))
        (work / f"{(self.root / 'a/one.jpg').stat().st_ino}.part").write_text("incomplete")
        (self.copy / "sub").mkdir(mode=0o700)
        (work / "folders").write_bytes((self.root / "a/sub").stat().st_ino.to_bytes(8, "little"))
        self.assertIn("resuming", self.volume.run("volumes", "recover", "/a", "--to", self.copy).stderr)
        self.assertEqual(files_in(self.copy), {"one.jpg": "1", "sub/it's two.jpg": "2", "three.txt": "3"})
        self.assertEqual((self.copy / "sub").stat().st_mode, (self.root / "a/sub").stat().st_mode)


class SpecialNames(unittest.TestCase):
    def test_the_contents_do_not_depend_on_the_name(self) -> None:
        volume = LoggedVolume(self.addCleanup)
        volume.format(trash_days=1)
        root, copy = volume.mount(volume.volume.url, "prefixed", "--prefix-internal").path, volume.place.path("copy")
        deep = "/".join(["%" * 250] * 12)
        names = ".stats", ".config", ".accesslog", ".control", ".trash/a", "a%2Fb", "#?\\", "a\nb", os.fsdecode(b"f\xfcr"), "x/index.html", deep
        files = {name: f"file {number}" for number, name in enumerate(names)}
        fill(root, files)
        at = volume.logged()
        volume.run("volumes", "recover", "/", "--at", at, "--to", copy)
        self.assertEqual(files_in(copy), files)
        volume.run("volumes", "recover", "/.stats", "--at", at, "--to", volume.place.path("single"))
        self.assertEqual(files_in(volume.place.path("single")), {".stats": files[".stats"]})


if __name__ == "__main__":
    unittest.main()
