"""Paths as people type them, in the `volumes` commands."""

import os
import pathlib
import shlex
import shutil
import subprocess
import unicodedata
import unittest

from interop.juicefs.logged_volume import LoggedVolume, path_of

COMPOSED, DECOMPOSED = (unicodedata.normalize(form, "résumé.pdf") for form in ("NFC", "NFD"))


def texts(folder: pathlib.Path) -> dict[str, str]:
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


class TypedPaths(unittest.TestCase):
    def setUp(self) -> None:
        self.volume = LoggedVolume(self.addCleanup)
        self.root, self.copies = self.volume.format(trash_days=1), 0

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def new_folder(self) -> pathlib.Path:
        self.copies += 1
        return pathlib.Path(self.volume.place.path(f"copy-{self.copies}"))

    def recover(self, *args: object) -> dict[str, str]:
        self.volume.run("volumes", "recover", *args, "--to", copy := self.new_folder())
        return texts(copy)

    def recover_each_line(self, *args: object) -> list[dict[str, str]]:
        """Runs `find` or `history`, and recovers with the arguments at the end of each line."""
        return [self.recover(*shlex.split(line)[-3:]) for line in self.volume.run("volumes", *args).stdout.splitlines()]

    def test_a_relative_path_in_a_mount_never_changes_another_folder(self) -> None:
        self.write({"team-a/reports/plan": "a"})
        subdir = self.volume.mount(self.volume.volume.url, "subdir", "--subdir", "team-a").path
        for folder in self.root / "team-a", subdir:
            for typed, meant in (".", "/team-a"), ("reports", "/team-a/reports"):
                for command in ("undo", typed, "--yes"), ("recover", typed, "--to", "."):
                    done = subprocess.run(self.volume.command("volumes", *command), cwd=folder, capture_output=True, text=True, timeout=600)
                    self.assertEqual(done.returncode, 2, done)
                    self.assertIn(f"or {meant} if", done.stderr)

    def test_each_of_two_deleted_folders_with_one_path_is_recovered_by_its_line(self) -> None:
        first, second = {"a": "first", "b": "first", "c": "first"}, {"a": "second", "d": "second"}
        for files in first, second:
            self.write({f"results/{name}": text for name, text in files.items()})
            shutil.rmtree(self.root / "results")
        self.volume.logged()
        self.assertCountEqual(self.recover_each_line("find", "results", "--deleted"), [first, second])

    def test_a_name_is_found_in_either_unicode_form_and_two_forms_are_printed_differently(self) -> None:
        self.write({f"mac/{DECOMPOSED}": "mac", f"linux/{COMPOSED}": "linux", f"both/{COMPOSED}": "composed", f"both/{DECOMPOSED}": "decomposed"})
        at = self.volume.logged()
        for folder, typed, stored in ("mac", COMPOSED, DECOMPOSED), ("linux", DECOMPOSED, COMPOSED):
            path = f"/{folder}/{typed}"
            for command in ("find", path.upper(), "-i"), ("history", path), ("ls", path):
                self.assertEqual({path_of(line["path"]) for line in self.volume.lines("volumes", *command)}, {f"/{folder}/{stored}".encode()}, command)
            self.assertEqual(self.volume.states(at, path), {"intact": 1})
            self.assertEqual(self.recover(path, "--at", at), {stored: folder})
        printed = self.volume.run("volumes", "ls", "/both").stdout.splitlines()
        self.assertEqual(len({unicodedata.normalize("NFC", line) for line in printed}), 2, printed)
        self.assertCountEqual([self.recover(*shlex.split(line), "--at", at) for line in printed], [{COMPOSED: "composed"}, {DECOMPOSED: "decomposed"}])

    def test_a_name_with_the_characters_of_a_pattern_is_found_as_it_is_written(self) -> None:
        names = "plan [2].txt", "why?.txt", "open [.txt", "{a,b}.txt"
        self.write({name: name for name in names})
        self.volume.logged()
        for name in names:
            self.assertEqual([line["path"] for line in self.volume.lines("volumes", "find", name)], [f"/{name}"])

    def test_a_symbolic_link_in_a_path_is_followed_as_it_was_and_listed_with_its_target(self) -> None:
        self.write({"app/releases/1/config.yml": "one", "app/releases/2/config.yml": "two"})
        (current := self.root / "app/current").symlink_to("releases/1")
        at = self.volume.now()
        current.unlink()
        current.symlink_to("releases/2")
        self.volume.logged()
        self.assertEqual(self.recover("/app/current/config.yml", "--at", at), {"config.yml": "one"})
        self.assertEqual(self.recover_each_line("history", "/app/current/config.yml", "--limit", 1), [{"config.yml": "two"}])
        self.assertEqual(self.volume.states(at, "/app/current"), {"intact": 1})
        self.assertRegex(self.volume.run("volumes", "ls", "/app", "-l", "--at", at).stdout, r"(?m)^link .* /app/current -> releases/1$")
        self.volume.run("volumes", "recover", "/app/current", "--at", at, "--to", copy := self.new_folder())
        self.assertEqual(os.readlink(copy / "current"), "releases/1")

    def test_without_a_time_a_link_to_a_folder_is_followed_or_named(self) -> None:
        self.write({"app/releases/1/config.yml": "one"})
        (self.root / "app/current").symlink_to("releases/1")
        (self.root / "app/releases/1/config.yml").unlink()
        self.volume.logged()
        self.assertEqual(self.recover("/app/current/config.yml"), {"config.yml": "one"})
        done = self.volume.run("volumes", "recover", "/app/current", "--to", copy := self.new_folder(), ends=(0, 2, 10))
        if texts(copy) != {"config.yml": "one"}:
            self.assertRegex(done.stderr, r"/app/current\b.* link .*releases/1")

    def test_a_deleted_file_is_found_under_the_later_path_of_its_folder(self) -> None:
        self.write({"draft/sub/a.txt": "deleted", "draft/sub/b.txt": "other"})
        (self.root / "draft/sub/a.txt").unlink()
        (self.root / "draft").rename(self.root / "project")
        self.volume.logged()
        for path in "/project/sub/a.txt", "/draft/sub/a.txt":
            self.assertEqual(self.recover_each_line("history", path, "--limit", 1), [{"a.txt": "deleted"}])
            self.assertEqual(self.recover(path), {"a.txt": "deleted"})

    def test_the_trash_is_listed_and_one_deletion_is_reported_in_the_singular(self) -> None:
        self.write({"notes/plan.txt": "plan", "notes/other.txt": "other"})
        (self.root / "notes/plan.txt").unlink()
        self.volume.logged()
        [hour] = (self.root / ".trash").iterdir()
        for folder in hour.parent, hour:
            listed = self.volume.lines("volumes", "ls", f"/{folder.relative_to(self.root)}")
            self.assertEqual([line["path"] for line in listed], [f"/{path.relative_to(self.root)}" for path in folder.iterdir()])
        done = self.volume.run("volumes", "recover", "/notes/plan.txt", "--to", self.new_folder())
        self.assertNotRegex(done.stdout + done.stderr, r"\b1 (files|folders|names)\b")

    def test_lists_with_unusual_names_are_read_as_they_were_saved(self) -> None:
        wanted = {name: f"text of {name}" for name in ("a/my plan.txt", "a/it's [1].txt", "a/sub/写真.txt", f"b/{DECOMPOSED}.txt")}
        self.write(wanted | {"a/unwanted": "unwanted"})
        in_mount = self.volume.place.run("find", self.root / "a", self.root / "b", "-name", "*.txt")
        self.volume.place.run("rm", "-r", self.root / "a", self.root / "b")
        self.volume.logged()
        paths, file = [f"/{name}" for name in wanted], self.volume.place.path("list")
        lists = {
            "typed, without the last line break": unicodedata.normalize("NFC", "\n".join(paths)).encode(),
            "Notepad": "\r\n".join([*paths, "", ""]).encode("utf-8-sig"),
            "find in the mount": in_mount.encode(),
        }
        for form, saved in lists.items():
            with self.subTest(form):
                file.write_bytes(saved)
                self.assertEqual(self.recover("--paths-from", file), wanted)
        found = self.volume.run("volumes", "find", "*.txt", "--deleted").stdout
        command = self.volume.command("volumes", "recover", "--paths-from", "-", "--to", self.root)
        done = subprocess.run(command, input=found, capture_output=True, text=True, timeout=600)
        self.assertEqual(done.returncode, 0, done)
        self.assertEqual({name: (self.root / name).read_text() for name in wanted}, wanted)
        self.assertFalse((self.root / "a/unwanted").exists())
