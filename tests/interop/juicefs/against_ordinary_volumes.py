"""Ordinary uses of a JuiceFS volume, and what `diff`, `volumes check` and `view` say about them."""

import http.client
import http.server
import os
import shutil
import signal
import threading
import unittest

from harness.parts import View
from harness.workplace import JUICEFS, end, wait_until
from interop.juicefs.logged_volume import LoggedVolume, read_tree
from interop.launchers.storages import Minio


class Ordinary(unittest.TestCase):
    def setUp(self) -> None:
        self.volume = LoggedVolume(self.addCleanup)

    def fill(self, folder: os.PathLike[str], files: int) -> None:
        os.makedirs(folder)
        for number in range(files):
            with open(os.path.join(folder, str(number)), "wb") as file:
                file.write(os.urandom(100))


class Deletions(Ordinary):
    def test_the_accident_is_found_below_the_folder_and_before_what_the_application_did_next(self) -> None:
        root = self.volume.format(trash_days=1)
        self.fill(root / "uploads", 20)
        self.fill(root / "photos/2026/12/27", 5)
        before = self.volume.now()
        shutil.rmtree(root / "uploads")
        self.fill(root / "uploads", 2)
        (root / "uploads/0").rename(root / "uploads/done")
        (root / "uploads/1").unlink()
        self.volume.place.run("find", root / "photos", "-type", "f", "-delete")
        self.volume.logged()
        [found] = self.volume.lines("diff", "--since", before, "--deleted", "/uploads")
        self.assertEqual((found["deleted"], found["is_left"], [other["deleted"] for other in found["other_candidates"]]), (21, False, [1]))
        self.assertEqual(self.volume.states(found["complete_until"]["tso"], "/uploads"), {"endangered": 20})
        [found] = self.volume.lines("diff", "--since", before, "--deleted", "/photos")
        self.assertEqual(self.volume.states(found["complete_until"]["tso"], "/photos"), {"endangered": 5})
        self.assertEqual({line["kind"] for line in self.volume.lines("diff", "--since", before, "--volume", "vol")}, {"file", "total"})
        refused = self.volume.run("volumes", "check", "/mnt/vol/photos", "--volume", "vol", "--at", before, ends=(10,))
        self.assertIn("did you mean /photos?", refused.stderr)

    def test_a_folder_that_comes_out_of_the_trash_brings_its_files(self) -> None:
        root = self.volume.format(trash_days=1)
        self.fill(root / "photos", 3)
        shutil.rmtree(root / "photos")
        [hour] = (root / ".trash").iterdir()
        self.volume.volume.juicefs("restore", self.volume.volume.url, hour.name)
        before = self.volume.now()
        next(hour.glob("*-photos")).rename(root / "back")
        self.volume.logged()
        *lines, _ = self.volume.lines("diff", "--since", before, "--volume", "vol")
        self.assertEqual([line["path"] for line in lines if line["change"] == "added"], ["/back", "/back/0", "/back/1", "/back/2"])

    def test_printed_names_can_be_pasted_and_do_not_control_the_terminal(self) -> None:
        root = self.volume.format()
        before = self.volume.now()
        for name in b"f\xfcr", b"f\xe4r", b"a\r\n\x1b[2Jb":
            (root / os.fsdecode(name)).write_bytes(name)
        at = self.volume.logged()
        *lines, _ = self.volume.run("diff", "--since", before, "--volume", "vol").stdout.split("\n")[:-1]
        paths = {line.partition("vol:")[2].partition("  ")[0] for line in lines}
        self.assertEqual(paths, {r"/f\xFCr", r"/f\xE4r", r"/a\x0D\x0A\x1B[2Jb"})
        for path in paths:
            self.assertEqual(self.volume.states(at, path), {"intact": 1})


class Contents(Ordinary):
    def test_every_name_of_a_file_counts_and_a_clone_keeps_its_blocks(self) -> None:
        root = self.volume.format()
        self.fill(root / "build", 5)
        lost = self.volume.blocks()
        self.fill(root / "release", 1)
        self.volume.place.run("cp", "-al", root / "build", root / "release/linked")
        self.fill(root / "original", 1)
        self.volume.place.run(JUICEFS, "clone", root / "original", root / "clone")
        at = self.volume.now()
        shutil.rmtree(root / "original")
        self.volume.logged()
        os.truncate(lost.pop(), 0)
        for block in lost:
            block.unlink()
        self.assertEqual(self.volume.states(at, "/release"), {"intact": 1, "lost": 5})
        self.assertEqual(self.volume.states(at, "/original"), {"intact": 1})

    def test_an_object_that_was_written_again_is_not_trusted(self) -> None:
        self.fill(self.volume.format() / "photos", 2)
        at = self.volume.logged()
        # As a volume does that was loaded from an older dump.
        block = self.volume.blocks()[0]
        block.write_bytes(os.urandom(100))
        os.utime(block, ((at >> 18) / 1000 + 60,) * 2)
        self.assertEqual(self.volume.states(at), {"intact": 1, "replaced": 1})
        self.assertEqual(self.volume.states(at, "--accept-newer-objects"), {"intact": 2})
        lines = self.volume.lines("volumes", "recover", "/photos", "--at", at, "--to", self.volume.place.path("copy"), ends=(20,))
        self.assertEqual([line.get("state") for line in lines], ["replaced", None])

    def test_contents_are_found_in_the_bucket_that_the_volume_has_moved_to(self) -> None:
        root = self.volume.format()
        self.fill(root / "photos", 3)
        expected, at = read_tree(root / "photos"), self.volume.now()
        self.volume.live.end()
        moved = self.volume.objects.rename(self.volume.place.path("moved"))
        self.volume.volume.juicefs("config", "--yes", "--bucket", f"{moved}/", self.volume.volume.url)
        self.volume.logged()
        self.assertEqual(self.volume.states(at), {"intact": 3})
        self.assertEqual(read_tree(self.volume.mount_view(at, "past", "--latest-settings", "vol") / "photos"), expected)
        self.volume.run("volumes", "recover", "/photos", "--at", at, "--to", self.volume.place.path("copy"))

    def test_a_mount_goes_on_when_its_view_is_restarted(self) -> None:
        root = self.volume.format()
        self.fill(root / "photos", 3)
        expected, at = read_tree(root / "photos"), self.volume.logged()
        past, view = self.volume.mount_view(at, "past"), self.volume.view
        end(view.process, signal.SIGKILL)
        View(self.volume.place, self.volume.archive, at, listen=view.pd)

        def is_readable() -> bool:
            """Requests fail, also with EINTR, until the client has replaced each of its connections."""
            try:
                return bool(read_tree(past / "photos"))
            except OSError:
                return False

        wait_until("the client has connected again", 120, is_readable)
        self.assertEqual(read_tree(past / "photos"), expected)


class Buckets(Ordinary):
    peer = "minio"

    def format(self, storage: str, address: str) -> int:
        keys = "--access-key", Minio.KEY, "--secret-key", Minio.KEY
        self.fill(self.volume.format("--storage", storage, "--bucket", address, *keys) / "photos", 2)
        return self.volume.logged()

    def test_an_address_with_more_than_the_bucket_is_read_as_juicefs_reads_it(self) -> None:
        minio = Minio(self.volume.place).start()
        at = self.format("minio", f"http://{minio.addr}/minio/{minio.BUCKET}/team")
        self.assertEqual(self.volume.states(at), {"intact": 2})

    def test_a_server_without_versions_is_listed_plainly(self) -> None:
        minio = Minio(self.volume.place).start()

        class WithoutVersions(http.server.BaseHTTPRequestHandler):
            def relay(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                if "version" in self.path or "lifecycle" in self.path:
                    return self.send_error(501)
                server = http.client.HTTPConnection(minio.addr)
                server.request(self.command, self.path, body, dict(self.headers))
                response = server.getresponse()
                self.send_response_only(response.status)
                for name, value in response.getheaders():
                    if name.lower() != "transfer-encoding":
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.read())

            do_GET = do_PUT = do_HEAD = do_DELETE = relay

        proxy = http.server.ThreadingHTTPServer(("127.0.0.1", 0), WithoutVersions)
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        self.addCleanup(proxy.shutdown)
        at = self.format("s3", f"http://127.0.0.1:{proxy.server_port}/{minio.BUCKET}/team")
        self.assertEqual(self.volume.states(at), {"intact": 2})
