"""Several `serve` processes share the parts of a job."""

import signal
import unittest

from harness.etcd import read_folder
from harness.job_tests import WithCluster, flip_bit
from harness.protected_cluster import CONFIRMED, SUMMARIZED
from harness.workplace import end

WORK = "/tikv-pitr/v1/work"


class WithHeldJob(WithCluster):
    """`serve` hangs in its first part of the summary."""

    PARTS = 4

    def serve_flags(self) -> tuple[str, ...]:
        return ()

    def setUp(self) -> None:
        super().setUp()
        self.load_parts(self.PARTS)
        self.it.bucket.held.add("serve")
        self.it.protect(*self.serve_flags())
        self.wait_for_job("serve has taken a part", lambda: self.keys("summaries", "taken"))

    def keys(self, job: str, kind: str) -> list[str]:
        return [key for key in read_folder(self.it.client, f"{WORK}/sets") if f"-{job}/" in key and f"/{kind}/" in key]


class Sharing(WithHeldJob):
    def test_a_restarted_job_repeats_only_its_unfinished_part(self) -> None:
        it = self.it
        helper = it.start_helper("serve-helper")
        it.wait("the other parts", lambda: len(self.keys("summaries", "done")) == self.PARTS - 1)
        self.assertEqual(read_folder(it.client, "/tikv-pitr/v1/resumable"), {})
        self.assertEqual(read_folder(it.client, "/tidb/brie/import"), {})
        end(helper, signal.SIGTERM)
        self.assertEqual(helper.returncode, 0)

        end(it.serve, signal.SIGKILL)
        # Without the checks, the summary is the only reader. They are reported as overdue.
        it.expects_errors = True
        flags = "-s", it.bucket.url, "--store-address", it.cluster.store, "--set=verify-restore-interval=0s", "--set=claim-renewal=1s"
        it.serve = it.spawn("serve-again", ["log-backup.max-flush-interval=1s"], *flags)
        self.wait_for_job("the summary", lambda: SUMMARIZED in it.place.path("serve-again.log").read_text())
        self.assertAlmostEqual(it.bucket.read_by["serve-again"] / it.snapshot_bytes, 1 / self.PARTS, delta=0.05)
        self.assertEqual(self.keys("summaries", "part"), [])

    def test_the_part_of_a_killed_helper_is_repeated_and_the_audit_confirms_the_log(self) -> None:
        it = self.it
        it.bucket.held.add("serve-helper")
        helper = it.start_helper("serve-helper")
        it.wait("the helper has taken a part", lambda: "serve-helper" in it.bucket.waiting)
        end(helper, signal.SIGKILL)
        it.start_helper("serve-other")
        it.wait("the other parts", lambda: len(self.keys("summaries", "done")) >= self.PARTS - 2)
        it.bucket.held.clear()
        self.wait_for_job("the summary", lambda: it.logged(SUMMARIZED))

        it.write(range(0, it.rows, it.region_rows))
        it.take_snapshot()
        self.wait_for_job("the audit", lambda: it.logged(CONFIRMED))
        it.check_restores()

    def test_damage_that_a_helper_cannot_record_is_recorded_by_the_owner_of_the_job(self) -> None:
        it = self.it
        it.expects_errors = True
        files = {path: data for path, data in it.bucket.contents("bases/").items() if path.endswith("write.sst")}
        for path, data in files.items():
            it.bucket.replace(path, flip_bit(data, 50))
        it.bucket.refuses_snapshots = True
        it.bucket.read_only.add("reader")
        it.start_helper("reader")
        it.wait("the helper has met the damage", lambda: "SHA-256" in it.place.path("reader.log").read_text())
        self.assertEqual((self.keys("summaries", "done"), self.catalog().get("damage", [])), ([], []))

        it.bucket.held.clear()
        self.wait_for_job("the damage", lambda: self.catalog().get("damage"))
        self.wait_for_job("the status", lambda: "protected: no" in self.status())


class Encrypted(WithHeldJob):
    PARTS = 3

    def serve_flags(self) -> tuple[str, ...]:
        self.key_file = self.it.place.path("master-key")
        self.key_file.write_text(32 * "5a")
        self.key = "--master-key", f"local://{self.key_file}"
        return self.key

    def test_a_helper_without_the_key_records_nothing_and_one_with_it_does_the_parts(self) -> None:
        it = self.it
        it.expects_errors = True
        it.wait("serve has its key", lambda: "serve" in it.bucket.waiting)
        # The task names this file.
        hidden = self.key_file.rename(it.place.path("hidden-key"))
        keyless = it.start_helper("keyless")
        it.wait("the refusal", lambda: "left to other processes" in it.place.path("keyless.log").read_text())
        self.assertEqual(self.keys("summaries", "done"), [])

        end(keyless, signal.SIGTERM)
        hidden.rename(self.key_file)
        it.start_helper("serve-helper")
        it.wait("the other parts", lambda: len(self.keys("summaries", "done")) == self.PARTS - 1)
        it.bucket.held.clear()
        self.wait_for_job("the summary", lambda: it.logged(SUMMARIZED))
        self.assertEqual(self.catalog().get("damage", []), [])
        it.json("verify", "data", "-s", it.bucket.url, *self.key)


if __name__ == "__main__":
    unittest.main()
