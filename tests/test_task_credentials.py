"""Which credentials of `serve` reach a running task, and so PD, where every client of the cluster can read them."""

import contextlib
import os
import tempfile
import unittest
from unittest import mock

from harness import etcd
from harness.counting_bucket import CountingBucket
from harness.parts import Cluster, Sidecar
from harness.txn_client import TxnClient
from harness.workplace import Workplace, wait_until

SEND = "--send-credentials-to-tikv"


class KeysInTheEnvironment(unittest.TestCase):
    def setUp(self) -> None:
        self.place = Workplace(self.enterContext(tempfile.TemporaryDirectory(prefix="tikv-pitr-credentials-")))
        self.addCleanup(self.place.stop_all)
        self.bucket = self.enterContext(contextlib.closing(CountingBucket()))
        self.url = self.bucket.url.partition("&access-key")[0]
        self.cluster = Cluster(self.place, "source").start()
        self.set_environment(AWS_ACCESS_KEY_ID="id", AWS_SECRET_ACCESS_KEY="own-secret", AWS_EC2_METADATA_DISABLED="true")

    def set_environment(self, **variables: str) -> None:
        self.enterContext(mock.patch.dict(os.environ, variables))

    def serve(self, *flags: str) -> None:
        sidecar = Sidecar(self.place, self.cluster, self.url)
        self.place.spawn("sidecar", sidecar.program, "serve", "--config", sidecar.config, "-s", self.url, *flags)

    def status(self) -> str:
        return str(self.place.tikv_pitr("status", "-u", self.cluster.pd, "--verbose", ends=range(256)))

    def task(self) -> bytes:
        return etcd.read_folder(TxnClient(self.cluster.pd), "/tidb/br-stream/info")["/tidb/br-stream/info/demo"]

    def test_status_warns_of_keys_that_the_task_does_not_get(self) -> None:
        Sidecar(self.place, self.cluster, self.bucket.url).log_start()
        self.serve()
        wait_until("`status` names the flag", 600, lambda: f"restart `serve` with `{SEND}`" in self.status())
        self.assertNotIn(b"own-secret", self.task())

    def test_a_task_without_keys_gets_permanent_ones_on_request(self) -> None:
        Sidecar(self.place, self.cluster, self.url).log_start()
        self.serve(SEND)
        wait_until("the task has the keys", 600, lambda: b"own-secret" in self.task())

    def test_a_task_that_works_without_keys_gets_none_that_expire(self) -> None:
        Sidecar(self.place, self.cluster, self.url).log_start()
        self.set_environment(AWS_SESSION_TOKEN="token")
        self.serve(SEND)
        self.check_withheld(b"own-secret")

    def test_a_task_that_sidecars_write_does_not_get_the_keys_of_a_url(self) -> None:
        Sidecar(self.place, self.cluster, self.url).log_start()
        config = self.place.path("spare.toml")
        config.write_text(f'pd-endpoints = ["{self.cluster.pd}"]\nsource = "builtin"\nstatus-addr = "127.0.0.1:0"\n')
        self.place.spawn("sidecar", Sidecar.program, "serve", "--config", config, "-s", self.bucket.url)
        self.check_withheld(b"dummy")

    def check_withheld(self, secret: bytes) -> None:
        log = self.place.path("sidecar.log")
        wait_until("`serve` has decided", 600, lambda: "gets no credentials" in log.read_text() or secret in self.task())
        self.assertNotIn(secret, self.task())
