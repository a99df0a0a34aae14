"""The index builds of an imitated TiDB cause no snapshot, unlike other imports."""

import unittest
from collections.abc import Callable

from harness.job_tests import WithCluster
from harness.months import DAY_SECONDS
from harness.protected_cluster import TABLE, TAKEN
from harness.tidb_imitation import Tidb, index_key, row_key, row_value

OTHER_TABLE = TABLE + 1


class IndexBuilds(WithCluster):
    def setUp(self) -> None:
        super().setUp()
        it = self.it
        it.load(20, 1, 100, 100)
        self.tidb = Tidb(it.client, it.counter, [TABLE, OTHER_TABLE])
        it.split(index_key(OTHER_TABLE, 0, 0))
        it.write(range(10), OTHER_TABLE)
        it.protect("--set=unlogged-check-interval=1s")
        self.wait_for_job("the first share", self.shares)

    def wait_until_recorded(self, change: Callable[[], object]) -> int:
        """Returns a later time that the archive has."""
        it = self.it
        it.advance(1)
        it.wait_archived()
        began = it.client.now()
        change()
        it.wait("the ingest", lambda: any(found["kind"] == "ingest" and found["to"] > began for found in self.catalog().get("unlogged", [])))
        return it.wait_archived()

    def wait_until_explained(self) -> None:
        self.it.wait("the DDL jobs are read", lambda: self.task().get("needs_index_repair"))

    def pass_round(self) -> None:
        began = self.it.wait_archived()
        self.pass_days(6)
        self.wait_for_job("a check of all keys", lambda: self.oldest_restore() > began)

    def test_an_index_build_causes_no_snapshot_and_restores_print_its_sql(self) -> None:
        for _ in range(2):
            built = self.wait_until_recorded(lambda: self.tidb.add_index(OTHER_TABLE, range(10)))
        self.wait_until_explained()
        self.pass_round()

        self.assertEqual((self.it.logged(TAKEN), self.catalog().get("findings")), (1, []))
        self.assertIn("TiDB has built indexes", self.status())
        self.assertEqual([run for run in self.task()["verifications"] if run["moment"]["tso"] >= built], [])
        restored = self.restore(built)
        self.assertEqual(restored.returncode, 23, restored.stderr)
        for index in "i1", "i2":
            self.assertIn(f"DROP INDEX `{index}`", restored.stdout + restored.stderr)

    def test_an_index_build_causes_a_snapshot_if_a_standby_may_follow_a_copy(self) -> None:
        self.restart("--set=unlogged-check-interval=1s", "--copy-to", self.it.copy.url)
        self.wait_for_job("the recorded copy", lambda: self.catalog()["promises"].get("copies"))
        built = self.wait_until_recorded(lambda: self.tidb.add_index(OTHER_TABLE, range(10)))
        self.wait_for_job("the snapshot", lambda: self.catalog()["snapshots"][-1]["at"] > self.catalog()["unlogged"][-1]["to"])
        self.assertLess((self.catalog()["snapshots"][-1]["at"] - built) >> 18, DAY_SECONDS * 1000)

    def test_an_import_outside_a_ddl_job_causes_a_snapshot(self) -> None:
        self.wait_until_recorded(lambda: self.tidb.add_index(OTHER_TABLE, range(10)))
        self.wait_until_explained()
        self.wait_until_recorded(lambda: self.tidb.ingest({row_key(TABLE, 999): row_value(b"imported")}))
        self.wait_for_job("the snapshot", lambda: self.it.logged(TAKEN) == 2)
        self.assertLess(self.it.seconds, 5 * DAY_SECONDS)
        self.it.check_restores()

    def test_an_import_into_another_table_during_an_index_build_is_found_by_the_comparison(self) -> None:
        def build_and_import() -> None:
            job = self.tidb.begin_add_index(OTHER_TABLE, range(10))
            self.tidb.ingest({row_key(TABLE, 999): row_value(b"imported")})
            self.tidb.finish(job)

        self.it.expects_errors = True
        imported = self.wait_until_recorded(build_and_import)
        self.wait_until_explained()
        self.assertEqual(self.restore(imported).returncode, 23)
        self.pass_round()

        self.assertEqual({finding["start"] for finding in self.catalog()["findings"]}, {row_key(TABLE, 999).hex()})
        self.wait_for_job("the snapshot", lambda: self.it.logged(TAKEN) == 2)
        self.it.check_restores()


if __name__ == "__main__":
    unittest.main()
