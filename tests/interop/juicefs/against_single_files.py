"""Finds a file of the past, and recovers it: also without root, and without hard links."""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import unittest

from harness.workplace import JUICEFS, TARGET, end
from interop.juicefs.logged_volume import LoggedVolume
from interop.juicefs.user import NOBODY, as_user

NO_LINKS = '#include <errno.h>\nextern "C" { int link() { errno = EPERM; return -1; } int linkat() { return link(); } }'
# Starts JuiceFS after another socket has taken its port, if that port is still available.
PORT_TAKEN_FIRST = f"""#!{sys.executable}
import contextlib, os, socket, sys
other = socket.socket()
other.set_inheritable(True)
host, port = sys.argv[-1].split(":")
with contextlib.suppress(OSError):
    other.bind((host, int(port)))
os.execv({str(JUICEFS)!r}, sys.argv)
"""


class SingleFiles(unittest.TestCase):
    def setUp(self) -> None:
        self.volume = LoggedVolume(self.addCleanup)
        self.notes, self.copy = self.volume.format(trash_days=1) / "notes", self.volume.place.path("copy")
        self.notes.mkdir()
        self.plan = self.notes / "my plan.txt"
        self.plan.write_text("first")

    def test_each_save_is_one_version_whose_line_recovers_it(self) -> None:
        with self.plan.open("wb", buffering=0) as file:
            for part in b"sec", b"ond":
                file.write(part)
                os.fsync(file)
        with self.plan.open("r+") as text:
            text.write("SEC")
        self.plan.touch()
        (self.notes / "new").write_text("renamed")
        (self.notes / "new").rename(self.plan)
        self.plan.unlink()
        self.plan.write_text("created again")
        self.plan.unlink()
        self.volume.logged()
        self.assertIn("'/notes/my plan.txt' --at", self.volume.run("volumes", "find", "*PLAN*", "-i", "--deleted").stdout)
        self.assertIn("volumes history", self.volume.run("history", "/notes/my plan.txt", ends=(10,)).stderr)
        versions = []
        for line in self.volume.run("volumes", "history", "/notes/my plan.txt").stdout.splitlines():
            self.volume.run("volumes", "recover", *shlex.split(line)[-3:], "--to", self.plan, "--overwrite")
            versions.append(self.plan.read_text())
        self.assertEqual(versions, ["created again", "renamed", "SECond", "second", "first"])
        self.assertEqual(os.listdir(self.notes), [self.plan.name])
        for block in self.volume.blocks():
            block.unlink()
        self.assertIn("lost", [line["state"] for line in self.volume.lines("volumes", "history", "/notes/my plan.txt")])

    def test_another_new_name_is_a_directory_and_an_existing_file_needs_consent(self) -> None:
        recover = "volumes", "recover", "/notes/my plan.txt", "--at", self.volume.logged(), "--to"
        self.assertEqual(self.volume.lines(*recover, self.copy)[-1]["recovered_path"], str(self.copy / self.plan.name))
        (other := self.copy / "other").write_text("mine")
        self.volume.run(*recover, other, ends=(11,))
        self.assertEqual(other.read_text(), "mine")
        self.volume.run(*recover, other, "--overwrite")
        self.assertEqual(other.read_text(), "first")

    def test_the_port_for_juicefs_is_reserved_while_it_starts(self) -> None:
        place = self.volume.place
        (juicefs := place.path("juicefs")).write_text(PORT_TAKEN_FIRST)
        juicefs.chmod(0o700)
        place.tikv_pitr("volumes", "recover", "/notes", "--at", self.volume.logged(), "--to", self.copy, "-s", self.volume.archive, "--juicefs", juicefs)
        self.assertEqual((self.copy / self.plan.name).read_text(), "first")

    def test_the_holes_of_a_terabyte_are_skipped_but_compared(self) -> None:
        with self.plan.open("r+b") as file:
            os.pwrite(file.fileno(), b"later", 1 << 39)
            file.truncate(1 << 40)
        recover = "volumes", "recover", "/notes", "--at", self.volume.logged(), "--to", self.copy
        self.assertEqual([self.volume.lines(*recover)[-1]["unchanged"] for _ in range(2)], [0, 1])
        with (self.copy / self.plan.name).open("r+b") as file:
            self.assertEqual([os.pread(file.fileno(), 6, at) for at in (0, 1 << 39, (1 << 40) - 1)], [b"first\0", b"later\0", b"\0"])
            os.pwrite(file.fileno(), b"x", 1 << 38)
        self.volume.run(*recover, ends=(11,))

    def test_an_ordinary_user_recovers_into_a_foreign_directory(self) -> None:
        (self.notes / "private").mkdir(mode=0o700)
        (self.notes / "private/secret").write_text("secret")
        denied = self.volume.logged()
        shutil.rmtree(self.notes / "private")
        readable, place = self.volume.logged(), self.volume.place
        end(self.volume.sidecar.process, signal.SIGTERM)
        # The programs may be in a private home directory.
        program, juicefs = (shutil.copy(path, place.folder) for path in (TARGET / "tikv-pitr", JUICEFS))
        archive = place.path("archive")
        place.run("chmod", "a+rx", place.folder)
        place.run("chmod", "-R", "a+rX", archive, self.volume.objects)
        for folder in self.copy, place.path("home"):
            folder.mkdir()
            folder.chmod(0o777)

        def recover(at: int) -> subprocess.CompletedProcess[str]:
            command = [program, "volumes", "recover", "/notes", "--at", str(at), "--to", self.copy, "-s", archive, "--juicefs", juicefs]
            environment = dict.fromkeys(("HOME", "TMPDIR"), str(place.path("home")))
            return subprocess.run([*as_user(NOBODY), *command], env=environment, capture_output=True, text=True, timeout=600)

        done = recover(readable)
        self.assertEqual(done.returncode, 0, done)
        self.assertEqual((self.copy / self.plan.name).read_text(), "first")
        done = recover(denied)
        self.assertNotEqual(done.returncode, 0)
        self.assertRegex(done.stdout, "private/secret: .*permissions.*as root")

    def test_without_hard_links_each_name_gets_a_copy(self) -> None:
        os.link(self.plan, self.notes / "link")
        self.volume.place.tikv_pitr("snapshot", "create", "-u", self.volume.cluster.pd)
        library = self.volume.place.path("no-links.so")
        subprocess.run(["c++", "-shared", "-fPIC", "-x", "c++", "-o", library, "-"], input=NO_LINKS, text=True, check=True)
        command = self.volume.command("volumes", "recover", "/notes", "--at", self.volume.logged(), "--to", self.copy)
        self.volume.place.run("env", f"LD_PRELOAD={library}", *command)
        self.assertEqual([(file.read_text(), file.stat().st_nlink) for file in self.copy.iterdir()], [("first", 1)] * 2)

    def test_a_recovered_folder_keeps_the_time_of_its_deletion_in_the_diff(self) -> None:
        before = self.volume.now()
        shutil.rmtree(self.notes)
        deleted = self.volume.logged()
        for command in ("recover", "/Notes", "--to", self.copy), ("history", "/ntoes"), ("ls", "/Notes", "--at", before):
            self.assertIn("did you mean /notes?", self.volume.run("volumes", *command, ends=(10,)).stderr)
        self.assertNotIn("warning", self.volume.run("volumes", "recover", "/notes", "--to", self.notes).stderr)
        for name in "notes/z", "notes/a/b", "other":
            (self.notes.parent / name).mkdir(parents=True)
        self.volume.logged()
        *lines, _ = self.volume.lines("diff", "--since", before, "--path", "/notes")
        self.assertEqual({(line["change"], line["committed"]["tso"] < deleted) for line in lines}, {("deleted", True), ("added", False)})
        done = self.volume.run("diff", "--since", "yesterday", "--path", "/notes")
        self.assertIn("`yesterday` means", done.stderr)
        self.assertEqual(re.findall(r"vol:(\S+)", done.stdout), ["/notes/", "/notes/a/", "/notes/a/b/", "/notes/my", "/notes/z/"])


if __name__ == "__main__":
    unittest.main()
