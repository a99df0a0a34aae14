"""The daily share of the keys that `serve` restores and compares. `interop/tikv/against_daily_checks.py` runs these tests on a real store."""

import signal
import time
import unittest

from harness.import_client import encode_key
from harness.job_tests import WithCluster, flip_bit
from harness.months import DAY_SECONDS
from harness.protected_cluster import CONFIRMED, SMALL_STEP, SUMMARIZED, TABLE, TAKEN
from harness.tidb_imitation import commit_unlogged, row_key, row_value
from harness.workplace import end

METAS = "v1/backupmeta/"


class Checks(WithCluster):
    def test_a_round_reads_the_snapshot_once_and_compares_every_key(self) -> None:
        it = self.it
        self.load_parts(3)
        it.protect()
        self.wait_for_job("the summary", lambda: it.logged(SUMMARIZED))
        while self.shares() < 3:
            self.check_next_share(3)

        self.assertEqual((self.shares(), it.logged(TAKEN)), (3, 1))
        # Once for the summary, and once for the round.
        self.assertAlmostEqual(it.bucket.counts["read data"] / it.snapshot_bytes, 2, delta=0.2)
        first = self.catalog()["snapshots"][0]["at"]
        first_day = range(first, first + (DAY_SECONDS * 1000 << 18))
        self.assertIn(self.task()["oldest_checks"]["compared"]["tso"], first_day)
        self.assertIn("oldest check", self.status())

    def test_a_hidden_commit_is_found_with_its_share_and_causes_a_snapshot(self) -> None:
        it = self.it
        it.expects_errors = True
        self.load_parts(2)
        it.protect()
        hidden = row_key(TABLE, it.rows - 1)
        commit_unlogged(it.client, {hidden: row_value(b"hidden")})
        lost = it.wait_archived()
        while not self.catalog().get("findings"):
            self.assertLess(self.shares(), 3)
            self.check_next_share(2)

        self.assertIn("differ from the cluster", self.verify(lost).stderr)
        # Only the audit of the snapshot can date the commit.
        self.wait_for_job("the audit", lambda: self.evidence().get("differed"))
        self.assertEqual((it.logged(TAKEN), self.verify(lost).returncode), (2, 23))
        it.check_restores()

    def test_a_flipped_bit_in_the_only_snapshot_is_found_with_its_share_and_causes_another(self) -> None:
        it = self.it
        it.expects_errors = True
        self.load_parts(2)
        it.protect()
        self.wait_for_job("the summary and the first share", lambda: it.logged(SUMMARIZED) and self.shares())
        # The share of the second region is due after three days.
        files = {path: data for path, data in it.bucket.contents("bases/").items() if path.endswith("default.sst")}
        region = it.client.ask_pd("GetRegion", region_key=encode_key(row_key(TABLE, it.rows - 1))).region.id
        name, data = max((path, data) for path, data in files.items() if path.rpartition("/")[2].startswith(f"{region}_"))
        it.bucket.replace(name, flip_bit(data, 5000))
        it.advance(3 * DAY_SECONDS)

        self.wait_for_job("the snapshot", lambda: it.logged(TAKEN) > 1)
        self.assertLess(it.seconds, 5 * DAY_SECONDS)
        self.assertEqual([damage["object"] for damage in self.catalog()["damage"]], [name])
        it.check_restores()

    def test_a_flipped_bit_in_a_new_log_file_is_found_within_a_day_and_causes_a_snapshot(self) -> None:
        it = self.it
        it.expects_errors = True
        self.load_parts(2)
        it.protect()
        self.wait_for_job("the summary and the first share", lambda: it.logged(SUMMARIZED) and self.shares())
        # The share of this row is not due for three days.
        it.write([it.rows - 1])
        it.wait_archived()
        files = {path: data for path, data in it.bucket.contents("v1/").items() if path.endswith(".log")}
        name = max(files, key=lambda path: len(files[path]))
        it.bucket.replace(name, flip_bit(files[name], len(files[name]) // 2))
        written = it.seconds
        it.advance(DAY_SECONDS * 3 // 5)
        it.wait_archived()

        self.wait_for_job("the damage", lambda: self.catalog().get("damage"))
        self.assertLess(it.seconds - written, DAY_SECONDS)
        self.assertEqual([damage["object"] for damage in self.catalog()["damage"]], [name])
        self.wait_for_job("the snapshot", lambda: it.logged(TAKEN) > 1)
        it.check_restores()

    def test_an_unreadable_file_of_the_only_snapshot_ends_the_protection_and_causes_another(self) -> None:
        it = self.it
        it.expects_errors = True
        it.load(20, 1, 1000, 250)
        it.protect()
        self.wait_for_job("the summary and the first share", lambda: it.logged(SUMMARIZED) and self.shares())
        it.bucket.refuses_snapshots = True
        it.bucket.unreadable = {path for path in it.bucket.contents("bases/") if path.endswith("write.sst")}
        self.pass_days(6)

        self.wait_for_job("the damage", lambda: self.catalog().get("damage"))
        self.assertLessEqual({damage["object"] for damage in self.catalog()["damage"]}, it.bucket.unreadable)
        self.assertIn("protected: no", self.status())
        it.bucket.refuses_snapshots = False
        self.wait_for_job("the snapshot", lambda: it.logged(TAKEN) > 1)
        self.wait_for_job("the test of the new snapshot", lambda: self.evidence()["restore"]["outcome"] == "passed")
        it.check_restores()

    def test_an_unreadable_old_snapshot_leaves_its_log_unproven_until_it_is_back(self) -> None:
        it = self.it
        it.expects_errors = True
        it.load(20, 1, 1000, 250)
        it.protect()
        self.wait_for_job("the summary and the first share", lambda: it.logged(SUMMARIZED) and self.shares())
        it.bucket.unreadable = {path for path in it.bucket.contents("bases/") if path.endswith("write.sst")}
        it.write(range(20))
        between = it.wait_archived()
        it.take_snapshot()

        self.wait_for_job("the audit", lambda: self.catalog().get("findings"))
        self.assertEqual([finding["kind"] for finding in self.catalog()["findings"]], ["uncompared"])
        it.bucket.unreadable = set()
        self.wait_for_job("the repeated audit", lambda: not self.catalog()["findings"])
        self.assertEqual((self.catalog()["damage"], self.verify(between).returncode), ([], 0))

    def test_a_snapshot_that_is_unreadable_at_its_audit_is_audited_when_it_is_back(self) -> None:
        it = self.it
        it.expects_errors = True
        it.load(20, 1, 1000, 250)
        it.protect()
        self.wait_for_job("the summary and the first share", lambda: it.logged(SUMMARIZED) and self.shares())
        end(it.serve, signal.SIGTERM)
        known = it.bucket.contents("bases/")
        it.take_snapshot()
        it.bucket.unreadable = {path for path in it.bucket.contents("bases/") if path.endswith("write.sst") and path not in known}
        it.bucket.refuses_snapshots = True
        it.start_serve()
        self.wait_for_job("the damage", lambda: self.catalog().get("damage"))
        it.step(SMALL_STEP)

        it.bucket.unreadable = set()
        self.wait_for_job("the audit", lambda: it.logged(CONFIRMED))

    def test_an_unreadable_old_snapshot_stops_neither_audits_nor_retention(self) -> None:
        it = self.it
        it.expects_errors = True
        it.retention_days = 1
        it.load(20, 1, 1000, 250)
        it.protect()
        self.wait_for_job("the summary", lambda: it.logged(SUMMARIZED))
        it.bucket.unreadable = {path for path in it.bucket.contents("bases/") if path.endswith("write.sst")}

        for taken in 2, 3, 4:
            it.write(range(20))
            self.pass_days(1)
            self.wait_for_job("the snapshot", lambda taken=taken: it.logged(TAKEN) >= taken)  # type: ignore[misc]
        self.wait_for_job("an audit", lambda: it.logged(CONFIRMED))
        # Nothing expires before the clock of the machine agrees, and that of a real PD can only be set ahead of it.
        if it.client.now() >> 18 < time.time() * 1000:
            self.wait_for_job("the deletion", lambda: not it.bucket.unreadable & it.bucket.contents("bases/").keys())
        it.check_restores()

    def test_a_damaged_meta_costs_no_earlier_time(self) -> None:
        it = self.it
        it.expects_errors = True
        it.load(20, 1, 1000, 250)
        it.protect()
        it.write(range(20))
        earlier = it.wait_archived()
        it.advance(60)
        it.wait_archived()
        known = it.bucket.contents(METAS)
        # A sidecar writes metas without records. TiKV does not, so its next meta has some.
        if not it.source_flags():
            it.write([0])
        it.advance(3600)
        it.wait_archived()
        it.wait("a new meta", lambda: it.bucket.contents(METAS).keys() - known.keys())
        end(it.serve, signal.SIGTERM)
        name, data = min(item for item in it.bucket.contents(METAS).items() if item[0] not in known)
        it.bucket.replace(name, flip_bit(data, 0))

        self.assertEqual(self.command("verify", "data", "-s", it.bucket.url).returncode, 20)
        first_period = self.task()["verdict"]["periods"][0]
        self.assertGreaterEqual(first_period["to"]["tso"], earlier)
        self.assertEqual(self.verify(earlier).returncode, 0)


if __name__ == "__main__":
    unittest.main()
