"""The audit of the log raises no alarm for what TiDB does past every log."""

import unittest

from harness.workplace import wait_until
from interop.launchers.programs import program
from interop.tidb.guide import SECONDS, Guide
from interop.tikv.against_audit import advance_clock
from interop.tikv.against_tikv import WithTikv

TABLES = "dropped", "truncated", "indexed"


class Audit(WithTikv):
    def test_dropped_tables_and_ingested_indexes_are_no_difference(self) -> None:
        program("tidb"), program("br")
        guide = Guide(self.place, has_sidecar=True)
        rows = ", ".join(f"({number}, {number})" for number in range(500))
        for table in TABLES:
            guide.source.sql(f"CREATE TABLE test.{table} (id INT PRIMARY KEY, n INT); INSERT INTO test.{table} VALUES {rows}")
        guide.wait_for_schema_check()
        self.assert_confirmed(guide)

        guide.source.sql("DROP TABLE test.dropped; TRUNCATE TABLE test.truncated; ALTER TABLE test.indexed ADD INDEX (n)")
        guide.wait_for_schema_check()
        self.assert_confirmed(guide)

    def assert_confirmed(self, guide: Guide) -> None:
        began = guide.client.now()
        self.place.tikv_pitr("snapshot", "create", "-u", guide.source.pd)

        def is_compared() -> bool:
            advance_clock(guide.source.pd, guide.client.now())
            now = guide.client.now()
            wait_until("the checkpoint", SECONDS, lambda: guide.task()["checkpoint"] >= now)
            task = guide.task()
            self.assertIsNone(task.get("difference"))
            return bool(task.get("confirmed_at", {}).get("tso", 0) >= began)

        wait_until("the audit", 300, is_compared)


if __name__ == "__main__":
    unittest.main()
