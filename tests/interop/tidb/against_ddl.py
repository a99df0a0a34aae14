"""The verdict of `restore point` across the DDL statements of a real TiDB, and the SQL that it prints."""

import contextlib
import json
import subprocess
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness.workplace import TARGET, Failure, say, wait_until
from interop.launchers.programs import program
from interop.launchers.tidb import TidbCluster
from interop.tidb.guide import SECONDS, Guide
from interop.tidb.workload import contents
from interop.tikv.against_tikv import WithTikv

PLAIN = "dropped", "truncated", "recovered", "altered", "moved", "gone", "emptied", "failed", "rewritten", "narrowed", "swapped", "blocked", "several"
ROWS = "WITH RECURSIVE c (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c WHERE n < 20) SELECT n, n, CONCAT('Note ', n % 5) FROM c"
COLUMNS = "id INT NOT NULL, n INT, note VARCHAR(40)"

TABLES = f"""
CREATE DATABASE shop; CREATE DATABASE shop_other; USE shop;
{"".join(f"CREATE TABLE {name} ({COLUMNS}); INSERT INTO {name} {ROWS};" for name in (*PLAIN, "parent", "child"))}
CREATE TABLE hashed ({COLUMNS}, KEY by_n (n)) PARTITION BY HASH (id) PARTITIONS 2; INSERT INTO hashed {ROWS};
CREATE TABLE parts ({COLUMNS}) PARTITION BY RANGE (id) (PARTITION a VALUES LESS THAN (100), PARTITION b VALUES LESS THAN (200));
INSERT INTO parts {ROWS};
CREATE TABLE imported LIKE blocked; CREATE TABLE imported_too LIKE blocked; ALTER TABLE several ADD INDEX by_n (n);
ALTER TABLE rewritten ADD INDEX by_n (n), ADD INDEX untouched (id); ALTER TABLE narrowed ADD INDEX by_n (n)
"""

LOGGED = """
USE shop; CREATE TABLE fresh (id INT PRIMARY KEY, n INT, KEY (n)); INSERT INTO fresh VALUES (1, 1); CREATE VIEW seen AS SELECT * FROM fresh;
DROP TABLE dropped; TRUNCATE TABLE truncated; DROP TABLE recovered; RECOVER TABLE recovered; RENAME TABLE fresh TO shop_other.fresh;
ALTER TABLE altered ADD COLUMN extra INT DEFAULT 7; ALTER TABLE altered DROP COLUMN note;
ALTER TABLE hashed PARTITION BY KEY (id) PARTITIONS 3; ALTER TABLE hashed REMOVE PARTITIONING
"""

# The coordinator records these, because their kinds may ingest files.
LOGGED_THIS_TIME = """
USE shop; ALTER TABLE altered MODIFY COLUMN n VARCHAR(10); ALTER TABLE altered ADD COLUMN a INT, ADD COLUMN b INT;
SET GLOBAL tidb_enable_dist_task = OFF; SET GLOBAL tidb_ddl_enable_fast_reorg = OFF; ALTER TABLE altered ADD INDEX by_id (id);
SET GLOBAL tidb_ddl_enable_fast_reorg = ON; SET GLOBAL tidb_enable_dist_task = ON
"""

INGESTING = """
USE shop; ALTER TABLE parent ADD PRIMARY KEY (id) NONCLUSTERED;
ALTER TABLE child ADD CONSTRAINT of_parent FOREIGN KEY (id) REFERENCES parent (id) ON DELETE CASCADE;
ALTER TABLE moved ADD UNIQUE INDEX by_n (n) COMMENT 'it''s', ADD INDEX prefix (note(4)) INVISIBLE, ADD INDEX gone (id);
ALTER TABLE moved ADD INDEX lowered ((LOWER(note))); ALTER TABLE moved DROP INDEX gone; ALTER TABLE moved RENAME INDEX prefix TO `a``b`;
RENAME TABLE moved TO shop_other.arrived;
ALTER TABLE gone ADD INDEX (n); DROP TABLE gone; ALTER TABLE emptied ADD INDEX (n); TRUNCATE TABLE emptied;
ALTER TABLE rewritten MODIFY COLUMN n VARCHAR(10); ALTER TABLE narrowed MODIFY COLUMN n INT UNSIGNED;
ALTER TABLE several MODIFY COLUMN n VARCHAR(10), ADD COLUMN extra INT;
ALTER TABLE parts ADD INDEX by_n (n); ALTER TABLE swapped ADD INDEX by_n (n); ALTER TABLE parts EXCHANGE PARTITION a WITH TABLE swapped;
INSERT INTO shop_other.arrived VALUES (21, 21, 'Later')
"""

INCOMPLETE = {
    "`PRIMARY` of `shop`.`parent`",
    "`of_parent` of `shop`.`child`",
    *(f"{index} of `shop_other`.`arrived`" for index in ("`by_n`", "`a``b`", "`lowered`")),
    *(f"`by_n` of `shop`.`{table}`" for table in ("rewritten", "narrowed", "parts", "swapped", "several", "blocked")),
}


def definitions(cluster: TidbCluster) -> dict[str, list[str]]:
    """A rebuilt index comes last, so the order of the lines is ignored."""
    shown = {table: cluster.sql(f"SHOW CREATE TABLE {table}")[0][1] for table in contents(cluster)}
    return {table: sorted(line.rstrip(",") for line in text.splitlines()) for table, text in shown.items()}


class AcrossDdl(WithTikv):
    def test_the_log_of_a_sidecar(self) -> None:
        self.run_all(has_sidecar=True)

    def test_the_log_of_tikv(self) -> None:
        self.run_all(has_sidecar=False)

    def run_all(self, has_sidecar: bool) -> None:
        program("tidb"), program("br")
        self.guide = guide = Guide(self.place, has_sidecar)
        source = guide.source
        source.sql(TABLES)
        # RECOVER TABLE needs a safe point, which TiDB stores only in its first round of GC.
        source.sql("INSERT IGNORE INTO mysql.tidb (variable_name, variable_value) VALUES ('tikv_gc_safe_point', '20200101-00:00:00 +0000')")
        self.wait_for_schema_check()

        # The restores begin here, whichever snapshots the coordinator takes later.
        self.snapshot = self.take_snapshot("first")

        source.sql(LOGGED + ";" + LOGGED_THIS_TIME)
        with self.assertRaisesRegex(Exception, "Cancelled DDL job"), self.waiting_job("ADD INDEX cancelled (n)") as job:
            source.sql(f"ADMIN CANCEL DDL JOBS {job}")
        logged = contents(source), guide.client.now()
        with self.waiting_job("ADD COLUMN late INT"):
            running = guide.client.now()
        # Otherwise the next ingest could be recorded for a period that includes these times.
        self.wait_for_schema_check()

        with self.waiting_job("ADD INDEX by_n (n)"):
            within_build = self.take_snapshot("within-build")
        built = guide.client.now()
        with self.assertRaisesRegex(Failure, "Duplicate"):
            source.sql("ALTER TABLE shop.failed ADD UNIQUE INDEX (note)")
        source.sql(INGESTING)
        ingested = contents(source), definitions(source), guide.client.now()
        self.wait_for_schema_check()

        before_import = self.take_snapshot("before-import")
        source.sql("IMPORT INTO shop.imported FROM (SELECT * FROM shop.parent) WITH disable_precheck")
        imported = self.wait_for_schema_check()
        with self.waiting_job("ADD INDEX by_id (id)"):
            before_both = self.take_snapshot("before-both")
            source.sql("IMPORT INTO shop.imported_too FROM (SELECT * FROM shop.parent) WITH disable_precheck")
        both = self.wait_for_schema_check()
        guide.lose_source()

        self.check_logged(*logged)
        self.check_running(running, logged[1])
        self.check_ingested(*ingested, has_sidecar)

        self.snapshot = within_build
        self.assertEqual(self.dry_run(built)["incomplete_indexes"], ["`by_n` of `shop`.`blocked`"])
        with self.assertRaisesRegex(Failure, "is not proven"):
            self.place.tikv_pitr("snapshot", "create", "--from-archive", "-s", guide.archive, "--at", built)

        # TiDB refuses these imports during a log backup, unless its check is disabled. Only the counters of the stores show them.
        for self.snapshot, at in (before_import, imported), (before_both, both):
            self.assertIn("imported rows", self.restore(at, "--to", f"rocksdb:{self.place.path(str(at))}", code=23).stderr)

    def wait_for_schema_check(self) -> int:
        """Returns a time after the check; before it, an ingest is only a warning. The guide's method needs a full backup of BR."""
        checked: int = self.guide.client.now() + (15_000 << 18)
        files = self.place.path("log/v1/global_checkpoint")
        wait_until("the next check", 300, lambda: any(int.from_bytes(file.read_bytes(), "little") > checked for file in files.glob("*.ts")))
        return checked

    def take_snapshot(self, name: str) -> str:
        url = self.archive(name)
        self.place.tikv_pitr("backup", "txn", "-u", self.guide.source.pd, "-s", url)
        return url

    @contextlib.contextmanager
    def waiting_job(self, change: str) -> Iterator[int]:
        """A job waits for the transactions that have used its table. Yields its ID."""
        source = self.guide.source
        with source.connect() as holder, source.connect() as other, ThreadPoolExecutor(1) as pool:
            holder.begin()
            holder.cursor().execute("SELECT * FROM shop.blocked")
            try:
                job = pool.submit(other.cursor().execute, f"ALTER TABLE shop.blocked {change}")
                ((id,),) = wait_until("the job runs", 300, lambda: source.sql("SELECT job_id FROM mysql.tidb_ddl_job JOIN mysql.tidb_mdl_info USING (job_id)"))
                yield id
            finally:
                holder.commit()
            job.result()

    def restore(self, at: int, *flags: str, code: int = 0) -> subprocess.CompletedProcess[str]:
        command = [str(TARGET / "tikv-pitr"), "restore", "point", "-s", self.guide.archive, "--snapshot", self.snapshot, "--at", str(at), *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=SECONDS, check=False)
        self.assertEqual(done.returncode, code, done.stderr)
        return done

    def dry_run(self, at: int, code: int = 23) -> Any:
        return json.loads(self.restore(at, "--dry-run", "--json", code=code).stdout)["tidb"]

    def assert_restored(self, target: TidbCluster, expected: dict[str, Any]) -> None:
        self.assertEqual(contents(target), expected)
        for table in expected:
            target.sql(f"ADMIN CHECK TABLE {table}")
        say(f"{target.name}: {len(expected)} tables are equal")

    def check_logged(self, expected: dict[str, Any], at: int) -> None:
        target = TidbCluster(self.place, "logged").start_storage()
        self.assertIn("verified:    yes", self.restore(at, "-u", target.pd).stdout)
        self.assert_restored(target.start_tidb(), expected)
        target.destroy()

    def check_running(self, at: int, earlier: int) -> None:
        report = self.dry_run(at)
        self.assertEqual([job["statement"] for job in report["running_jobs"]], ["ALTER TABLE shop.blocked ADD COLUMN late INT"])
        before = report["before_running_jobs"]["tso"]
        self.assertTrue(earlier <= before < at)
        self.assertEqual(self.dry_run(before, code=0), {"incomplete_indexes": [], "repair_sql": [], "running_jobs": [], "doubts": []})
        self.assertIn("ADD COLUMN late", self.restore(at, "--to", f"rocksdb:{self.place.path('running')}", code=23).stderr)

    def check_ingested(self, expected: dict[str, Any], expected_definitions: dict[str, list[str]], at: int, has_sidecar: bool) -> None:
        report = self.dry_run(at)
        self.assertEqual((set(report["incomplete_indexes"]), report["doubts"]), (INCOMPLETE, []))

        target = TidbCluster(self.place, "ingested").start_storage()
        restored = self.restore(at, "-u", target.pd, code=23)
        self.assertIn("PITR1529", restored.stderr)
        self.assertIn("\n".join(report["repair_sql"]), restored.stdout)
        target.start_tidb()
        # A sidecar may find ingested entries when it scans a region, so only the log of TiKV is sure to lack them.
        if not has_sidecar:
            with self.assertRaisesRegex(Failure, "inconsisten"):
                target.sql("ADMIN CHECK TABLE shop.parent")

        with target.connect() as connection:
            for statement in report["repair_sql"]:
                connection.cursor().execute(statement)
        self.assert_restored(target, expected)
        self.assertEqual(definitions(target), expected_definitions)
        self.assertEqual(target.sql("DELETE FROM shop.parent WHERE id = 1; SELECT id FROM shop.child WHERE id = 1"), [])


if __name__ == "__main__":
    unittest.main()
