"""SQL data on real servers, restored by stock `br` and by `restore point`. PITR_UPDATE_RECORDING=1 renews the recorded calls of BR."""

import datetime
import json
import os
import re
import shutil
import unittest
from typing import Any

from harness import br_calls
from harness.workplace import say, wait_until
from interop.launchers.fleet import http
from interop.launchers.programs import program
from interop.launchers.tidb import TidbCluster
from interop.tidb.guide import TEXT, Guide
from interop.tidb.workload import COUNTERS, DATABASES, DDL, DML, TABLES, contents
from interop.tikv.against_tikv import WithTikv


class SqlData(WithTikv):
    def run_workload(self, has_sidecar: bool, *serve_flags: str) -> None:
        program("tidb"), program("br")
        self.guide = guide = Guide(self.place, has_sidecar, *serve_flags)
        guide.source.sql(TABLES.format(db=DATABASES[0]))
        guide.run("br backup full", DATE="first")
        say("the full backup is complete")
        guide.source.sql(TABLES.format(db=DATABASES[1]))
        self.in_both(DML + ";" + DDL + ";" + DML)
        self.middle = contents(guide.source), guide.client.now()
        say("the DDL statements are complete")
        guide.source.sql("DELETE FROM shop_old.changed; DROP TABLE shop_new.parts")
        guide.wait_for_schema_check()
        self.assertEqual(guide.task()["br"]["excluded"], [])
        print(guide.run("tikv-pitr status"), flush=True)

    def in_both(self, statements: str) -> None:
        for database in DATABASES:
            self.guide.source.sql(statements.format(db=database))

    def assert_restored(self, target: TidbCluster, expected: dict[str, Any]) -> None:
        self.assertEqual(contents(target), expected)
        for table in expected:
            target.sql(f"ADMIN CHECK TABLE {table}")
        for database in DATABASES:
            for table, counter in COUNTERS:
                used = target.sql(f"USE {database}; SELECT MAX({counter}) FROM {table}")
                self.assertGreater(target.sql(f"INSERT INTO {table} (n) VALUES (-1); SELECT MAX({counter}) FROM {table}"), used)
        say(f"{target.name}: {len(expected)} tables are equal")

    def restore_by_br(self, target: TidbCluster, backup: str, expected: dict[str, Any], ts: int) -> TidbCluster:
        target.start_storage().start_tidb()
        self.guide.run("br restore point", target=target.pd, DATE=backup, TIME=ts)
        self.assert_restored(target, expected)
        return target

    def test_the_log_of_a_sidecar(self) -> None:
        self.run_workload(has_sidecar=True)
        guide = self.guide

        def is_gc_released() -> bool:
            points = json.loads(http(f"http://{guide.source.pd}/pd/api/v1/gc/safepoint"))["service_gc_safe_points"]
            return all(point["safe_point"] > self.middle[1] for point in points if "backup" in point["service_id"])

        wait_until("no advancer holds GC", 120, is_gc_released)
        self.assertIsNone(guide.status()["sidecar"]["page"]["coordinator"].get("advancer"))
        guide.run("tikv-pitr snapshot create")
        self.in_both(DML)
        expected, last = contents(guide.source), guide.wait_offered()
        guide.lose_source()
        self.check_br_and_worker()
        self.check_own_restore(expected, last)

    def check_br_and_worker(self) -> None:
        target, calls = TidbCluster(self.place, "by-br"), self.place.path("calls")
        calls.mkdir()
        target.advertise("advertise-addr", target.tikv.store, target.proxy(target.tikv.store, "-record", calls))
        self.restore_by_br(target, "first", *self.middle)
        ids = target.sql(
            "SELECT tidb_table_id FROM information_schema.tables WHERE table_schema LIKE 'shop%' UNION "
            "SELECT tidb_partition_id FROM information_schema.partitions WHERE table_schema LIKE 'shop%'"
        )
        recording = br_calls.collect(calls, target.pd, {table for (table,) in ids}, self.middle[1])
        target.destroy()
        if os.environ.get("PITR_UPDATE_RECORDING"):
            br_calls.save(recording)
        self.assertGreater(len(recording["records"]), 300)
        self.assertEqual(br_calls.replay(self.place, recording), recording["records"])

    def check_own_restore(self, expected: dict[str, Any], ts: int) -> None:
        target = TidbCluster(self.place, "repaired").start_storage()
        # Which indexes the snapshot has depends on when the coordinator took it.
        printed = self.guide.run("tikv-pitr restore point", "--json", target=target.pd, TIME=self.middle[1], ends=(0, 23))
        report, _ = json.JSONDecoder().raw_decode(printed)
        with target.start_tidb().connect() as connection:
            for statement in report["tidb"]["repair_sql"]:
                connection.cursor().execute(statement)
        self.assert_restored(target, self.middle[0])
        target.destroy()
        target = TidbCluster(self.place, "by-us").start_storage()
        self.guide.run("tikv-pitr restore point", target=target.pd, TIME=ts)
        time = datetime.datetime.fromtimestamp((ts >> 18) / 1000, datetime.UTC).strftime("%Y%m%d-%H:%M:%S")
        steps, turning_on = re.findall(r"```sql\n(.*?)```", TEXT, re.S)
        target.start_tidb().sql(steps.replace("YYYYMMDD-hh:mm:ss", time).replace("DB.TABLE", "shop_old.indexed"))
        self.assert_restored(target, expected)
        switches = "SELECT @@global.tidb_ttl_job_enable + 0, @@global.tidb_gc_enable + 0"
        self.assertEqual(target.sql(switches), [(0, 0)])
        target.sql(turning_on)
        self.assertEqual(target.sql(switches), [(1, 1)])

    def test_a_log_of_tikv_whose_flushes_were_requested(self) -> None:
        self.run_workload(False, "--set", "log-backup.max-flush-interval=auto")
        self.assertIn('"interval_seconds": 5, "requested": true', json.dumps(self.guide.status()))
        self.guide.lose_source()
        self.restore_by_br(TidbCluster(self.place, "by-br"), "first", *self.middle)

    def test_the_log_of_tikv_before_and_after_retention(self) -> None:
        self.run_workload(has_sidecar=False)
        guide = self.guide
        self.restore_by_br(TidbCluster(self.place, "by-br"), "first", *self.middle).destroy()
        guide.run("tikv-pitr snapshot create")
        self.in_both(DML)
        expected = contents(guide.source)
        guide.run("br backup full", DATE="second")
        self.in_both(DML)
        # Without the pin, the log would begin at this snapshot.
        guide.run("tikv-pitr snapshot create")
        shutil.rmtree(self.place.path("full/first"))
        wait_until("the first backup is forgotten", 300, lambda: "full/first" not in str(guide.task()["br"]))
        report = self.place.tikv_pitr("log", "truncate", "-s", guide.archive, "--until", guide.wait_offered(), "--yes", "--json")
        self.assertGreater(json.loads(report)["log_files"], 0)
        oldest = guide.task()["br"]["periods"][0]["from"]["tso"]
        guide.lose_source()
        self.restore_by_br(TidbCluster(self.place, "oldest"), "second", expected, oldest)


if __name__ == "__main__":
    unittest.main()
