"""The snapshots and checks of `serve` with default settings, on a playground whose clock advances in steps.

A wait lets simulated time pass, so the tests count shares and snapshots instead of hours. `tests/lifecycle` checks the deadlines."""

import contextlib
import hashlib
import json
import pathlib
import signal
import subprocess
import tempfile
import time
import unittest
from collections.abc import Callable
from typing import Any

from harness.etcd import read_folder
from harness.import_client import encode_key
from harness.months import DAY_SECONDS
from harness.parts import Cluster
from harness.protected_cluster import CONFIRMED, SMALL_STEP, SUMMARIZED, TABLE, TAKEN, Programs, ProtectedCluster, checkpoint
from harness.tidb_imitation import Tidb, commit_unlogged, index_key, row_key, row_value
from harness.workplace import ANSWER_SECONDS, end

CATALOG = "tikv-pitr/catalog/"
DIGEST_BYTES = 32
WORK = "/tikv-pitr/v1/work"
# A job divides its work into parts of at least this size.
PART_BYTES = 8 << 20
ROW_BYTES = 32 << 10
# How long a wait leaves the clock alone. The pauses grow, so that a slow machine adds only hours of simulated time.
FIRST_PAUSE_SECONDS, PAUSE_GROWTH = 1.2, 1.3
OTHER_TABLE = TABLE + 1


class WithCluster(unittest.TestCase):
    def setUp(self) -> None:
        stack = self.enterContext(contextlib.ExitStack())
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="tikv-pitr-daily-"))
        self.it = ProtectedCluster(stack, pathlib.Path(folder), Programs())

    def load_parts(self, count: int) -> None:
        """Each part is one region. Its values compress well, so that the test stores little."""
        self.it.load(count * PART_BYTES // ROW_BYTES, count, ROW_BYTES, 256)

    def wait_for_job(self, what: str, condition: Callable[[], object]) -> None:
        stepped, pause = time.monotonic(), FIRST_PAUSE_SECONDS

        def is_done() -> bool:
            nonlocal stepped, pause
            if condition():
                return True
            if time.monotonic() - stepped >= pause:
                self.it.advance(SMALL_STEP)
                stepped, pause = time.monotonic(), pause * PAUSE_GROWTH
            return False

        self.it.wait(what, is_done)

    def catalog(self) -> Any:
        stored = self.it.bucket.contents(CATALOG)[f"{CATALOG}current"]
        return json.loads(stored[stored.index(b"{") : -DIGEST_BYTES])

    def round(self) -> Any:
        return self.catalog()["upkeep"]["round"]

    def check_next_share(self) -> None:
        before = self.round()
        if before["shares"]:
            self.it.advance(DAY_SECONDS)
        self.it.wait_archived()
        self.wait_for_job("the next share", lambda: self.round()["shares"] > before["shares"] or self.catalog().get("findings"))

    def task(self) -> Any:
        return json.loads(self.command("log", "status", "-u", self.it.cluster.pd, "--json").stdout)["tasks"][0]

    def command(self, *words: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([str(word) for word in (self.it.programs.program, *words)], capture_output=True, text=True, timeout=ANSWER_SECONDS)

    def status(self) -> str:
        return self.command("status", "-u", self.it.cluster.pd).stdout

    def restore(self, at: int) -> subprocess.CompletedProcess[str]:
        target = Cluster(self.it.place, f"target-{at}").start()
        return self.command("restore", "point", "-u", target.pd, "-s", self.it.bucket.url, "--at", at)

    def verify(self, at: int) -> subprocess.CompletedProcess[str]:
        return self.command("verify", "restore", "-s", self.it.bucket.url, "--at", at)

    def restart(self, *flags: str) -> None:
        end(self.it.serve, signal.SIGTERM)
        self.it.start_serve(*flags)


class Schedule(WithCluster):
    def test_a_snapshot_is_taken_when_the_log_has_a_fifth_of_the_data_but_at_most_daily(self) -> None:
        it = self.it
        it.load(8000, 2, 1000, 1000)
        it.protect()
        it.write(range(1200))
        for _ in range(2):
            it.advance(DAY_SECONDS)
            it.wait_archived()
            self.wait_for_job("the log is read back", lambda: self.catalog()["upkeep"]["log_read_until"] >> 18 > (it.client.now() >> 18) - DAY_SECONDS * 1000)
        self.assertEqual(it.logged(TAKEN), 1)
        self.assertIn("by need, at least every 7d", self.status())

        for taken in 2, 3:
            it.write(range(2000))
            it.wait_archived()
            it.advance(DAY_SECONDS if taken == 3 else 3600)
            self.wait_for_job("the snapshot", lambda taken=taken: it.logged(TAKEN) == taken)  # type: ignore[misc]
        _, second, third = (entry["at"] >> 18 for entry in self.catalog()["snapshots"])
        self.assertGreaterEqual(third - second, DAY_SECONDS * 1000)

    def test_an_archive_of_a_released_version_keeps_its_schedule_until_one_setting_changes_it(self) -> None:
        it = self.it
        it.load(10, 1, 100, 100)
        it.json("log", "start", "-u", it.cluster.pd, "-s", it.bucket.url, "--task-name", "released")
        for path, stored in it.bucket.contents(CATALOG).items():
            start = stored.index(b"{")
            members = {name: value for name, value in json.loads(stored[start:-DIGEST_BYTES]).items() if name != "upkeep"}
            text = stored[:start] + json.dumps(members).encode()
            it.bucket.replace(path, text + hashlib.sha256(text).digest())
        it.protect()
        self.assertEqual(self.task()["snapshot_interval"], {"min_seconds": DAY_SECONDS, "max_seconds": DAY_SECONDS})
        it.advance(DAY_SECONDS)
        self.wait_for_job("the daily snapshot", lambda: it.logged(TAKEN) == 2)

        for setting, shown in ("auto", "by need, at least every 7d"), ("6h", "; every 6h"):
            self.restart(f"--set=snapshot-interval={setting}")
            self.wait_for_job(shown, lambda shown=shown: shown in self.status())  # type: ignore[misc]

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
        it.check_restores()

    def test_the_rate_limit_reaches_the_store(self) -> None:
        it = self.it
        it.load(200, 1, 1000, 1000)
        began = time.monotonic()
        it.protect("--set=snapshot-rate-limit=64KiB")
        # Only a lower bound, which a busy machine cannot violate.
        self.assertGreater(time.monotonic() - began, it.snapshot_bytes / (64 << 10))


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
        it.bucket.replace(name, data[:5000] + bytes([data[5000] ^ 1]) + data[5001:])
        it.advance(3 * DAY_SECONDS)

        self.wait_for_job("the snapshot", lambda: it.logged(TAKEN) > 1)
        self.assertLess(it.seconds, 5 * DAY_SECONDS)
        self.assertEqual([damage["object"] for damage in self.catalog()["damage"]], [name])
        it.check_restores()


class Sharing(WithCluster):
    PARTS = 4

    def setUp(self) -> None:
        super().setUp()
        self.load_parts(self.PARTS)
        self.it.bucket.held.add("serve")
        self.it.protect()
        self.wait_for_job("serve has taken a part", lambda: self.keys("summaries", "taken"))

    def keys(self, job: str, kind: str) -> list[str]:
        return [key for key in read_folder(self.it.client, f"{WORK}/sets") if f"-{job}/" in key and f"/{kind}/" in key]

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


class IndexBuilds(WithCluster):
    def setUp(self) -> None:
        super().setUp()
        it = self.it
        it.load(20, 1, 100, 100)
        self.tidb = Tidb(it.client, it.counter, [TABLE, OTHER_TABLE])
        it.split(index_key(OTHER_TABLE, 0, 0))
        it.write(range(10), OTHER_TABLE)
        it.protect("--set=unlogged-check-interval=1s")
        self.wait_for_job("the first round", lambda: self.round()["shares"])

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
        began = self.round()["began"]
        for _ in range(6):
            self.it.advance(DAY_SECONDS)
            self.it.wait_archived()
        self.wait_for_job("a new round", lambda: self.round()["began"] > began and self.round()["next_key"] is None)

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
