"""`rm -rf` of a folder of a JuiceFS volume without a trash, and `juicefs gc --delete`: every byte comes back, while the volume is written to.

PITR_FILES is the number of small files (300); PITR_ROUNDS how often `undelete` is killed (3)."""

import hashlib
import json
import os
import random
import re
import signal
import subprocess
import threading
import time
import unittest

from harness.manual_clock import PAUSE_SECONDS, ManualClockCluster
from harness.parts import View
from harness.workplace import JUICEFS, ROOT, TARGET, say, wait_until
from interop.storages.bucket_volumes import VolumeTest, digests


class Writer:
    """Writes files into a mounted volume until it is ended."""

    def __init__(self, folder):
        self.folder, self.written, self.over = folder, {}, threading.Event()
        folder.mkdir()
        self.thread = threading.Thread(target=self.write)
        self.thread.start()

    def write(self):
        number = 0
        while not self.over.wait(0.02):
            content = random.randbytes(2000)
            (self.folder / str(number)).write_bytes(content)
            self.written[str(number)] = hashlib.sha256(content).hexdigest()
            number += 1

    def end(self):
        self.over.set()
        self.thread.join()


class DeletedFolders(VolumeTest):
    files = int(os.environ.get("PITR_FILES") or 300)
    rounds = int(os.environ.get("PITR_ROUNDS") or 3)

    def fill(self):
        """Writes the folder that will be deleted. Some files are written in pieces, which the client joins later."""
        originals = self.place.path("originals")
        for number in range(self.files):
            path = originals / str(number % 100)
            path.mkdir(parents=True, exist_ok=True)
            (path / str(number)).write_bytes(random.randbytes(random.randrange(1, 9000)))
        done = self.sync(f"{originals}/", "jfs://photos/album/", photos=self.volume.url)
        self.assertEqual(done.returncode, 0, done.stderr)
        for number in range(0, min(self.files, 1000), 10):
            name = f"{number % 100}/{number}"
            for _ in range(2):
                more = random.randbytes(100)
                for folder in originals, self.live / "album":
                    with open(folder / name, "ab") as file:
                        file.write(more)
                        file.flush()
                        os.fsync(file.fileno())
        expected = digests(originals)
        self.assertEqual(len(expected), self.files)
        return expected

    def volumes(self, *args, ends=(0,)):
        where = "--volume", "photos", "--at", self.at, "-s", self.archive, "--json"
        return self.place.tikv_pitr("volumes", *args, *where, ends=ends)

    def undelete(self, *flags, ends=(0,)):
        return json.loads(self.volumes("undelete", "/album", *flags, ends=ends))

    def states(self):
        total = json.loads(self.volumes("check", "/album", ends=(0, 20)).splitlines()[-1])
        return {state: amount["count"] for state, amount in total["files"].items()}

    def delete(self):
        self.collect_garbage("--compact")
        # As `rm -rf`, with several threads.
        self.place.run(JUICEFS, "rmr", self.live / "album", timeout=3600)
        self.collect_garbage()
        self.sidecar.wait_checkpoint(self.sidecar.now())

    def test_a_folder_comes_back_with_every_byte_while_the_volume_is_written_to(self):
        expected = self.fill()
        info = self.place.run(JUICEFS, "info", self.live / "album" / "1" / "1")
        self.at = self.sidecar.now()
        self.sidecar.wait_checkpoint(self.at)
        writer = Writer(self.live / "meanwhile")
        self.addCleanup(writer.end)
        self.delete()
        lost = next(word for word in info.replace("|", " ").split() if "/chunks/" in word)
        self.minio.destroy(lost)
        self.assertEqual(self.states(), {"hidden": self.files - 1, "lost": 1})

        began = time.monotonic()
        for _ in range(self.rounds):
            where = "--volume", "photos", "--at", str(self.at), "-s", self.archive
            process = subprocess.Popen([TARGET / "tikv-pitr", "volumes", "undelete", "/album", *where], stderr=subprocess.DEVNULL)
            time.sleep(random.random() * self.files / 1000)
            process.send_signal(signal.SIGKILL)
            process.wait()
            self.collect_garbage()
        shown = self.undelete(ends=(20,))
        self.assertEqual(shown["lost"], ["/album/1/1"])
        self.assertEqual(self.states(), {"endangered": self.files - 1, "lost": 1})
        view = View(self.place, self.archive, self.at)
        before = f"tikv://{view.pd}/photos"
        self.sync("jfs://before/album/", "jfs://photos/album/", before=before, photos=self.volume.url)
        say(f"{self.files} files: back after {time.monotonic() - began:.0f} s")

        writer.end()
        del expected["1/1"]
        found = digests(self.live / "album")
        self.assertEqual({path: found.get(path) for path in expected}, expected)
        hidden = json.loads(self.place.tikv_pitr("volumes", "hide", "--volume", "photos", "-u", self.source.pd, "--json"))
        self.assertEqual(hidden["used"], 0)
        self.assertGreaterEqual(hidden["objects"], self.files - 1)
        self.assertEqual(self.states(), {"hidden": self.files - 1, "lost": 1})
        again = self.mount(self.volume.url, "again", "--read-only")
        found = digests(again / "album")
        self.assertEqual({path: found.get(path) for path in expected}, expected)
        self.assertEqual(digests(again / "meanwhile"), writer.written)

    def test_a_copy_beside_the_live_volume_has_the_contents_until_it_is_removed(self):
        expected = self.fill()
        self.at = self.sidecar.now()
        self.sidecar.wait_checkpoint(self.at)
        kept = {"a": hashlib.sha256(b"a").hexdigest()}
        (self.live / "kept").mkdir()
        (self.live / "kept" / "a").write_bytes(b"a")
        writer = Writer(self.live / "meanwhile")
        self.addCleanup(writer.end)
        self.delete()
        began = time.monotonic()
        for _ in range(2):
            # Repeating it repairs what was hidden meanwhile, and restores the metadata once.
            shown = self.undelete("--as", "before", "-u", self.source.pd)
            self.assertEqual((shown["lost"], shown["copy"]), ([], "before"))
        copy = self.mount(f"tikv://{self.source.pd}/before", "copy", "--read-only", "--no-bgjob")
        self.assertEqual(digests(copy / "album"), expected)
        say(f"{self.files} files: back beside the live volume, read and equal after {time.monotonic() - began:.0f} s")
        writer.end()
        hide = "volumes", "hide", "--volume", "photos", "--as", "before", "-u", self.source.pd, "--json"
        hidden = json.loads(self.place.tikv_pitr(*hide))
        self.assertEqual(hidden["objects"], 0)
        self.assertGreaterEqual(hidden["used"], self.files)
        copy.end()
        changed = self.mount(copy.url, "changed")
        (changed / "album" / "1" / "1").unlink()
        # The copy never empties its trash by itself.
        self.assertEqual(json.loads(self.place.tikv_pitr(*hide))["objects"], 0)
        for trashed in changed.path.glob(".trash/*/*"):
            trashed.unlink()
        wait_until("the file is not used any more", 60, lambda: json.loads(self.place.tikv_pitr(*hide))["objects"] > 0)
        self.assertEqual(json.loads(self.place.tikv_pitr(*hide))["objects"], 0)
        changed.end()
        remove = "--volume", "photos", "--as", "before", "--remove-volume", "--yes", "--discard-changes", "--json"
        abort = "restore", "point", "-u", self.source.pd, "-s", self.archive, *remove
        outputs = []

        def is_removed():
            outputs.append(self.place.tikv_pitr(*abort, ends=(0, 11)))
            return outputs[-1]

        # The client ends its session after it has been unmounted.
        wait_until("the copy is removed", 120, is_removed)
        removed = json.loads(outputs[-1])
        self.assertGreaterEqual(removed["hidden_objects"], self.files - 1)
        self.assertEqual(self.states(), {"hidden": self.files})
        self.assertEqual(digests(self.live / "kept"), kept)
        self.assertEqual(digests(self.live / "meanwhile"), writer.written)

    def test_a_bucket_that_keeps_nothing_is_not_changed(self):
        self.minio.keep_deleted(False)
        self.fill()
        self.at = self.sidecar.now()
        self.sidecar.wait_checkpoint(self.at)
        self.delete()
        before = self.minio.versions()
        where = "--volume", "photos", "--at", str(self.at), "-s", self.archive
        done = subprocess.run([TARGET / "tikv-pitr", "volumes", "undelete", "/album", *where], capture_output=True, text=True)
        self.assertEqual(done.returncode, 20)
        self.assertIn("nothing can be recovered", done.stderr)
        self.assertEqual(self.minio.versions(), before)


class Manual(VolumeTest):
    NAME = "vol"
    CLUSTER = ManualClockCluster

    def test_the_steps_of_the_manual_bring_a_folder_back_also_when_its_contents_were_deleted(self):
        guides = ROOT / "docs" / "guides"
        steps = (guides / "deleted-data.md").read_text().partition("## Recover a JuiceFS folder\n")[2].partition("\n#")[0]
        recover, diff, view, *copy = re.findall(r"^\$ (.*)", steps, re.M)
        check, undelete, hide = re.findall(r"^\$ (.*)", (guides / "deleted-contents.md").read_text(), re.M)
        before = self.place.path("before")
        before.mkdir()
        names = {
            "s3://BUCKET/prod": self.archive, "PD:2379": self.source.pd, "/mnt/vol": self.live.path,
            "/mnt/before": before, "juicefs mount": f"juicefs mount {' '.join(self.live.flags('before'))}",
        }

        def run(command, ends=0):
            for name, value in names.items():
                command = command.replace(name, str(value))
            environment = os.environ | {"PATH": f"{TARGET}:{JUICEFS.parent}:{os.environ['PATH']}", "TIKV_PITR_PD": self.source.pd}
            done = subprocess.run(["bash", "-c", command], env=environment, capture_output=True, text=True)
            self.assertEqual(done.returncode, ends, f"{command}\n{done.stdout}\n{done.stderr}")
            return done.stdout

        photos = self.live / "photos"
        photos.mkdir()
        for name in "a", "b":
            (photos / name).write_text(name * 1000)
        expected = digests(photos)
        for contents_are_gone in False, True:
            self.volume.juicefs("config", "--yes", "--trash-days", 0 if contents_are_gone else 1, self.volume.url)
            # Mounted clients learn it a little later.
            self.live.end()
            self.live = self.mount(self.volume.url, f"live-{contents_are_gone}")
            names["/mnt/vol"], photos = self.live.path, self.live / "photos"
            # The archive is younger than two hours.
            names["-2h"] = self.sidecar.now()
            self.source.advance(PAUSE_SECONDS)
            self.place.run("rm", "-rf", photos)
            self.source.advance(PAUSE_SECONDS)
            self.collect_garbage()
            self.sidecar.wait_checkpoint(self.sidecar.now())
            moment = re.search(r"view --at (\d+)", run(diff))[1]
            self.assertEqual(view, "tikv-pitr view -s s3://BUCKET/prod --at 470648220876799999")
            past = View(self.place, self.archive, moment)
            names |= {"470648220876799999": moment, "127.0.0.1:2379": past.pd}
            run(recover.replace("/mnt/vol/photos", f"{self.place.path('recovered')}-{contents_are_gone}"))
            self.assertEqual(digests(f"{self.place.path('recovered')}-{contents_are_gone}"), expected)
            if contents_are_gone:
                self.assertIn("2 hidden", run(check, ends=20))
                run(undelete)
            for command in copy:
                run(command)
            self.assertEqual(digests(photos), expected)
        self.assertIn("2 objects", run(hide))
        self.assertEqual(digests(photos), expected)


if __name__ == "__main__":
    unittest.main()
