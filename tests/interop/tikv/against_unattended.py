"""TiKV's own log backup on a real tikv-server, left alone with `serve`: every loss is reported, and protection returns without a command."""

import os
import pathlib
import signal
import time
import unittest
from collections.abc import Callable

from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import TARGET, end
from interop.tikv.deployment import REPEATED_SNAPSHOT_MINUTES, SETTINGS, WithDeployment, replaced_by_file


class LostHistory(WithDeployment):
    """It has a cluster of its own, because the gap remains in the archive."""

    def test_the_log_continues_and_the_gap_is_never_offered(self) -> None:
        it = self.it
        before = it.log("before-gc")
        it.stop_serve()
        lost = it.write("lost-to-gc")
        it.client.ask_pd("UpdateGCSafePoint", safe_point=it.client.now())

        def has_passed_gap() -> bool:
            self.assertFalse(it.offers(lost))
            return bool(it.task()["checkpoint"] > lost)

        it.start_serve()
        it.wait("the checkpoint passes the gap", has_passed_gap)
        self.assertIn('tikv_log_backup_fatal_errors{type="PITR:Gap"} 1', it.page("/metrics"))
        self.assert_snapshot_follows(lost)

        self.assertFalse(it.offers(lost))
        self.assertEqual(it.scan(lost)[0], 22)
        self.assertEqual(it.run("gaps", "-s", it.url, "--at", lost)[0], 22)
        self.assertEqual(it.scan(before)[1].count("before-gc/"), 20)


class Unattended(WithDeployment):
    """Each test leaves a log that becomes protected again. A new `serve` raises no checkpoint for 30 seconds, so restarts are expensive."""

    def test_an_unreachable_status_address_is_reported_and_hides_no_range_delete(self) -> None:
        it = self.it
        it.write("destroyed-unseen")
        it.let_time_pass(REPEATED_SNAPSHOT_MINUTES)

        it.proxy.disconnect()
        try:
            it.delete_range("destroyed-unseen")
            across = it.write("blind")
            it.wait_status("are not detected")
            self.assertRegex(it.run("check", "-u", it.pd)[1], "FAIL.*metrics of the stores")
            # The checkpoint waits for the metrics, for some minutes.
            code, answer = it.scan(across)
            self.assertTrue(code != 0 or "completeness is unknown" in answer, answer)
        finally:
            it.proxy.is_reachable = True

        self.assert_snapshot_follows(across)
        self.assertIn("a range of keys was deleted", it.scan(across)[1])

    def test_the_last_check_of_serve_records_a_range_delete(self) -> None:
        it = self.it
        it.stop_serve()
        it.let_time_pass(REPEATED_SNAPSHOT_MINUTES)
        it.start_serve((*SETTINGS, "unlogged-check-interval=1h"))
        it.log("destroyed-last")
        it.delete_range("destroyed-last")
        across = it.log("last")
        it.stop_serve()

        code, report = it.run("restore", "point", "-s", it.url, "--to", f"rocksdb:{it.place.path('restored')}", "--at", across)
        self.assertIn(code, (0, 23), report)
        self.assertIn("a range of keys was deleted", report)
        self.assertNotRegex(report, "verified: +yes")

        it.start_serve()
        it.wait("a snapshot follows", lambda: it.has_snapshot_after(across))

    def test_a_lost_log_file_or_meta_is_found_within_the_hour_and_a_snapshot_follows(self) -> None:
        it = self.it
        for pattern in "v1/2*/**/*.log", "v1/backupmeta/*.meta":
            known = set(it.archive.glob(pattern))
            lost = it.log("lost-object")
            for file in set(it.archive.glob(pattern)) - known:
                file.unlink()

            # No reader runs meanwhile, because it would record the loss itself.
            it.let_time_pass(59)
            self.assert_snapshot_follows(lost)
            self.assertFalse(it.offers(lost), pattern)
            self.assertEqual(it.scan(lost)[0], 20, pattern)

    def test_every_place_reports_that_the_only_store_is_down(self) -> None:
        it = self.it
        end(it.tikv.process, signal.SIGKILL)
        try:
            it.wait_unprotected("no TiKV can be reached")
            before_restart = it.client.now()
        finally:
            it.tikv.start()

        it.client = TxnClient(it.pd)
        it.wait_protected()
        # No other replica can vouch for the seconds before the restart.
        self.assert_snapshot_follows(before_restart)
        self.assertEqual(it.scan(it.log("restarted"))[1].count("restarted/"), 20)

    def test_the_log_file_of_a_killed_flush_is_deleted_behind_the_truncation_point(self) -> None:
        it = self.it
        # The folder of the metas exists only after the first flush.
        it.log("before-kill")
        it.stop_serve()

        # TiKV writes the log file, but not its meta.
        known = it.log_files()
        with replaced_by_file(it.archive / "v1/backupmeta"):
            it.write("killed-flush")
            it.wait("TiKV writes a log file", lambda: it.log_files() - known)
            end(it.tikv.process, signal.SIGKILL)
        orphans = it.log_files() - known
        it.tikv.start()
        it.client = TxnClient(it.pd)

        it.start_serve()
        it.log("after-kill")
        # Newer files may still get their meta.
        it.let_time_pass(3 * 60)
        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        at = it.log("retained")
        it.place.tikv_pitr("log", "truncate", "-s", it.url, "--until", at, "--yes")
        self.assertEqual(orphans & it.log_files(), set())
        self.assert_exact(at)

    def test_the_process_with_the_settings_takes_the_jobs_from_a_worker(self) -> None:
        it = self.it
        it.stop_serve()
        address = f"127.0.0.1:{free_port()}"
        flags = "--source", "builtin", "--store-address", it.tikv.store, "--restore-addr", "127.0.0.1:0", "--status-addr", address
        worker = it.place.spawn("worker", TARGET / "tikv-pitr", "serve", "-u", it.pd, *flags)
        self.addCleanup(end, worker, signal.SIGTERM)
        it.wait_status(f"coordinator:    {address}")

        it.start_serve()
        it.wait_status(f"coordinator:    {it.address}")
        # Jobs report by the clock of the machine.
        started = int(time.time() * 1000) << 18

        def have_jobs_run() -> bool:
            it.let_time_pass(11)
            succeeded = {job["name"] for job in it.task().get("jobs", []) if (job["last_success"] or {}).get("tso", 0) > started}
            return succeeded >= {"cluster_snapshots", "retention", "check"}

        it.wait("the jobs run", have_jobs_run)

    def assert_nothing_stops(self, logged: int, is_rewritten: Callable[[], bool]) -> None:
        """Asserts, just after a small object was harmed, that readers and the log do without it until it is back."""
        it = self.it
        code, keys = it.scan(logged)
        self.assertEqual(code, 0, keys)

        at = it.log("after-harm")
        it.wait("the object is written again", is_rewritten)
        it.wait_protected()
        self.assert_exact(at)

    def test_a_cut_claim_and_a_lost_backupmeta_are_written_again(self) -> None:
        it = self.it
        logged, head = it.task()["checkpoint"], it.archive / "backupmeta"
        it.wait_archived(logged)

        def claim() -> pathlib.Path:
            return max(it.archive.glob("tikv-pitr/claim/*.json"))

        os.truncate(claim(), claim().stat().st_size // 2)
        cut = claim().read_bytes()
        self.assert_nothing_stops(logged, lambda: len(claim().read_bytes()) > len(cut))

        intact = head.read_bytes()
        head.unlink()
        self.assert_nothing_stops(logged, lambda: head.exists() and head.read_bytes() == intact)

    def test_a_checkpoint_that_is_dated_far_ahead_is_ignored_and_written_again(self) -> None:
        logged = self.it.log("before-flip")
        (file,) = self.it.archive.glob("v1/global_checkpoint/[1-9]*.ts")
        flipped = (int.from_bytes(file.read_bytes(), "little") | 1 << 60).to_bytes(8, "little")
        file.write_bytes(flipped)
        self.assert_nothing_stops(logged, lambda: file.read_bytes() != flipped)

    def test_status_names_the_storage_if_that_is_down(self) -> None:
        it = self.it
        with replaced_by_file(it.archive):
            it.write("no-storage")
            it.wait_status("protected: no")
            status = it.status()
        self.assertRegex(status, "protected: no.*(archive|storage)")
        self.assertNotIn("not running", status)

        it.wait_protected()
        self.assertEqual(it.scan(it.log("storage-back"))[1].count("no-storage/"), 20)

    def test_status_advises_to_restart_the_serve_that_has_died(self) -> None:
        it = self.it
        it.stop_serve(signal.SIGKILL)
        it.wait_status("no process coordinates it")
        status = it.status()
        self.assertIn(f"-s {it.url} --retention 7d`", status)
        self.assertNotIn("not running", status)

        # Without settings, it still has the flush interval of TiKV.
        it.start_serve(())
        self.addCleanup(it.stop_serve)
        it.wait("the metric has it", lambda: "\ntikv_pitr_flush_interval_seconds 10\n" in it.page("/metrics"))
        self.assertIn("TiKV flushes every 10s", it.run("check", "-u", it.pd)[1])
        it.wait_protected()


if __name__ == "__main__":
    unittest.main()
