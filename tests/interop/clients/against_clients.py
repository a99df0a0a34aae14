"""Clients of TiKV read a `view`: they get everything, or an error."""

import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest

from harness.parts import Cluster, Sidecar, View
from harness.txn_client import TxnClient
from harness.workplace import Workplace, end, wait_until
from interop.launchers.programs import program

KEYS = 300
COMMANDS = {"get k007": 1, "batch_get k001 k299 none": 2, "scan k l": KEYS}


class Reads:
    """Whoever mixes this in names the client."""

    def setUp(self) -> None:
        command, environment = self.client()
        folder = tempfile.mkdtemp(prefix="tikv-pitr-clients-")
        self.place = Workplace(folder)
        self.addCleanup(shutil.rmtree, folder)
        self.addCleanup(self.place.stop_all)
        source, self.archive = Cluster(self.place, "source").start(), f"local://{self.place.path('archive')}"
        sidecar = Sidecar(self.place, source, self.archive)
        sidecar.log_start()
        sidecar.start()
        TxnClient(source.pd).begin().put_together([b"k%03d" % n for n in range(KEYS)], [b"v"] * KEYS)
        self.at = sidecar.now()
        sidecar.wait_checkpoint(self.at)
        sidecar.stop()
        # With this flag it reads nothing before a client does.
        self.view = View(self.place, self.archive, self.at, "--accept-destroyed")
        self.process = subprocess.Popen([*command, self.view.pd], env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.addCleanup(self.process.communicate)

    def ask(self, command: str) -> str:
        print(command, file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def assert_complete(self) -> None:
        self.assertEqual([self.ask(command) for command in COMMANDS], [f"ok {count}" for count in COMMANDS.values()])

    def test_a_missing_object_is_an_error_until_it_is_back(self) -> None:
        wait_until("the view has planned", 30, lambda: "read-only" in self.place.path("view.log").read_text())
        logs = list(self.place.path("archive").glob("v1/**/*.log"))
        aside = [log.rename(log.with_suffix(".aside")) for log in logs]
        for command in COMMANDS:
            self.assertRegex(self.ask(command), "^error .*the archive cannot be read")
        for log, moved in zip(logs, aside, strict=True):
            moved.rename(log)
        self.assert_complete()

    def test_the_same_client_reads_after_a_restart(self) -> None:
        self.assert_complete()
        end(self.view.process, signal.SIGKILL)
        View(self.place, self.archive, self.at, listen=self.view.pd)
        answer = wait_until("the client has connected again", 120, lambda: (answer := self.ask("scan k l")).startswith("ok") and answer)
        self.assertEqual(answer, f"ok {KEYS}")
        self.assert_complete()


class GoClient(Reads, unittest.TestCase):
    peer = "client-go"

    def client(self) -> tuple[list[str], dict[str, str]]:
        return [program(self.peer), "read"], dict(os.environ)


class RustClient(Reads, unittest.TestCase):
    peer = "client-rust"

    def client(self) -> tuple[list[str], dict[str, str]]:
        return [sys.executable, str(pathlib.Path(__file__).with_name("rust_client.py"))], os.environ | {"PYTHONPATH": program(self.peer)}
