"""Restores of snapshot files that only a real tikv-server reads, and their verification by its checksum."""

import json
import os
import pathlib
import random
import shutil
import subprocess
import unittest

from harness import checksums
from harness.parts import Cluster
from harness.txn_client import TxnClient
from harness.workplace import START_SECONDS, TARGET, wait_until
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_tikv import WithTikv

ARCHIVE_DAMAGED = 20
GLOBAL_SEQUENCE_NUMBER = b"global_seqno"


def flip(file: pathlib.Path, intact: bytes, offset: int) -> None:
    file.write_bytes(intact[:offset] + bytes([intact[offset] ^ 1]) + intact[offset + 1:])


class UnreadFiles(WithTikv):
    def test_a_store_answers_checksum_requests_as_it_was_recorded(self) -> None:
        client = TxnClient(TikvCluster(self.place, "source").start().pd)
        wait_until("the first regions", START_SECONDS, lambda: client.ask_pd("GetRegion", region_key=b"z").region.start_key.startswith(b"x\0\0\1"))
        answers = checksums.store_answers(client)
        if os.environ.get("PITR_RECORD"):
            checksums.RECORDING.write_text(json.dumps(answers, indent=1) + "\n")
        self.assertEqual(answers, json.loads(checksums.RECORDING.read_text()))

    def summarized_snapshot(self) -> tuple[int, pathlib.Path]:
        """Returns a point in time, and a file that is large enough to be ingested unchanged."""
        self.start(1)
        rng = random.Random(1)
        for first in range(0, 400, 100):
            keys = [b"data/%04d" % n for n in range(first, first + 100)]
            self.client.begin().put_together(keys, [rng.randbytes(10_000) for _ in keys])
        self.log_start("archive", "--with-snapshot")
        archive = self.place.path("archive")
        wait_until("the summary", 120, lambda: list(archive.glob("bases/*/tikv-pitr/restored-files")))
        return self.wait_logged(), max(archive.glob("bases/**/*.sst"), key=lambda file: file.stat().st_size)

    def restore(self, target: Cluster, ts: int, method: str) -> subprocess.CompletedProcess[str]:
        command = TARGET / "tikv-pitr", "restore", "point", "-u", target.pd, "-s", self.archive("archive"), "--at", str(ts), "--verify", method, "--json"
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def test_a_damaged_file_is_reported_and_the_store_keeps_running(self) -> None:
        ts, file = self.summarized_snapshot()
        expected, intact = self.client.checksum(ts), file.read_bytes()
        self.fleet.stop()
        archive = {path: path.read_bytes() for path in self.place.path("archive").rglob("*") if path.is_file()}
        places = {
            "data": len(intact) // 2,
            "index": intact.rindex(GLOBAL_SEQUENCE_NUMBER) - 2000,
            "magic number": len(intact) - 1,
        }
        # This number is not part of any record, and a store that rewrites the file drops it.
        flip(file, intact, intact.rindex(GLOBAL_SEQUENCE_NUMBER) + len(GLOBAL_SEQUENCE_NUMBER))
        target = TikvCluster(self.place, "target").start()
        self.assertEqual(self.restore(target, ts, "checksum").returncode, 0)
        self.assertEqual(TxnClient(target.pd).checksum(ts), expected)
        target.destroy()
        for method in "read-back", "checksum":
            for number, (part, offset) in enumerate(places.items()):
                with self.subTest(method=method, part=part):
                    target = TikvCluster(self.place, f"target-{method}-{number}").start()
                    flip(file, intact, offset)
                    failed = self.restore(target, ts, method)
                    self.assertEqual(failed.returncode, ARCHIVE_DAMAGED, failed.stderr)
                    self.assertIn(file.name, failed.stderr)
                    target.tikv.must_live()
                    self.assertEqual(TxnClient(target.pd).checksum(ts)[1], 0)

                    self.put_back(archive)
                    repeated = self.restore(target, ts, method)
                    self.assertEqual(repeated.returncode, 0, repeated.stderr)
                    self.assertEqual(json.loads(repeated.stdout)["verified_by"], method)
                    self.assertEqual(TxnClient(target.pd).checksum(ts), expected)
                    target.destroy()

    def test_files_that_a_store_cannot_fetch_after_the_probe_are_uploaded(self) -> None:
        ts, _ = self.summarized_snapshot()
        expected = self.client.checksum(ts)
        self.fleet.stop()
        # Each process resolves the URL in its own working directory, and that of the store lacks the files of values.
        archive, seen_by_store = self.place.path("archive"), self.place.path("store-directory")
        shutil.copytree(archive, seen_by_store / "archive", ignore=shutil.ignore_patterns("*default.sst"))
        self.addCleanup(os.chdir, pathlib.Path.cwd())
        os.chdir(seen_by_store)
        target = TikvCluster(self.place, "target").start()

        command = TARGET / "tikv-pitr", "restore", "point", "-u", target.pd, "-s", "local:///proc/self/cwd/archive", "--at", str(ts), "--json"
        restored = subprocess.run(command, cwd=archive.parent, capture_output=True, text=True, check=False)
        self.assertEqual(restored.returncode, 0, restored.stderr)
        self.assertIn("its files are uploaded instead", restored.stderr)
        self.assertEqual(TxnClient(target.pd).checksum(ts), expected)
        target.destroy()

    def put_back(self, archive: dict[pathlib.Path, bytes]) -> None:
        """Undoes the damage, and the record of it."""
        for path in self.place.path("archive").rglob("*"):
            if path.is_file() and path not in archive:
                path.unlink()
        for path, content in archive.items():
            path.write_bytes(content)


if __name__ == "__main__":
    unittest.main()
