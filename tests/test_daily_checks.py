"""The daily share of the keys that `serve` restores and compares. `interop/tikv/against_daily_checks.py` runs these tests on a real store."""

import unittest

from harness.import_client import encode_key
from harness.job_tests import WithCluster, flip_bit
from harness.months import DAY_SECONDS
from harness.protected_cluster import SUMMARIZED, TABLE, TAKEN
from harness.tidb_imitation import commit_unlogged, row_key, row_value


class Checks(WithCluster):
    def test_a_round_reads_the_snapshot_once_and_compares_every_key(self) -> None:
        it = self.it
        self.load_parts(3)
        it.protect()
        self.wait_for_job("the summary", lambda: it.logged(SUMMARIZED))
        while not self.round()["shares"] or self.round()["next_key"] is not None:
            self.check_next_share()

        self.assertEqual((it.logged("a share of the keys was checked"), it.logged(TAKEN)), (3, 1))
        # Once for the summary, and once for the round.
        self.assertAlmostEqual(it.bucket.counts["read data"] / it.snapshot_bytes, 2, delta=0.2)
        first_day = range(self.round()["began"], self.round()["began"] + (DAY_SECONDS * 1000 << 18))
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
            self.assertLess(self.round()["shares"], 6)
            self.check_next_share()

        self.assertIn("differ from the cluster", self.verify(lost).stderr)
        # Only the audit of the snapshot can date the commit.
        self.wait_for_job("the audit", lambda: self.catalog()["audit"].get("differed"))
        self.assertEqual((it.logged(TAKEN), self.verify(lost).returncode), (2, 23))
        it.check_restores()

    def test_a_flipped_bit_in_the_only_snapshot_is_found_with_its_share_and_causes_another(self) -> None:
        it = self.it
        it.expects_errors = True
        self.load_parts(2)
        it.protect()
        self.wait_for_job("the summary and the first share", lambda: it.logged(SUMMARIZED) and self.round()["shares"])
        # The second region belongs to the fourth share.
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
        self.wait_for_job("the summary and the first share", lambda: it.logged(SUMMARIZED) and self.round()["shares"])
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


if __name__ == "__main__":
    unittest.main()
