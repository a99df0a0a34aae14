"""Accidents in a mounted volume are undone with the commands that tikv-pitr prints. What a client has seen is the model.

PITR_ACCIDENT_SEEDS selects the seeds, as FIRST..END. Half of the runs are those of an ordinary user, and half have no trash."""

import collections
import contextlib
import os
import pathlib
import random
import re
import shlex
import unittest
from collections.abc import Callable
from typing import Any

from harness.workplace import JUICEFS, ROOT
from interop.juicefs import accidents
from interop.juicefs.accidents import Scene
from interop.juicefs.logged_volume import LoggedVolume, Tree, comparable, path_of, read_tree
from interop.juicefs.user import NOBODY, ROOT_USER, User, printed_command
from interop.launchers.storages import Minio

FIRST, END = map(int, (os.environ.get("PITR_ACCIDENT_SEEDS") or "0..1").split(".."))
UNDO_FOLDER = ".tikv-pitr-undo"


def visible(tree: Tree) -> dict[bytes, Any]:
    """What a user compares: neither the folder of undos, nor the times of folders, which other work changes too."""
    own = {path: entry for path, entry in tree.items() if UNDO_FOLDER.encode() not in path}
    return comparable({path: entry._replace(modified=0) if entry.type == "folder" else entry for path, entry in own.items()})


def listed(output: str, state: str) -> set[bytes]:
    """The paths of a plan or a result that have this state."""
    lines = [line for line in output.splitlines() if line.startswith(f"{state} ")]
    return {path_of(shlex.split(line.partition(": ")[0])[1]) for line in lines}


class AccidentTest(unittest.TestCase):
    def start(self, cleanup: Callable[..., Any], uid: int, *, has_trash: bool = True) -> None:
        """Without a trash, the bucket retains deleted objects."""
        # An ordinary user reads the archive and the bucket.
        cleanup(os.umask, os.umask(0o022))
        self.volume, self.has_trash = LoggedVolume(cleanup), has_trash
        self.archive = f"-s {shlex.quote(self.volume.archive)}"
        if has_trash:
            self.root = self.volume.format(trash_days=1)
        else:
            minio = Minio(self.volume.place).start()
            minio.keep_deleted()
            keys = "--access-key", minio.KEY, "--secret-key", minio.KEY
            self.root = self.volume.format("--storage", "minio", "--bucket", f"http://{minio.addr}/{minio.BUCKET}", *keys)
        self.user = User(self.volume, uid)

    def settle(self) -> None:
        """Waits until the archive has everything, and JuiceFS has deleted the objects that it would delete in the background."""
        if not self.has_trash:
            self.volume.place.run("env", "JFS_GC_SKIPPEDTIME=0", JUICEFS, "gc", "--delete", self.volume.volume.url)
        self.volume.logged()

    def assert_tree(self, expected: Tree, folder: pathlib.Path | None = None) -> None:
        found, wanted = visible(read_tree(folder or self.root)), visible(expected)
        differences = {path: (found.get(path), wanted.get(path)) for path in sorted(found.keys() | wanted.keys()) if found.get(path) != wanted.get(path)}
        self.assertFalse(differences, "each path has what was found, and what was expected")

    def assert_nothing_is_deleted(self, earlier: Tree) -> None:
        def contents(tree: Tree) -> collections.Counter[bytes | None]:
            return collections.Counter(entry.contents for entry in tree.values() if entry.type == "file")

        self.assertEqual(contents(earlier) - contents(read_tree(self.root)), {})


class Accidents(AccidentTest):
    def test_rm_rf(self) -> None:
        self.run_seeds(0, lambda scene: f"rm -rf {shlex.quote(str(scene.folder))}")

    def test_encrypted_copies(self) -> None:
        self.run_seeds(1, lambda _: accidents.ENCRYPT_COPIES)

    def test_encrypt_in_place_and_rename(self) -> None:
        self.run_seeds(2, lambda _: accidents.ENCRYPT_IN_PLACE)

    def test_overwrite_in_place(self) -> None:
        self.run_seeds(3, lambda _: accidents.OVERWRITE)

    def test_gzip(self) -> None:
        self.run_seeds(4, lambda _: accidents.GZIP)

    def test_rsync_delete(self) -> None:
        self.run_seeds(5, Scene.wrong_synchronization)

    def test_chmod(self) -> None:
        self.run_seeds(6, lambda scene: f"chmod -R {scene.chance.choice(['777', 'go-rwx'])} .")

    def run_seeds(self, number: int, prepare: Callable[[Scene], str]) -> None:
        for seed in range(FIRST, END):
            with self.subTest(seed=seed), contextlib.ExitStack() as cleanups:
                # Four accidents, or four seeds of one, have every combination.
                kind = number + seed
                self.start(cleanups.callback, NOBODY if kind % 2 else ROOT_USER, has_trash=kind % 4 < 2)
                self.run_scene(Scene(self.root, self.user, random.Random(f"{number} {seed}")), prepare)
                print(f"  seed {seed} holds", flush=True)

    def run_scene(self, scene: Scene, prepare: Callable[[Scene], str]) -> None:
        scene.fill()
        accident, before, folder = prepare(scene), read_tree(self.root), read_tree(scene.folder)
        self.volume.pause()
        began = self.volume.now()
        scene.run_in_folder(accident)
        ended = self.volume.now()
        self.volume.pause()
        model, kept = scene.work_later(before, read_tree(self.root))
        self.settle()
        said = self.user.run(f"tikv-pitr volumes recover {shlex.quote(scene.PATH)} {self.archive} --to copy").stderr
        self.assertNotIn("may include other work", said)
        self.assert_tree(folder, self.user.home / "copy")

        damaged, plan = read_tree(self.root), self.user.run(self.command_for(scene.PATH, began, ended))
        self.assertEqual(read_tree(self.root), damaged)
        done = self.user.run(printed_command(plan.stderr, "--yes"))
        self.assert_tree(model)
        for output in plan.stdout, done.stdout:
            self.assertLessEqual(kept, listed(output, "kept"))
            self.assertLessEqual(scene.foreign(damaged), listed(output, "added"))
        self.assert_nothing_is_deleted(damaged)

        self.user.run(printed_command(done.stderr, "--revert"))
        self.assert_tree(damaged)

    def command_for(self, path: str, began: int, ended: int) -> str:
        """The only printed command that concerns the time of the accident."""
        done = self.user.run(f"tikv-pitr volumes history {shlex.quote(path)} --bursts {self.archive}")
        self.assertRegex(done.stdout, r"(?m) #+$")
        found = re.findall(r"(tikv-pitr volumes undo [^`\n]* --since (\d+) --until (\d+) [^`\n]*)", done.stdout + done.stderr)
        during = [(str(command), int(since), int(until)) for command, since, until in set(found) if int(since) < ended and began < int(until)]
        self.assertEqual([began <= since and until <= ended for _, since, until in during], [True], f"from {began} to {ended}: {during}")
        return during[0][0]


class EncryptedPhotos(AccidentTest):
    """Each file in /photos is replaced by an encrypted copy."""

    def fill(self, files: int) -> None:
        self.photos = self.user.own(self.root / "photos")
        with self.user.working():
            for number in range(files):
                (self.photos / f"{number}.jpg").write_text(f"photo {number}")

    def encrypt(self) -> tuple[Tree, Tree]:
        """Returns the trees before and after."""
        before = read_tree(self.root)
        self.volume.pause()
        self.user.run(f"cd {shlex.quote(str(self.photos))} && {accidents.ENCRYPT_COPIES}")
        self.settle()
        return before, read_tree(self.root)

    def test_a_stall_gets_a_warning_and_a_command_for_each_part(self) -> None:
        self.start(self.addCleanup, NOBODY)
        self.fill(12)
        trees, originals = [], read_tree(self.photos)
        for numbers in range(8), range(8, 12):
            trees.append(read_tree(self.root))
            self.volume.pause(30)
            with self.user.working():
                for number in numbers:
                    (self.photos / f"{number}.jpg.locked").write_text("encrypted")
                    (self.photos / f"{number}.jpg").unlink()
        self.settle()
        said = self.user.run(f"tikv-pitr volumes recover /photos {self.archive} --to copy").stderr
        self.assertIn("may include other work", said)
        self.assert_tree(originals, self.user.home / "copy")

        history = self.user.run(f"tikv-pitr volumes history /photos --bursts {self.archive}")
        self.assertEqual(re.findall(r"(\d+) deleted", history.stdout), ["12"])
        self.assertRegex(history.stderr, r"may include other work: 8 deleted .* before the pause, and 4 deleted .* after it")
        parts = re.findall(r"only a part .*`(tikv-pitr volumes undo [^`]+)`", history.stderr)
        for command, tree in zip(reversed(parts), reversed(trees), strict=True):
            self.user.run(printed_command(self.user.run(command).stderr, "--yes"))
            self.assert_tree(tree)

    def test_an_undo_and_its_revert_continue_after_kills(self) -> None:
        files = 80
        self.start(self.addCleanup, NOBODY)
        self.fill(files)
        before, encrypted = self.encrypt()
        undo = f"tikv-pitr volumes undo /photos --yes {self.archive}"

        def originals() -> int:
            return sum(name.endswith(".jpg") for name in os.listdir(self.photos))

        self.user.kill_when(f"{undo} --threads 1", lambda: any(self.root.glob(f"{UNDO_FOLDER}/*/staged/*")))
        self.assert_tree(encrypted)
        self.user.kill_when(f"{undo} --threads 1", lambda: originals() > 0)
        self.assertLess(originals(), files)
        # The archive now has the changes of the undo, which must not be taken for the accident.
        self.settle()
        self.assertIn("resuming", self.user.run(undo).stderr)
        self.assert_tree(before)
        self.settle()
        self.assertIn("already undone", self.user.run(undo).stdout)
        self.assert_tree(before)

        self.user.kill_when(f"{undo} --revert --threads 1", lambda: originals() < files)
        self.assertGreater(originals(), 0)
        self.user.run(f"{undo} --revert")
        self.assert_tree(encrypted)
        self.settle()
        self.user.run(undo)
        self.assert_tree(before)

    def test_lost_contents_are_named_first_and_their_encrypted_copy_stays(self) -> None:
        self.start(self.addCleanup, ROOT_USER)
        self.fill(11)
        others = set(self.volume.blocks())
        (self.photos / "lost.jpg").write_text("lost photo")
        [block] = set(self.volume.blocks()) - others
        before, encrypted = self.encrypt()
        saved = block.rename(self.volume.place.path("block"))

        plan = self.user.run(f"tikv-pitr volumes undo /photos {self.archive}")
        self.assertEqual((listed(plan.stdout, "lost"), read_tree(self.root)), ({b"/photos/lost.jpg"}, encrypted))
        undo = printed_command(plan.stderr, "--yes")
        self.assertEqual(listed(self.user.run(undo, ends=(20,)).stdout.splitlines()[0], "lost"), {b"/photos/lost.jpg"})
        expected = {path: entry for path, entry in before.items() if path != b"/photos/lost.jpg"}
        self.assert_tree(expected | {b"/photos/lost.jpg.locked": encrypted[b"/photos/lost.jpg.locked"]})

        saved.rename(block)
        self.user.run(undo)
        self.assert_tree(before)

    def test_hidden_contents_are_named_with_the_command_that_undeletes_them(self) -> None:
        self.start(self.addCleanup, ROOT_USER, has_trash=False)
        self.fill(12)
        before, encrypted = self.encrypt()
        undo = f"tikv-pitr volumes undo /photos {self.archive}"
        plan = self.user.run(undo)
        self.assertEqual((listed(plan.stdout, "hidden"), read_tree(self.root)), (before.keys() - encrypted.keys(), encrypted))
        self.user.run(printed_command(plan.stderr, "undelete"))
        plan = self.user.run(undo)
        self.assertEqual(listed(plan.stdout, "hidden"), set())
        self.user.run(printed_command(plan.stderr, "--yes"))
        self.assert_tree(before)

    def test_the_commands_of_the_guide_are_those_that_are_printed(self) -> None:
        self.start(self.addCleanup, ROOT_USER)
        self.fill(12)
        before, encrypted = self.encrypt()
        page = (ROOT / "docs/guides/encrypted-files.md").read_text().replace("-s s3://BUCKET/prod", self.archive)
        history, *others = re.findall(r"(?m)^ *\$ (.*)", page)
        printed = self.user.run(history).stdout.splitlines()[-1].rpartition("  ")[2]
        times = re.findall(r"--since \d+ --until \d+", printed)[0]
        plan, undo, revert = (re.sub(r"--since \d+ --until \d+", times, command) for command in others)
        self.assertEqual(plan, printed)
        self.assertEqual(undo, printed_command(self.user.run(plan).stderr, "--yes"))
        self.assertEqual(revert, printed_command(self.user.run(undo).stderr, "--revert"))
        self.assert_tree(before)
        self.user.run(revert)
        self.assert_tree(encrypted)
