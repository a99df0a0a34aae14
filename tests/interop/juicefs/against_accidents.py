"""Accidents in a mounted volume are undone with the commands that tikv-pitr prints. What a client has seen is the model.

PITR_ACCIDENT_SEEDS selects the seeds, as FIRST..END. Odd seeds run as an ordinary user, and half of the runs have no trash."""

import collections
import contextlib
import os
import pathlib
import random
import re
import shlex
import unittest
from collections.abc import Callable
from typing import Any, NamedTuple

from harness.workplace import JUICEFS, ROOT
from interop.juicefs import accidents
from interop.juicefs.accidents import Scene
from interop.juicefs.logged_volume import LoggedVolume, Tree, comparable, path_of, read_tree
from interop.juicefs.user import NOBODY, ROOT_USER, User, pause, printed_command
from interop.launchers.storages import Minio

FIRST, END = map(int, (os.environ.get("PITR_ACCIDENT_SEEDS") or "0..2").split(".."))
UNDO_FOLDER = ".tikv-pitr-undo"


class Offer(NamedTuple):
    """A printed command that undoes a burst, or a part of one."""

    since: int
    until: int
    command: str
    is_part: bool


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
                self.start(cleanups.callback, NOBODY if seed % 2 else ROOT_USER, has_trash=(number + seed + seed // 2) % 2 == 0)
                self.run_scene(Scene(self.root, self.user, random.Random(f"{number} {seed}")), prepare)
                print(f"  seed {seed} holds", flush=True)

    def run_scene(self, scene: Scene, prepare: Callable[[Scene], str]) -> None:
        scene.fill()
        accident, before, folder = prepare(scene), read_tree(self.root), read_tree(scene.folder)
        pause()
        began = self.volume.now()
        scene.run_in_folder(accident)
        ended = self.volume.now()
        pause()
        self.settle()
        self.assert_tree(folder, self.recover(scene.PATH, began, ended))

        model, kept = scene.work_later(before, read_tree(self.root))
        self.settle()
        damaged, plans, results = read_tree(self.root), "", ""
        reverts: list[str] = []
        for command in self.commands_for(scene.PATH, began, ended):
            unchanged, plan = read_tree(self.root), self.user.run(command)
            self.assertEqual(read_tree(self.root), unchanged)
            done = self.user.run(printed_command(plan.stderr, "--yes"))
            plans, results = plans + plan.stdout, results + done.stdout
            reverts.append(printed_command(done.stderr, "--revert"))
        self.assert_tree(model)
        for output in plans, results:
            self.assertLessEqual(kept, listed(output, "kept"))
        self.assert_nothing_is_deleted(damaged)

        for command in reversed(reverts):
            self.user.run(command)
        self.assert_tree(damaged)

    def recover(self, path: str, began: int, ended: int) -> pathlib.Path:
        """On a busy machine an accident has pauses. Another point in time than the chosen one is used only after a warning about that."""
        command = f"tikv-pitr volumes recover {shlex.quote(path)} {self.archive}"
        said = self.user.run(f"{command} --to copy").stderr
        if "may be a part of the same accident" not in said and "may include other work" not in said:
            return self.user.home / "copy"
        since = min(offer.since for offer in self.offered(path, began, ended))
        if f"--at {since}" not in said:
            return self.user.home / "copy"
        self.user.run(f"{command} --to other --at {since}")
        return self.user.home / "other"

    def offered(self, path: str, began: int, ended: int) -> list[Offer]:
        """The times and commands of the bursts, and of their parts, that lie within the accident."""
        done = self.user.run(f"tikv-pitr volumes history {shlex.quote(path)} --bursts {self.archive}")
        self.assertRegex(done.stdout, r"(?m) #+$")
        # Bursts are listed on standard output; their parts follow the warnings on standard error.
        found = [
            Offer(int(since), int(until), command, is_part)
            for output, is_part in ((done.stdout, False), (done.stderr, True))
            for command, since, until in re.findall(r"(tikv-pitr volumes undo [^`\n]* --since (\d+) --until (\d+) [^`\n]*)", output)
        ]
        during = [offer for offer in found if began <= offer.since and offer.until <= ended]
        self.assertTrue(during, f"the accident lasted from {began} to {ended}")
        return during

    def commands_for(self, path: str, began: int, ended: int) -> list[str]:
        """What a user chooses who knows when the accident happened, the newest first. Without a pause, it is one command."""
        taken: list[Offer] = []
        # After a stall, one burst may lie within the time of another, whose undo does not include its files.
        for offer in sorted(self.offered(path, began, ended), key=lambda it: (it.is_part, it.since, -it.until)):
            if not (offer.is_part and any(other.since <= offer.since and offer.until <= other.until for other in taken)):
                taken.append(offer)
        return [offer.command for offer in sorted(taken, reverse=True)]

    def assert_nothing_is_deleted(self, earlier: Tree) -> None:
        def contents(tree: Tree) -> collections.Counter[bytes | None]:
            return collections.Counter(entry.contents for entry in tree.values() if entry.type == "file")

        self.assertEqual(contents(earlier) - contents(read_tree(self.root)), {})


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
        pause()
        self.user.run(f"cd {shlex.quote(str(self.photos))} && {accidents.ENCRYPT_COPIES}")
        pause()
        self.settle()
        return before, read_tree(self.root)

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
