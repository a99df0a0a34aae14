"""A second copy of a log that a real tikv-server writes, after PD, TiKV and the archive were rolled back together."""

import json
import shutil
import signal

from harness.txn_client import TxnClient
from harness.workplace import end, wait_until
from interop.tikv.against_seals import LIMIT, Sealed


class Rollback(Sealed):
    def restart_after_copying(self, source_suffix: str, target_suffix: str) -> None:
        pd, store = self.fleet.pd_server, self.fleet.servers[0]
        for process in self.coordinator, store.process, pd.process:
            end(process, signal.SIGKILL)
        for folder in pd.data, store.data, self.place.path("archive"):
            shutil.rmtree(f"{folder}{target_suffix}", ignore_errors=True)
            shutil.copytree(f"{folder}{source_suffix}", f"{folder}{target_suffix}")
        pd.start()
        store.start()
        self.start_coordinator()
        self.client = TxnClient(self.fleet.pd)

    def archive_write(self, prefix: bytes) -> int:
        self.write(prefix)
        ts: int = self.wait_logged()

        def is_archived() -> bool:
            checkpoints = self.place.path("archive/v1/global_checkpoint").glob("*.ts")
            return any(int.from_bytes(file.read_bytes(), "little") >= ts for file in checkpoints)

        wait_until("the archive has the checkpoint", LIMIT, is_archived)
        return ts

    def test_the_copy_continues_after_a_restart_but_not_after_a_rollback(self) -> None:
        self.begin()
        copy = "archive", "copy", "-s", self.url, "--to", self.archive("second")
        self.archive_write(b"common")
        self.place.tikv_pitr(*copy)
        self.restart_after_copying("", ".image")
        old = self.archive_write(b"discarded")
        for pattern in "*.log", "*.meta":
            next(self.place.path("second").rglob(pattern)).write_bytes(b"")
        self.place.tikv_pitr(*copy)

        self.restart_after_copying(".image", "")
        self.archive_write(b"newer")
        self.place.tikv_pitr(*copy, ends=(11,))
        # Without the terms, the seals show the fork.
        shutil.rmtree(self.place.path("second/tikv-pitr/claim"))
        self.place.tikv_pitr(*copy, ends=(11,))
        repair = self.place.tikv_pitr("archive", "repair", "-s", self.url, "--from", self.archive("second"), "--json")
        self.assertEqual(json.loads(repair)["repaired_objects"], 0)
        for name, discarded in ("archive", 0), ("second", 30):
            keys = self.place.tikv_pitr("scan", "-s", self.archive(name), "--at", old)
            self.assertEqual((keys.count("common/"), keys.count("discarded/")), (30, discarded))
