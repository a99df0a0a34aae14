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

from harness.workplace import JUICEFS, say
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
        self.assertEqual((photos / "a").stat().st_nlink, 2)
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

    def test_all_names_of_a_file_get_its_contents_and_only_its_attributes(self) -> None:
        photos = self.volume.format(trash_days=1) / "photos"
        (photos / "Icon").mkdir(parents=True)
        (photos / "Icon\r").write_text("icon")
        (photos / "x").write_text("good")
        for name in "y", "z":
            os.link(photos / "x", photos / name)
        expected, at = read_tree(photos), self.volume.now()
        (photos / "z").unlink()
        self.volume.logged()
        recover = "volumes", "recover", "/photos", "--at", at, "--to", photos
        self.volume.run(*recover)
        self.assertEqual(comparable(read_tree(photos)), comparable(expected))
        (photos / "x").write_text("evil")
        os.utime(photos / "x", ns=(0, expected[b"/x"].modified))
        os.setxattr(photos / "Icon\r", "user.later", b"1")
        os.setxattr(photos, "system.posix_acl_default", ACL)
        self.volume.run(*recover, "--overwrite")
        self.assertEqual(comparable(read_tree(photos)), comparable(expected))
        self.assertEqual([os.listxattr(path) for path in (photos, *photos.iterdir())], [[]] * 6)


class Times(unittest.TestCase):
    """The folder has a small deletion before the accident."""

    def setUp(self) -> None:
        self.volume = LoggedVolume(self.addCleanup)
        self.folder, self.copy = self.volume.format(trash_days=1) / "a", self.volume.place.path("copy")
        self.folder.mkdir()
        (self.folder / "temporary").touch()
        (self.folder / "temporary").unlink()

    def fill(self) -> None:
        for name in "1", "2":
            (self.folder / name).write_text(name)

    def recover(self, *flags: object, ends: int = 0) -> str:
        self.volume.logged()
        return self.volume.run("volumes", "recover", "/a", "--volume", "vol", *flags, ends=(ends,)).stderr

    def test_a_folder_that_was_deleted_under_another_name_is_found(self) -> None:
        self.fill()
        shutil.rmtree(self.folder.rename(self.folder.with_name("a.old")))
        self.assertIn("it was renamed", self.recover("--to", self.copy))
        self.assertEqual(sorted(os.listdir(self.copy)), ["1", "2"])

    def test_the_gap_of_another_volume_does_not_end_the_search(self) -> None:
        self.volume.logged()
        self.volume.run("restore", "point", "-u", self.volume.cluster.pd, "--volume", "vol", "--as", "other")
        self.fill()
        shutil.rmtree(self.folder)
        self.recover("--to", self.copy)
        self.assertEqual(sorted(os.listdir(self.copy)), ["1", "2"])

    def test_an_earlier_recovery_into_the_volume_is_no_deletion(self) -> None:
        self.fill()
        for name in "1", "2":
            (self.folder / name).unlink()
        (self.folder / "1").write_text("other")
        self.recover("--to", self.folder, ends=11)
        self.recover("--to", self.folder, "--overwrite")
        self.assertEqual({path.name: path.read_text() for path in self.folder.iterdir()}, {"1": "1", "2": "2"})

    def test_files_that_were_replaced_by_copies_come_back_and_are_listed_as_a_burst(self) -> None:
        originals = {f"{number}.jpg": str(number) for number in range(12)}
        for name, text in originals.items():
            (self.folder / name).write_text(text)
        for name in originals:
            (self.folder / f"{name}.locked").write_text("encrypted")
            (self.folder / name).unlink()
        self.assertIn("12 deleted", self.recover("--to", self.copy))
        self.assertEqual({path.name: path.read_text() for path in self.copy.iterdir()}, originals)
        for path in "/", "/a":
            [burst] = (line for line in self.volume.lines("volumes", "history", path, "--bursts") if line.get("rank") == 1)
            self.assertEqual((burst["folder"], burst["deleted"]["files"], burst["added"]["files"]), ("/a", 12, 12))
            self.assertRegex(burst["command"], f"volumes undo /a --since 0?{burst['before']['tso']} --until 0?{burst['last']['tso']}")

    def test_a_snapshot_that_is_ahead_of_the_log_does_not_prevent_the_search(self) -> None:
        self.fill()
        shutil.rmtree(self.folder)
        self.volume.logged()
        self.volume.sidecar.stop()
        self.volume.place.tikv_pitr("snapshot", "create", "-u", self.volume.cluster.pd, "--task-name", "demo")
        done = self.volume.run("volumes", "recover", "/a", "--to", self.copy, ends=(23,))
        self.assertIn("before the newest snapshot", done.stderr)
        self.assertEqual(sorted(os.listdir(self.copy)), ["1", "2"])

    def test_a_deletion_that_began_before_the_archive_gets_a_warning(self) -> None:
        self.fill()
        (self.folder / "1").unlink()
        self.volume.logged()
        self.volume.place.tikv_pitr("snapshot", "create", "-u", self.volume.cluster.pd, "--task-name", "demo")
        self.volume.run("log", "truncate", "--until", self.volume.logged(), "--yes")
        shutil.rmtree(self.folder)
        self.assertIn("may have started before", self.recover("--to", self.copy))
        listed = self.volume.run("volumes", "history", "/a", "--bursts")
        self.assertRegex(listed.stderr, "may have started before .* the archive lacks the changes")
        for command in ("diff", "--since", "-1d", "--deleted", "/a"), ("archive", "find", "--contains", "a"):
            said = self.volume.run(*command).stderr
            self.assertRegex(said, "may have started before .* the archive lacks the changes")
            self.assertNotRegex(said, "an earlier `--since`|all of it")
        bursts = [line for line in self.volume.lines("volumes", "history", "/a", "--bursts") if line["kind"] == "burst"]
        self.assertEqual([burst["may_be_incomplete"] for burst in bursts], [True])

    def test_a_deletion_that_began_before_since_gets_a_warning(self) -> None:
        self.fill()
        (self.folder / "1").unlink()
        since = self.volume.logged()
        self.volume.pause()
        shutil.rmtree(self.folder)
        self.volume.logged()
        listed = self.volume.run("volumes", "history", "/a", "--bursts", "--since", since)
        self.assertRegex(listed.stderr, "may have started before .* specify an earlier `--since`")
        for command in ("diff", "--deleted", "/a"), ("archive", "find", "--contains", "a"):
            self.assertRegex(self.volume.run(*command, "--since", since).stderr, "may have started before .* specify an earlier `--since`")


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
        self.delete()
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

    def test_what_it_has_shown_stays_for_a_copy_of_the_volume(self) -> None:
        at = self.volume.logged()
        self.delete()
        recover = "volumes", "recover", "/album", "--at", at, "--to", self.volume.place.path("copy")
        with subprocess.Popen(self.volume.command(*recover), stderr=subprocess.PIPE, text=True) as process:
            assert process.stderr
            next(line for line in process.stderr if line.startswith("copying"))
            process.kill()
        self.volume.run("volumes", "undelete", "/album", "--volume", "vol", "--at", at, "--as", "before", "-u", self.volume.cluster.pd)
        self.volume.run(*recover)
        self.assertEqual(self.volume.states(at), {"endangered": FILES})

    def delete(self) -> None:
        self.volume.place.run(JUICEFS, "rmr", self.album, timeout=3600)
        self.volume.place.run("env", "JFS_GC_SKIPPEDTIME=0", JUICEFS, "gc", "--delete", self.volume.volume.url, timeout=3600)
        self.volume.logged()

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
