"""When `serve` takes snapshots by default, and how fast."""

import signal
import time
import unittest

from harness.job_tests import WithCluster, flip_bit
from harness.months import DAY_SECONDS
from harness.protected_cluster import CONFIRMED, TAKEN, checkpoint
from harness.workplace import end


class Schedule(WithCluster):
    def test_a_snapshot_is_taken_when_the_log_has_a_fifth_of_the_data_but_at_most_daily(self) -> None:
        it = self.it
        it.load(8000, 2, 1000, 1000)
        it.protect()
        it.write(range(1200))
        for _ in range(2):
            it.advance(DAY_SECONDS)
            it.wait_archived()
            self.wait_for_job("the log is read back", lambda: self.evidence().get("log_read_until", 0) >> 18 > (it.client.now() >> 18) - DAY_SECONDS * 1000)
        self.assertEqual(it.logged(TAKEN), 1)
        self.assertIn("by need, at least every 7d", self.status())

        for taken in 2, 3:
            it.write(range(2000))
            it.wait_archived()
            it.advance(DAY_SECONDS if taken == 3 else 3600)
            self.wait_for_job("the snapshot", lambda taken=taken: it.logged(TAKEN) == taken)  # type: ignore[misc]
        _, second, third = (entry["at"] >> 18 for entry in self.catalog()["snapshots"])
        self.assertGreaterEqual(third - second, DAY_SECONDS * 1000)

    def test_an_archive_without_a_recorded_schedule_gets_the_default_and_a_setting_changes_it(self) -> None:
        it = self.it
        it.load(10, 1, 100, 100)
        it.json("log", "start", "-u", it.cluster.pd, "-s", it.bucket.url, "--task-name", "released")
        it.protect()
        self.wait_for_job("the default", lambda: "by need, at least every 7d" in self.status())

        self.restart("--set=snapshot-interval=6h")
        self.wait_for_job("the setting", lambda: "; every 6h" in self.status())

    def test_a_shorter_period_frees_a_full_storage_although_only_one_snapshot_remains(self) -> None:
        it = self.it
        it.expects_errors = True
        it.load(400, 2, 1000, 1000)
        it.protect()
        (first,) = self.catalog()["snapshots"]
        it.advance(3 * DAY_SECONDS)
        it.take_snapshot()
        self.wait_for_job("the audit", lambda: it.logged(CONFIRMED))
        it.advance(2 * DAY_SECONDS)
        it.wait_archived()
        end(it.serve, signal.SIGTERM)

        it.bucket.quota = sum(map(len, it.bucket.contents().values())) - it.snapshot_bytes // 4
        it.retention_days = 1
        it.advance(2 * 3600)
        stalled = it.client.now()
        it.start_serve()
        self.wait_for_job("the log continues", lambda: checkpoint(it.bucket) >= stalled)
        self.assertEqual([path for path in it.bucket.contents(first["folder"]) if path.endswith(".sst")], [])
        it.bucket.quota = None
        self.wait_for_job("the stored period", lambda: self.catalog()["promises"]["retention_seconds"] == DAY_SECONDS)
        it.check_restores()

    def test_a_shorter_period_deletes_nothing_until_the_command_of_status_confirms_it(self) -> None:
        it = self.it
        it.expects_errors = True
        it.load(20, 1, 1000, 250)
        it.protect("--copy-to", it.copy.url)
        self.wait_for_job("the promises", lambda: self.catalog().get("promises", {}).keys() >= {"retention_seconds", "copies"})
        for _ in range(3):
            self.pass_days(1)
            it.take_snapshot()
        self.pass_days(1)
        snapshots = self.catalog()["snapshots"]

        it.retention_days = 1
        self.restart()
        self.wait_for_job("the refusal", lambda: "records a retention period of 7d" in self.status())
        status = self.status()
        self.assertIn("protected: no", status)
        self.assertIn("--until -1d --shorten-policy --yes", status)
        self.assertIn("no `serve` maintains the second copy", status)
        self.assertEqual(self.catalog()["snapshots"][: len(snapshots)], snapshots)

        it.json("log", "truncate", "-s", it.bucket.url, "--until", "-1d", "--shorten-policy", "--yes")
        (copy,) = self.catalog()["promises"]["copies"]
        it.json("release", copy, "-s", it.bucket.url)
        self.wait_for_job("the protection", lambda: "protected: yes" in self.status())
        self.assertNotIn("second copy", self.status())
        self.assertEqual(self.catalog()["promises"]["retention_seconds"], DAY_SECONDS)

    def test_two_intact_snapshots_remain_although_a_damaged_state_makes_retention_plan_again(self) -> None:
        it = self.it
        it.expects_errors = True
        it.retention_days = None
        it.load(20, 1, 1000, 250)
        it.protect()
        it.write(range(20))
        named = it.wait_archived()
        it.json("keep", "named", "--only", "--at", named, "-s", it.bucket.url)
        for seconds in 60, 60, 4 * 3600:
            it.advance(seconds)
            it.write(range(20))
            it.wait_archived()
            it.take_snapshot()
        _, *expected, newest = self.catalog()["snapshots"]
        self.wait_for_job("the audits", lambda: self.evidence().get("examined") == newest["at"])
        end(it.serve, signal.SIGTERM)

        files = {path: data for path, data in it.bucket.contents().items() if path.endswith(".sst")}
        it.bucket.delete(next(path for path in files if path.startswith(newest["folder"])))
        of_state = next(path for path in files if path.startswith("tikv-pitr/states/"))
        it.bucket.replace(of_state, flip_bit(files[of_state], 50))
        it.bucket.refuses_snapshots = True
        it.serve = it.spawn("serve", it.settings, "-s", it.bucket.url, "--retention", "1h", *it.source_flags())

        self.wait_for_job("the deletion", lambda: it.logged("retention period was deleted"))
        self.assertEqual([entry["at"] for entry in self.catalog()["snapshots"][:2]], [entry["at"] for entry in expected])
        it.wait("the reason", lambda: it.logged("one of the two newest"))

    def test_the_rate_limit_reaches_the_store(self) -> None:
        it = self.it
        it.load(200, 1, 1000, 1000)
        began = time.monotonic()
        it.protect("--set=snapshot-rate-limit=64KiB")
        # Only a lower bound, which a busy machine cannot violate.
        self.assertGreater(time.monotonic() - began, it.snapshot_bytes / (64 << 10))


if __name__ == "__main__":
    unittest.main()
