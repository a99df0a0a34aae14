"""The audit of the log raises no alarm for what TiDB does past every log."""

import json
import time
import unittest
from typing import Any

from harness.import_client import new
from harness.workplace import Failure, wait_until
from interop.launchers.programs import program
from interop.tidb.guide import SECONDS, Guide
from interop.tikv.against_audit import advance_clock
from interop.tikv.against_tikv import WithTikv

TABLES = "dropped", "truncated", "indexed"
# TiDB considers a run of its GC once a minute, and a run waits for the caches of its clients.
GC_ROUNDS, GC_ROUND_SECONDS = 3, 150


class Audit(WithTikv):
    def test_dropped_tables_and_ingested_indexes_are_no_difference(self) -> None:
        program("tidb"), program("br")
        self.guide = guide = Guide(self.place, has_sidecar=True)
        sql = guide.source.sql
        rows = ", ".join(f"({number}, {number})" for number in range(1500))
        sql("CREATE TABLE test.probe (n INT)")
        for table in TABLES:
            sql(f"CREATE TABLE test.{table} (id INT PRIMARY KEY, n INT, m INT, KEY old (m)); INSERT INTO test.{table} (id, n) VALUES {rows}")
        self.assert_confirmed()

        # Every snapshot from here on must confirm the log, including those that `serve` takes after a schema change.
        log = self.place.path("serve.log")
        offset = log.stat().st_size
        self.wait_for_tidb()
        sql("DROP TABLE test.dropped; TRUNCATE TABLE test.truncated; ALTER TABLE test.indexed ADD INDEX (n); ALTER TABLE test.indexed DROP INDEX old")
        self.assert_confirmed()

        self.destroy_dropped_ranges()
        self.assert_confirmed()
        self.assertNotIn(b"a snapshot was not compared", log.read_bytes()[offset:])

    def task(self) -> Any:
        time.sleep(1)
        return json.loads(self.place.tikv_pitr("log", "status", "-u", self.guide.source.pd, "--json", ends=(0, 21)))["tasks"][0]

    def wait_for_checkpoint(self, at: int) -> None:
        wait_until("the checkpoint", SECONDS, lambda: self.task()["checkpoint"] >= at)

    def advance_clock(self) -> None:
        advance_clock(self.guide.source.pd, self.guide.client.now())

    def wait_for_tidb(self) -> None:
        """After a jump of the clock, TiDB refuses writes until it has renewed the lease of its schema."""

        def can_write() -> bool:
            try:
                self.guide.source.sql("INSERT INTO test.probe VALUES (1)")
            except Failure:
                return False
            return True

        wait_until("TiDB accepts writes", 300, can_write)

    def pending_ranges(self) -> list[tuple[Any, ...]]:
        return self.guide.source.sql("SELECT start_key, end_key FROM mysql.gc_delete_range")

    def destroy_dropped_ranges(self) -> None:
        """TiDB's GC follows the clock of PD. If something still holds it back, its requests are sent from here."""
        for _ in range(GC_ROUNDS):
            self.advance_clock()
            deadline = time.monotonic() + GC_ROUND_SECONDS
            while time.monotonic() < deadline:
                time.sleep(5)
                self.wait_for_tidb()
                if not self.pending_ranges():
                    ((destroyed,),) = self.guide.source.sql("SELECT COUNT(*) FROM mysql.gc_delete_range_done")
                    self.assertGreaterEqual(destroyed, 3)
                    print(f"  the GC of TiDB has destroyed {destroyed} ranges", flush=True)
                    return

        client, pending = self.guide.client, self.pending_ranges()
        (store,) = client.ask_pd("GetAllStores").stores
        for start, end in pending:
            request = new("kvrpcpb.UnsafeDestroyRangeRequest", start_key=bytes.fromhex(start), end_key=bytes.fromhex(end))
            self.assertEqual(client.unary(client.store(store.id), "/tikvpb.Tikv/UnsafeDestroyRange", request).error, "")
        print(f"  the GC of TiDB is late, so the test has destroyed {len(pending)} ranges", flush=True)

    def snapshot(self) -> int | None:
        """Returns `None` if the command fails, as it may while `serve` takes a snapshot."""
        try:
            return int(json.loads(self.place.tikv_pitr("snapshot", "create", "-u", self.guide.source.pd, "--json"))["at"]["tso"])
        except Failure as failure:
            print(f"  {failure}", flush=True)
            time.sleep(5)
            return None

    def assert_confirmed(self) -> None:
        # The snapshot follows the check that notices the last schema change.
        self.wait_for_checkpoint(self.guide.client.now() + (15_000 << 18))
        at = wait_until("a snapshot", 120, self.snapshot)

        def is_compared() -> bool:
            self.advance_clock()
            self.wait_for_checkpoint(self.guide.client.now())
            time.sleep(10)
            task = self.task()
            self.assertIsNone(task.get("difference"))
            return bool(task.get("confirmed_at", {}).get("tso", 0) >= at)

        wait_until("the audit", 600, is_compared)


if __name__ == "__main__":
    unittest.main()
