"""Runs the commands that common errors suggest, with only their placeholders filled in."""

import os
import re
import shlex
import shutil
import subprocess
import tempfile
import unittest
from unittest import mock

from harness.counting_bucket import CountingBucket
from harness.parts import Cluster, Sidecar
from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace, wait_until
from interop.launchers.authority import Authority

SECRET = "the-secret-key"


class Advice(unittest.TestCase):
    def setUp(self) -> None:
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-advice-"))
        self.addCleanup(self.place.stop_all)
        self.cluster = Cluster(self.place, "source").start()
        self.url = f"local://{self.place.path('archive')}"
        self.sidecar = Sidecar(self.place, self.cluster, self.url)
        TxnClient(self.cluster.pd).begin().put_together([b"key"], [b"older than the log"])

    def filled(self, command: str) -> list[str]:
        values = {"PD:2379": self.cluster.pd, "URL": self.url, "NAME": "demo"}
        return [str(TARGET / "tikv-pitr"), *(values.get(word, word) for word in shlex.split(command))]

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(self.filled(command), capture_output=True, text=True, check=False)

    def advice_of(self, command: str) -> str:
        """The first command in the advice of a command that fails."""
        failed = self.attempt(command)
        self.assertNotEqual(failed.returncode, 0, failed.stdout)
        suggested = re.search(r"`tikv-pitr ([^`]+)`", failed.stderr.partition("do:")[2])
        self.assertIsNotNone(suggested, failed.stderr)
        return suggested[1]

    def follow_advice_of(self, command: str) -> None:
        followed = self.attempt(self.advice_of(command))
        self.assertEqual(followed.returncode, 0, followed.stderr)

    def wait_for_success(self, command: str) -> None:
        wait_until(f"`{command}` succeeds", 120, lambda: self.attempt(command).returncode == 0)

    def test_a_cluster_without_a_log_gets_one(self) -> None:
        serve = self.advice_of("log status -u PD:2379 --max-lag 10m")
        # The playground has no log backup of its own, so the file makes the process its sidecar.
        self.place.spawn("serve", *self.filled(serve), "--config", self.sidecar.config)
        self.wait_for_success("get key -s URL")

    def test_a_missing_snapshot_a_pause_and_a_time_in_the_future(self) -> None:
        self.sidecar.log_start()
        self.sidecar.start()
        self.wait_for_success("gaps -s URL")
        self.follow_advice_of("restore point -s URL --dry-run")
        self.wait_for_success("restore point -s URL --dry-run")

        self.assertEqual(self.attempt("log pause -u PD:2379 --task-name NAME").returncode, 0)
        self.follow_advice_of("log status -u PD:2379 --max-lag 10m")
        self.wait_for_success("log status -u PD:2379 --max-lag 10m")

        self.follow_advice_of("get key -s URL --at 2099-01-01T00:00:00Z")


class AdviceWithTlsAndKeys(unittest.TestCase):
    """The commands are pasted as they are printed. Only the credentials of the bucket are in the environment."""

    def setUp(self) -> None:
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-advice-"))
        self.addCleanup(self.place.stop_all)
        self.enterContext(mock.patch.dict(os.environ, AWS_ACCESS_KEY_ID="key-id", AWS_SECRET_ACCESS_KEY=SECRET))
        bucket = CountingBucket()
        self.addCleanup(bucket.close)
        self.url = f"s3://bucket/prod?endpoint=http://127.0.0.1:{bucket.server_port}&region=eu-west-3"
        self.place.path("master.key").write_text(os.urandom(32).hex() + "\n")
        self.key = "--master-key", f"local://{self.place.path('master.key')}"

        authority = Authority(self.place)
        self.server = authority.issue("server")
        self.client = authority.issue("client", "clientAuth")
        folder = self.place.path("tls")
        folder.mkdir()
        for name, file in zip(("ca.pem", "cert.pem", "key.pem"), self.server.flags[1::2], strict=True):
            shutil.copy(str(file), folder / name)
        self.cluster = Cluster(self.place, "source")
        self.cluster.playground_flags = "--tls-dir", folder
        self.cluster.start()
        self.pd = "-u", self.cluster.pd, *self.client.flags
        self.sidecar = "--store-address", self.cluster.store, "--status-addr", f"127.0.0.1:{free_port()}"

    def attempt(self, *words: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([TARGET / "tikv-pitr", *map(str, words)], capture_output=True, text=True, check=False)

    def advice_of(self, name: str, *words: object) -> list[str]:
        """The first command with this name that a command prints."""
        done = self.attempt(*words)
        printed = done.stdout + done.stderr
        self.assertNotIn(SECRET, printed)
        suggested = re.search(f"`tikv-pitr ({name} [^`]+)`", printed)
        assert suggested, printed
        return shlex.split(suggested[1])

    def paste(self, words: list[str]) -> None:
        done = self.attempt(*words)
        self.assertEqual(done.returncode, 0, f"{words}\n{done.stderr}")

    def test_a_log_without_serve_gets_one_and_a_pause_ends(self) -> None:
        self.paste(["log", "start", *self.pd, "--task-name", "t", "-s", self.url, *self.key, "--send-credentials-to-tikv"])
        serve = self.advice_of("serve", "status", *self.pd)
        for flag in *self.key, "--send-credentials-to-tikv", self.url, "SERVER_CERT":
            self.assertIn(flag, serve)
        certificate = dict(zip(("SERVER_CERT", "SERVER_KEY"), self.server.flags[3::2], strict=True))
        self.place.spawn("serve", TARGET / "tikv-pitr", *(certificate.get(word, word) for word in serve), *self.sidecar)
        wait_until("the cluster is protected", 120, lambda: self.attempt("status", *self.pd).returncode == 0)

        self.paste(["log", "pause", *self.pd, "--task-name", "t"])
        self.paste(self.advice_of("log resume", "status", *self.pd))
        with_secret = f"{self.url}&access-key=key-id&secret-access-key={SECRET}"
        verify = self.advice_of("verify restore", "estimate", "-s", with_secret)
        self.assertIn(self.url, verify)

    def test_a_sidecar_names_a_certificate_that_is_only_for_clients(self) -> None:
        refused = self.attempt("serve", *self.pd, *self.sidecar)
        self.assertEqual(refused.returncode, 3, refused.stderr)
        self.assertIn("valid only for clients", refused.stderr)


if __name__ == "__main__":
    unittest.main()
