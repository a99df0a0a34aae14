"""`volumes recover`. PITR_FILES is the number of files in the large folder (300)."""

import os
import pathlib
import random
import shutil
import signal
import stat
import struct
import subprocess
import time
import unittest

from harness.workplace import JUICEFS, say, wait_until
from interop.juicefs.logged_volume import LoggedVolume, comparable, read_tree
from interop.launchers.storages import Minio

FILES = int(os.environ.get("PITR_FILES") or 300)
WORK = ".tikv-pitr-recover"
# The owner may read and write, the user 7 may read.
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 4, 7, 4, 0, -1, 16, 4, -1, 32, 0, -1)


class Recoveries(unittest.TestCase):
    def setUp(self) -> None:
        self.volume = LoggedVolume(self.addCleanup)
        self.copy = self.volume.place.path("copy")

    def test_a_folder_comes_back_into_the_volume_with_its_attributes_and_links(self) -> None:
        photos = self.volume.format(trash_days=1) / "photos"
        (photos / "empty").mkdir(parents=True, mode=0o750)
        (photos / "a").write_bytes(os.urandom(200_000))
        os.link(photos / "a", photos / "empty/b")
        os.setxattr(photos / "a", "user.note", b"\x00\xff")
        os.setxattr(photos / "a", "system.posix_acl_access", ACL)
        os.chown(photos / "a", 5, 6)
        with open(photos / "sparse", "wb") as file:
            file.truncate(70 << 20)
        (photos / "link").symlink_to("/nowhere")
        os.mkfifo(photos / "pipe")
        photos.chmod(0o2750)
        expected, top = comparable(read_tree(photos)), photos.stat()
        shutil.rmtree(photos)
        self.volume.logged()
        done = self.volume.run("volumes", "recover", "/photos", "--to", photos)
        self.assertIn("vol:/photos was complete until", done.stderr)
        self.assertEqual(comparable(read_tree(photos)), expected)
        self.assertEqual((stat.S_IMODE(photos.stat().st_mode), photos.stat().st_mtime_ns), (0o2750, top.st_mtime_ns))
        self.assertEqual([os.getxattr(photos / "empty/b", name) for name in ("user.note", "system.posix_acl_access")], [b"\x00\xff", ACL])

    def test_nothing_is_overwritten_unless_asked_and_no_link_is_followed(self) -> None:
        photos = self.volume.format() / "photos"
        (photos / "folder").mkdir(parents=True)
        for name in "same", "other", "folder/inner", "was-a-file":
            (photos / name).write_text("then")
        expected, at = read_tree(photos), self.volume.logged()
        outside = self.volume.place.path("outside")
        for folder in outside, self.copy / "was-a-file":
            folder.mkdir(parents=True)
        (self.copy / "folder").symlink_to(outside)
        (self.copy / "same").write_text("then")
        (self.copy / "other").write_text("mine")
        os.utime(self.copy / "other", ns=(0, expected[b"/other"].modified))
        recover = "volumes", "recover", "/photos", "--at", at, "--to", self.copy
        # Change times have the resolution of a clock tick.
        wait_until("the clock has advanced", 5, lambda: time.time() > (self.copy / "other").stat().st_ctime + 0.05)
        *lines, total = self.volume.lines(*recover, ends=(11,))
        self.assertEqual({line["path"] for line in lines}, {"/photos/other", "/photos/folder", "/photos/folder/inner", "/photos/was-a-file"})
        self.assertEqual((total["unchanged"], (self.copy / "other").read_text()), (1, "mine"))
        *lines, _ = self.volume.lines(*recover, "--overwrite", ends=(11,))
        self.assertEqual([line["path"] for line in lines], ["/photos/was-a-file"])
        self.assertEqual([(self.copy / name).read_text() for name in ("other", "folder/inner")], ["then", "then"])
        self.assertEqual(list(outside.iterdir()), [])

    def test_one_file_is_put_into_the_directory_and_a_refusal_leaves_nothing(self) -> None:
        plan = self.volume.format(trash_days=1) / "plan.txt"
        plan.write_text("plan")
        plan.unlink()
        self.volume.logged()
        self.volume.run("volumes", "recover", "/other", "--to", self.copy, ends=(10,))
        without_client = [word if word != str(JUICEFS) else "/nowhere/juicefs" for word in self.volume.command("volumes", "recover", "plan.txt")]
        refused = subprocess.run([*without_client, "--to", self.copy], capture_output=True, text=True)
        self.assertEqual((refused.returncode, "--juicefs" in refused.stderr, self.copy.exists()), (3, True, False), refused.stderr)
        self.volume.run("volumes", "recover", "plan.txt", "--to", self.copy)
        self.assertEqual({path.name: path.read_text() for path in self.copy.iterdir()}, {"plan.txt": "plan"})


class LargeFolder(unittest.TestCase):
    peer = "minio"

    def setUp(self) -> None:
        self.volume = LoggedVolume(self.addCleanup)
        minio = Minio(self.volume.place).start()
        minio.keep_deleted()
        keys = "--access-key", minio.KEY, "--secret-key", minio.KEY
        self.album = self.volume.format("--storage", "minio", "--bucket", f"http://{minio.addr}/{minio.BUCKET}", *keys) / "album"
        originals = self.volume.place.path("originals")
        for number in range(FILES):
            (originals / str(number % 100)).mkdir(parents=True, exist_ok=True)
            (originals / str(number % 100) / str(number)).write_bytes(random.randbytes(random.randrange(1, 9000)))
        url = f"vol={self.volume.volume.url}"
        self.volume.place.run("env", url, JUICEFS, "sync", "--inplace", "--threads", 20, f"{originals}/", "jfs://vol/album/", timeout=3600)
        self.expected = self.digests(originals)

    @staticmethod
    def digests(folder: pathlib.Path) -> dict[bytes, bytes | None]:
        return {path: entry.contents for path, entry in read_tree(folder).items()}

    def test_it_comes_back_after_garbage_collection_and_a_kill(self) -> None:
        at = self.volume.logged()
        self.compare_speed(at)
        self.volume.place.run(JUICEFS, "rmr", self.album, timeout=3600)
        self.volume.place.run("env", "JFS_GC_SKIPPEDTIME=0", JUICEFS, "gc", "--delete", self.volume.volume.url, timeout=3600)
        self.volume.logged()
        self.assertEqual(self.volume.states(at), {"hidden": FILES})
        copy = self.volume.place.path("copy")
        recover = "volumes", "recover", "/album", "--to", copy
        with subprocess.Popen(self.volume.command(*recover, "--threads", 1), stderr=subprocess.DEVNULL) as process:
            # It runs only in short turns, so that it cannot end between two looks.
            while sum(1 for _ in copy.glob("[0-9]*/*")) < FILES // 2:
                self.assertIsNone(process.poll())
                process.send_signal(signal.SIGCONT)
                time.sleep(FILES / 20_000)
                process.send_signal(signal.SIGSTOP)
            process.kill()
        self.assertTrue((copy / WORK).exists())
        self.assertIn("another recovery was interrupted", self.volume.run(*recover, "--at", at, ends=(11,)).stderr)
        [total] = self.volume.lines(*recover)
        self.assertGreaterEqual(total["unchanged"], FILES // 2)
        self.assertEqual((total["copied"] + total["unchanged"], self.digests(copy)), (FILES, self.expected))
        self.assertEqual(self.volume.states(at), {"hidden": FILES})

    def compare_speed(self, at: int) -> None:
        """Prints the times of both ways; neither is asserted."""
        by_recover, by_cp = (self.volume.place.path(name) for name in ("by-recover", "by-cp"))
        past = self.volume.mount_view(at, "past")
        began = time.monotonic()
        self.volume.place.run("cp", "-a", past / "album", by_cp, timeout=3600)
        between = time.monotonic()
        self.volume.run("volumes", "recover", "/album", "--at", at, "--to", by_recover)
        say(f"{FILES} files: cp -a from a mounted view {between - began:.1f} s, volumes recover {time.monotonic() - between:.1f} s")
        self.assertEqual(comparable(read_tree(by_recover)), comparable(read_tree(by_cp)))
