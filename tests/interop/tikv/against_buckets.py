"""TiKV's own log in a bucket: nothing stops the deletion of expired data for ever, and new keys leave no gap.

The retention job deletes nothing in the first hour of this machine's clock. `log truncate` runs the same sweep, so it stands in."""

import concurrent.futures
import json
import pathlib
import signal
import threading
import unittest
from typing import Any

from harness.import_client import new
from harness.standby import Standby
from harness.workplace import end
from interop.launchers.programs import program
from interop.tikv.bucket_deployment import ARCHIVE, BACKUPS, BucketDeployment, BucketProxy
from interop.tikv.deployment import LIMIT, SETTINGS
from interop.tikv.shared_deployment import WithSharedDeployment

LOCK = "truncating.lock"


class Buckets(WithSharedDeployment):
    deployment_type = BucketDeployment
    it: BucketDeployment

    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        program("minio")

    def expire(self) -> tuple[set[pathlib.Path], int]:
        """Returns new log files, and a later time that does not need them."""
        it = self.it
        known = it.log_files()
        it.log("expired")
        expired = it.log_files() - known
        self.assertTrue(expired, f"no new log file in {it.archive}")

        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        return expired, it.log("retained")

    def assert_truncates(self, url: str, expired: set[pathlib.Path], until: int) -> None:
        report = self.assert_exit(0, "log", "truncate", "-s", url, "--until", until, "--yes")
        self.assertEqual(expired & self.it.log_files(), set(), report)
        self.assert_exact(until)

    def pins(self) -> set[str]:
        return {pin["name"] for pin in json.loads(self.it.place.tikv_pitr("keep", "-s", self.it.url, "--json"))["held"]}

    def release_pins(self) -> None:
        for name in self.pins():
            self.it.place.tikv_pitr("release", name, "-s", self.it.url)

    def test_a_standby_that_moves_its_pin_during_a_truncation_does_not_stop_it(self) -> None:
        it = self.it
        expired, until = self.expire()
        self.addCleanup(self.release_pins)
        standby = Standby(it.place, self.start_playground(), it.url)
        # A follower pins its position when it starts, and then every 200 intervals.
        follower = self.follow(standby, "--interval", "1s")
        self.wait_for_standby(standby, until)
        it.wait("the standby has a pin", self.pins)
        self.wait_for_standby(standby, it.log("after-pin"))
        end(follower, signal.SIGTERM)
        planned_with = self.pins()

        has_planned, has_moved = threading.Event(), threading.Event()

        def delay_lock(method: str, target: str) -> None:
            if LOCK in target:
                has_planned.set()
                has_moved.wait(LIMIT)

        proxy = BucketProxy(it.minio.addr)
        self.addCleanup(proxy.close)
        with proxy.applying(delay_lock), concurrent.futures.ThreadPoolExecutor() as threads:
            truncation = threads.submit(self.assert_truncates, it.url_of(ARCHIVE, proxy), expired, until)
            try:
                it.wait("the truncation has its plan", lambda: has_planned.is_set() or truncation.done())
                self.follow(standby, "--interval", "1s")
                it.wait("the pin moves", lambda: self.pins() - planned_with)
            finally:
                has_moved.set()
            truncation.result()

        self.assertTrue(has_planned.is_set(), "the truncation was not delayed")
        self.wait_for_standby(standby, it.log("after-truncation"))

    def test_a_full_bucket_can_be_truncated_and_the_log_continues(self) -> None:
        it = self.it
        expired, until = self.expire()
        data = it.log_files() | set(it.archive.glob("bases/**/*.sst"))

        def full_until_data_is_deleted(method: str, target: str) -> str | None:
            return "QuotaExceeded" if method == "PUT" and all(file.exists() for file in data) else None

        with it.bucket.applying(full_until_data_is_deleted):
            while_full = it.write("while-full")
            it.wait("a flush of TiKV is refused", lambda: any(".log" in target for target in it.bucket.refused))
            self.assert_truncates(it.url, expired, until)
            self.assertTrue(any(LOCK in target for target in it.bucket.refused), it.bucket.refused)

            it.wait_archived(while_full)
        self.assert_exact(while_full)

    def test_denied_deletions_are_reported_and_leave_no_lock(self) -> None:
        it = self.it
        expired, until = self.expire()
        # After a success, the job would wait for an hour.
        it.stop_serve()

        with it.bucket.applying(lambda method, _: "AccessDenied" if method == "DELETE" else None):
            it.start_serve()
            self.assert_exit(12, "log", "truncate", "-s", it.url, "--until", until, "--yes", says="refuses to delete objects")
            self.assertIn("nothing can be deleted in the storage", it.run("check", "-u", it.pd, "-s", it.url)[1])

            self.addCleanup(self.release_pins)
            self.assert_exit(0, "keep", "audit", "-s", it.url, "--at", until)
            self.assertEqual(self.pins(), {"audit"})

            it.wait_status("the job retention is overdue")
            self.assertIn("refuses to delete objects", it.status())
            self.assertEqual(list(it.archive.glob(f"{LOCK}*")), [])
            self.assert_exact(it.log("while-denied"))

        self.assert_truncates(it.url, expired, until)

    def test_an_archive_below_the_full_backups_of_br_is_truncated(self) -> None:
        it = self.it
        it.stop_serve()
        self.addCleanup(self.release_pins)
        self.addCleanup(it.stop_serve)
        it.start_serve((*SETTINGS, f"br-backups={it.url_of(BACKUPS, it.bucket)}"))

        def window() -> Any:
            status = json.loads(it.place.tikv_pitr("status", "-u", it.pd, "--json", ends=(0, 21)))
            return status["tasks"][0].get("br") or {}

        # The snapshots of the archive are no full backups.
        it.wait_status("has no full backup")
        expired, until = self.expire()

        backed_up = it.client.now()
        meta = new("backup.BackupMeta", cluster_id=it.client.cluster_id, end_version=backed_up)
        it.minio.send("s3", "PUT", f"/{it.minio.BUCKET}/{BACKUPS}/monday/backupmeta", "", meta.SerializeToString())
        it.wait("status offers the full backup", lambda: [period["from"]["tso"] for period in window().get("periods", [])] == [backed_up])

        self.assert_truncates(it.url, expired, until)

    def test_the_log_continues_without_a_gap_after_a_restart_with_rotated_keys(self) -> None:
        it = self.it
        it.log("old-keys")
        it.rotate_keys()
        refused = it.write("refused-keys")
        it.stop_serve()

        it.start_serve()
        at = it.log("new-keys")
        it.wait_protected()
        self.assert_exact(refused)
        self.assert_exact(at)
        self.assert_exit(0, "gaps", "-s", it.url)


if __name__ == "__main__":
    unittest.main()
