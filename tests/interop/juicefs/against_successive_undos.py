"""Several undos of the same files in a mounted volume, and the attributes that only root can restore."""

import os
import shlex
import subprocess

from interop.juicefs.against_accidents import AccidentTest, listed
from interop.juicefs.logged_volume import read_tree
from interop.juicefs.user import NOBODY, ROOT_USER, printed_command

FILES = 6


class SuccessiveUndos(AccidentTest):
    def fill(self) -> None:
        """The files `aN` and `bN` are hard links."""
        self.start(self.addCleanup, ROOT_USER)
        self.folder = self.user.own(self.root / "data")
        for number in range(FILES):
            for name in "a", "single":
                (self.folder / f"{name}{number}").write_text(f"{name} {number}")
            os.link(self.folder / f"a{number}", self.folder / f"b{number}")
        self.reverts: list[str] = []
        self.original = read_tree(self.root)

    def damage(self, command: str) -> tuple[int, int]:
        """Returns a time before the command, and one after it."""
        self.volume.pause()
        since = self.volume.now()
        self.user.run(f"cd {shlex.quote(str(self.folder))} && {command}")
        return since, self.volume.now()

    def encrypt(self, names: str) -> tuple[int, int]:
        return self.damage(f'for file in {names}; do shred -n 1 --exact "$file" && mv "$file" "$file.locked" || exit; done')

    def undo(self, since: int, until: int) -> subprocess.CompletedProcess[str]:
        done = self.user.run(f"tikv-pitr volumes undo /data --since {since} --until {until} --yes {self.archive}")
        self.reverts.append(printed_command(done.stderr, "--revert"))
        return done

    def revert(self) -> None:
        while self.reverts:
            self.user.run(self.reverts.pop())

    def undo_both(self, *, is_nested: bool) -> None:
        self.fill()
        older, newer = self.encrypt("a? single?"), self.encrypt("b?")
        self.settle()
        damaged = read_tree(self.root)
        for settles in False, True:
            self.undo(*newer)
            if settles:
                self.settle()
            self.assertEqual(listed(self.undo(older[0], (newer if is_nested else older)[1]).stdout, "kept"), set())
            self.assert_tree(self.original)
            self.revert()
            self.assert_tree(damaged)

    def test_a_gap_in_the_search_needs_consent(self) -> None:
        self.fill()
        self.settle()
        metas = self.volume.place.path("archive/v1/backupmeta")
        earlier = set(metas.iterdir())
        since, _ = self.damage("rm single0")
        self.settle()
        lost = set(metas.iterdir()) - earlier
        self.damage("touch later")
        self.settle()
        for meta in lost:
            meta.unlink()
        self.volume.place.tikv_pitr("snapshot", "create", "-u", self.volume.cluster.pd, "--task-name", "demo")
        self.settle()
        self.volume.run("gaps", ends=(0, 22))

        undo = "volumes", "undo", "/data", "--since", f"0{since}"
        self.assertIn("may have missed the accident", self.volume.run(*undo, ends=(23,)).stderr)
        self.damage("rm single1 single2")
        self.settle()
        self.volume.run("volumes", "history", "/data", "--bursts", ends=(23,))
        copy = self.volume.place.path("copy")
        self.assertFalse(self.volume.lines("volumes", "recover", "/data", "--to", copy, ends=(23,))[-1]["verified"])
        self.assertEqual((copy / "single1").read_text(), "single 1")

        plan = self.volume.lines(*undo, ends=(23,))[-1]
        self.assertFalse(plan["verified"])
        pasted = "volumes", "undo", "/data", "--since", f"0{plan['before']['tso']}", "--until", f"0{plan['last']['tso']}"
        for command in undo, undo[:3], pasted:
            self.assertIn("--accept-doubts", self.volume.run(*command, "--yes", ends=(23,)).stderr)
        self.assertFalse((self.folder / "single1").exists())

        for status in "applied", "already_done":
            total = self.volume.lines(*pasted, "--yes", "--accept-doubts")[-1]
            self.assertEqual((total["status"], total["verified"]), (status, False))
        self.assertEqual((self.folder / "single1").read_text(), "single 1")
        self.volume.run(*pasted, "--revert", "--yes")

    def test_the_newer_burst_and_then_the_older_one(self) -> None:
        self.undo_both(is_nested=False)

    def test_a_burst_and_then_the_one_around_it(self) -> None:
        self.undo_both(is_nested=True)

    def test_the_undo_of_the_older_burst_names_the_newer_one_and_continues_after_it(self) -> None:
        self.fill()
        older, _ = self.encrypt("a? single?"), self.encrypt("b?")
        self.settle()
        first = self.undo(*older)
        self.assertLessEqual({f"/data/a{number}.locked".encode() for number in range(FILES)}, listed(first.stdout, "kept"))
        [advice] = [line for line in first.stderr.splitlines() if "a later burst" in line]
        self.user.run(f"{printed_command(advice, 'undo')} --yes")
        self.assertEqual(listed(self.undo(*older).stdout, "kept"), set())
        self.assert_tree(self.original)
        self.assertIn("already undone", self.undo(*older).stdout)

    def test_root_restores_owners_and_extended_attributes(self) -> None:
        self.fill()
        paths = sorted(self.folder.glob("single?"))
        for path in paths:
            os.chown(path, NOBODY, NOBODY)
            os.setxattr(path, "user.tag", b"original")

        def assert_restored() -> None:
            found = {(path.stat().st_uid, path.stat().st_gid, *((name, os.getxattr(path, name)) for name in os.listxattr(path))) for path in paths}
            self.assertEqual(found, {(NOBODY, NOBODY, ("user.tag", b"original"))})

        # These are reset in place. A burst begins and ends with a change of permissions, not of extended attributes.
        self.volume.pause()
        since = self.volume.now()
        for path in paths:
            os.chown(path, 1, -1)
            os.setxattr(path, "user.tag", b"changed")
            os.setxattr(path, "user.added", b"added")
            os.chown(path, -1, 1)
        self.undo(since, self.volume.logged())
        assert_restored()

        # These are copied.
        period = self.damage("rm single?")
        self.settle()
        self.undo(*period)
        assert_restored()
