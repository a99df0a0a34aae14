"""Two `serve` processes share a job through the etcd of a real PD, whose region sizes `check` uses."""

import contextlib
import pathlib
import random
import subprocess
import tempfile
import unittest

from harness.counting_bucket import CountingBucket
from harness.etcd import read_folder
from harness.parts import Cluster
from harness.protected_cluster import NO_CPU_LIMIT, SUMMARIZED
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, START_SECONDS, TARGET, Workplace, wait_until

PARTS = 3
# Together they exceed the least size of a part.
ROWS, ROW_BYTES = 9, 1 << 20


class SharedJobs(unittest.TestCase):
    def setUp(self) -> None:
        self.place = Workplace(pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(prefix="tikv-pitr-shared-"))))
        self.bucket = self.enterContext(contextlib.closing(CountingBucket()))
        self.addCleanup(self.place.stop_all)
        self.cluster = Cluster(self.place, "source", real_pd=True).start()
        self.client = TxnClient(self.cluster.pd)

    def serve(self, name: str, *flags: str) -> None:
        command = TARGET / "tikv-pitr", "serve", "-u", self.cluster.pd, "--status-addr", "127.0.0.1:0", f"--set={NO_CPU_LIMIT}", *flags
        self.bucket.clients[name] = self.place.spawn(name, *command).pid

    def check(self, *flags: object) -> str:
        words = [str(word) for word in (TARGET / "tikv-pitr", "check", "-u", self.cluster.pd, *flags)]
        return subprocess.run(words, capture_output=True, text=True, timeout=ANSWER_SECONDS).stdout

    def work_keys(self, kind: str) -> list[str]:
        return [key for key in read_folder(self.client, "/tikv-pitr/v1/work") if f"/{kind}/" in key]

    def test_a_helper_does_the_other_parts_and_check_judges_the_rate_limit(self) -> None:
        for part in range(PARTS):
            self.client.call("SplitRegion", b"%d" % part, split_keys=[b"%d" % part])
            for row in range(ROWS):
                self.client.begin().put_together([b"%d-%d" % (part, row)], [random.randbytes(ROW_BYTES // 8).ljust(ROW_BYTES)])

        self.bucket.held.add("serve")
        self.serve("serve", "-s", self.bucket.url, "--send-credentials-to-tikv", "--store-address", self.cluster.store, "--set=snapshot-rate-limit=1GiB")
        self.serve("helper", "--set=coordinator=false")
        wait_until("the helper has done its parts", START_SECONDS, lambda: len(self.work_keys("done")) >= PARTS - 1)
        self.assertEqual(len(self.work_keys("offers")), 2)
        self.bucket.held.clear()
        wait_until("the summary", START_SECONDS, lambda: SUMMARIZED in self.place.path("serve.log").read_text())
        self.assertEqual(self.work_keys("sets"), [])

        self.assertRegex(self.check(), r"OK +snapshot rate")
        file = self.place.path("slow.toml")
        file.write_text(f'pd-endpoints = ["{self.cluster.pd}"]\nsnapshot-rate-limit = "10B"\n')
        wait_until("PD knows the sizes", START_SECONDS, lambda: "raise `snapshot-rate-limit`" in self.check("--config", file))


if __name__ == "__main__":
    unittest.main()
