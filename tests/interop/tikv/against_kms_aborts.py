"""TiKV's own log backup with a KMS key: the abort that the version table claims, and both documented ways to avoid it."""

import contextlib
import os
import signal
import subprocess
import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.txn_client import TxnClient
from harness.workplace import TARGET, end, wait_until
from interop.launchers.kms import Kms
from interop.launchers.tikv_stores import require_release
from interop.tikv.against_encryption import LOG_ENCRYPTION, WithKeys

REFUSED = 11
PANIC = "Cannot drop a runtime"
RAFT_STOPPED = "batch system raftstore-1 is stopped"
TASK = "--task-name", "pitr"


class RunningKmsTask(WithKeys):
    def setUp(self) -> None:
        super().setUp()
        require_release(*LOG_ENCRYPTION)
        self.key = "--master-key", Kms(self.place).new_key()
        self.start(1, own_log_backup=True)
        end(self.fleet.sidecars[0], signal.SIGTERM)
        (self.tikv,) = self.fleet.servers
        self.write("older")
        self.assertEqual(self.serve(*self.key).wait(120), REFUSED)
        self.coordinator = self.serve(*self.key, "--allow-unsafe-version")
        wait_until("the first snapshot", 120, lambda: list(self.place.path("archive/bases").glob("*/backupmeta")))
        self.write("logged")
        self.wait_logged("pitr", seconds=300)
        self.assertEqual(self.hazards(), ["kms_aborts"])

    def serve(self, *flags: str) -> subprocess.Popen[bytes]:
        command = "serve", "-u", self.fleet.pd, "-s", self.archive("archive"), "--status-addr", self.fleet.status[0]
        process: subprocess.Popen[bytes] = self.place.spawn("serve", TARGET / "tikv-pitr", *command, *flags)
        return process

    def hazards(self) -> list[str]:
        return [hazard["name"] for hazard in self.fleet.task("pitr").get("hazards", [])]

    def change(self, command: str) -> None:
        """Retries, because the command is also refused while a busy store does not show its configuration in time."""
        arguments = "log", command, *TASK, "-u", self.fleet.pd
        wait_until(f"log {command} succeeds", 120, lambda: self.place.tikv_pitr(*arguments, ends=(0, REFUSED)))

    def store_log(self) -> str:
        return str(self.place.path(f"{self.tikv.name}.log").read_text(errors="replace"))

    def restart_store(self, own_log_backup: bool) -> None:
        self.tikv.must_live()
        self.tikv.process.terminate()
        code = self.tikv.process.wait(120)
        # A store that has the task loaded also panics at the end of an orderly shutdown.
        serving, stopped, after = self.store_log().rpartition(RAFT_STOPPED)
        self.assertTrue(stopped and PANIC not in serving)
        self.assertTrue(code == 0 or (not own_log_backup and PANIC in after), code)
        self.place.path(f"{self.tikv.name}.log").rename(self.place.path(f"stopped-{self.tikv.process.pid}.log"))
        old, new = (f"[log-backup]\nenable = {str(value).lower()}" for value in (not own_log_backup, own_log_backup))
        self.tikv.config.write_text(self.tikv.config.read_text().replace(old, new))
        self.tikv.start()

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Writes without a pause, from before the block until the store accepts writes after it."""
        done, committed = threading.Event(), threading.Event()

        def write() -> None:
            while not done.wait(0.2):
                # Requests fail while the store restarts.
                with contextlib.suppress(Exception):
                    client = TxnClient(self.fleet.pd)
                    while not done.is_set():
                        key, txn = b"load/" + os.urandom(8), client.begin()
                        txn.prewrite(key, os.urandom(2000), key)
                        txn.commit([key])
                        committed.set()

        with ThreadPoolExecutor() as pool:
            for _ in range(4):
                pool.submit(write)
            try:
                self.assertTrue(committed.wait(120))
                yield
                committed.clear()
                self.assertTrue(committed.wait(120))
            finally:
                done.set()
        self.client = TxnClient(self.fleet.pd)

    def assert_unharmed(self, *key: str) -> None:
        self.write("newest")
        self.assert_restores("archive", self.wait_logged("pitr", seconds=300), *key)
        self.assert_no_plaintext("archive")
        self.assertFalse({"kms_aborts", "plaintext_written"} & set(self.hazards()))
        self.tikv.must_live()
        self.assertFalse(PANIC in self.store_log())

    def test_sidecars_continue_it_with_the_same_key(self) -> None:
        with self.load():
            for command in ("pause", "stop"):
                self.place.tikv_pitr("log", command, *TASK, "-u", self.fleet.pd, ends=(REFUSED,))
            self.restart_store(own_log_backup=False)
            end(self.coordinator, signal.SIGTERM)
            self.serve(*self.key, "--store-address", self.tikv.store, "--set", "log-backup.max-flush-interval=3s")
            for _ in range(5):
                self.fleet.wait_running("pitr")
                self.change("pause")
                self.change("resume")
        self.assert_unharmed(*self.key)

    def test_tikv_continues_its_archive_with_a_key_file(self) -> None:
        file = f"local://{self.key_file('master')}"
        with self.load():
            self.restart_store(own_log_backup=False)
            self.change("pause")
            self.restart_store(own_log_backup=True)
            self.place.tikv_pitr("key", "add", "-s", self.archive("archive"), *self.key, "--new-key", file)
            end(self.coordinator, signal.SIGTERM)
            self.log_stop("pitr")
            self.serve("--master-key", file)
            self.fleet.wait_running("pitr")
        self.assert_unharmed("--master-key", file)

    def test_a_store_aborts_without_the_archive_and_starts_once_the_task_is_paused(self) -> None:
        end(self.tikv.process, signal.SIGKILL)
        self.place.path("archive").rename(self.place.path("unmounted"))
        aborting = self.place.spawn(self.tikv.name, *self.tikv.process.args)
        self.assertNotEqual(aborting.wait(120), 0)
        self.assertTrue(PANIC in self.store_log())
        self.fleet.verb("log", "pause", *TASK, "--allow-unsafe-version")
        self.tikv.start()
        with self.load():
            self.log_stop("pitr")
        self.tikv.must_live()


if __name__ == "__main__":
    unittest.main()
