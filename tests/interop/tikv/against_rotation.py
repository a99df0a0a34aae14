"""Credentials, keys and certificates change under load, on a real TiKV with TLS and encryption at rest."""

import json
import shutil
import signal
import tempfile
import time
import unittest
from collections.abc import Callable

from harness.workplace import Workplace, say
from interop.launchers.authority import Authority
from interop.launchers.programs import program
from interop.launchers.tikv_stores import server
from interop.tikv.secured_deployment import SecuredCluster, SecuredDeployment, new_key

SEND = "--send-credentials-to-tikv"
SWITCHED = "the task continues with the new credentials"
# How many times of the load are compared with the cluster.
SAMPLES = 8


class WithOwnLog(unittest.TestCase):
    peer = "tikv"
    limit_seconds = 3600
    has_sidecar = False

    def setUp(self) -> None:
        server(), program("pd"), program("minio")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-rotation-"))
        self.addCleanup(shutil.rmtree, self.place.folder)
        self.it = SecuredDeployment(self.place, self.has_sidecar)
        self.addCleanup(self.it.stop)
        self.step_began = time.monotonic()

    def switch(self, change: Callable[[], object]) -> None:
        """Makes a change that gives the task new credentials, and waits for that."""
        before = self.it.said().count(SWITCHED)
        change()
        self.it.wait("the task has the new credentials", lambda: self.it.said().count(SWITCHED) > before)

    def restart(self, how: signal.Signals = signal.SIGTERM) -> None:
        self.it.stop_serve(how)
        self.it.start_serve(SEND)

    def finish(self, step: str) -> None:
        """The duration depends on the machine, so it is only printed."""
        self.it.wait_logged()
        say(f"{step}: the checkpoint stood for at most {self.it.longest_standstill(self.step_began):.0f} s")
        self.step_began = time.monotonic()

    def test_a_store_without_credentials_gets_them_with_the_flag(self) -> None:
        it = self.it
        it.give_keys("first-keys")
        it.start_serve()
        it.wait("status names the missing flag", lambda: f"with `{SEND}`" in it.status())
        self.switch(self.restart)
        it.wait_logged()

    def test_every_time_stays_exact(self) -> None:
        it = self.it
        it.give_keys("first-keys")
        it.start_serve(SEND)
        it.wait_logged()
        first_commit = len(it.commits)
        self.step_began = time.monotonic()

        self.switch(lambda: it.give_keys("second-keys"))
        it.minio.remove_user("first-keys")
        self.finish("a new profile")

        it.stop_serve()
        it.give_keys("third-keys")
        self.switch(lambda: it.start_serve(SEND))
        it.minio.remove_user("second-keys")
        self.finish("a restart with new keys")

        it.minio.remove_user("third-keys")
        it.wait("the cluster is not protected", lambda: "protected: no" in it.status())
        self.step_began = time.monotonic()
        self.switch(lambda: it.give_keys("fourth-keys"))
        self.finish("keys that were revoked first")

        self.switch(lambda: it.give_keys("fifth-keys"))
        self.restart(signal.SIGKILL)
        it.minio.remove_user("fourth-keys")
        self.finish("a kill during the switch")

        self.rotate_while_paused()
        self.rotate_master_key()
        self.replace_certificates()
        it.stop_load()
        it.cluster.run("log", "flush", "-s", it.minio.url("prod"))
        self.assert_exact(it.commits[first_commit:])

    def rotate_while_paused(self) -> None:
        it = self.it
        it.cluster.run("log", "pause", "--task-name", "pitr")
        self.switch(lambda: it.give_keys("sixth-keys"))
        it.minio.remove_user("fifth-keys")
        self.assertEqual(it.cluster.run("log", "status", ends=(0, 21))["tasks"][0]["status"], "PAUSE")
        it.cluster.run("log", "resume", "--task-name", "pitr")
        self.finish("a pause")

    def rotate_master_key(self) -> None:
        it = self.it
        old_key = it.master_key
        it.master_key = f"local://{new_key(self.place, 'new.key')}"
        archive = "-s", it.minio.url("prod")
        self.place.tikv_pitr("key", "add", *archive, "--master-key", old_key, "--new-key", it.master_key)
        it.cluster.run("log", "start", "--task-name", "pitr", "-s", it.url, "--master-key", it.master_key)
        self.restart()
        self.finish("a new master key")
        it.cluster.run("key", "remove", *archive, "--master-key", it.master_key, "--old-key", old_key)

    def replace_certificates(self) -> None:
        it = self.it
        it.cluster.issue(it.authority)
        it.wait("serve reads the certificate", lambda: it.status() and "changed certificates are used" in it.said())
        self.finish("new certificates")

    def assert_exact(self, commits: list[int]) -> None:
        it = self.it
        archive = "-s", it.minio.url("prod"), "--master-key", it.master_key
        self.place.tikv_pitr("gaps", "-s", it.minio.url("prod"))
        for at in commits[:: len(commits) // SAMPLES]:
            verified = json.loads(self.place.tikv_pitr("verify", "restore", *archive, "--at", at, "--json"))
            self.assertEqual((verified["verified"], verified.get("warnings", [])), (True, []), at)
            self.assertEqual(verified["scan_digest"], it.cluster.run("verify", "scan", "--at", at)["digest"], at)

        # Its store encrypts with another key.
        target = SecuredCluster(self.place, "target", Authority(self.place, "target-ca"), own_log_backup=False)
        self.assertTrue(target.run("restore", "point", *archive, "--at", commits[-1])["verified"])
        self.assertEqual(target.run("verify", "scan")["digest"], it.cluster.run("verify", "scan", "--at", commits[-1])["digest"])


class WithSidecar(WithOwnLog):
    has_sidecar = True


if __name__ == "__main__":
    unittest.main()
