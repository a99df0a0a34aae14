"""TiKV's own log backup on a real tikv-server, left alone with `serve`: every loss is reported, and protection returns without a command."""

import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import subprocess
import tempfile
import time
import unittest
import urllib.error
from collections.abc import Callable, Iterator
from typing import Any

from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Failure, Workplace, end
from interop.launchers.fleet import http
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster, server
from interop.tikv.against_audit import advance_clock
from interop.tikv.against_http_traffic import Recorder

# It only ends a test that hangs.
LIMIT = 400
# An unlogged change leads to at most one snapshot an hour.
REPEATED_SNAPSHOT_MINUTES = 61
SETTINGS = "claim-renewal=10s", "unlogged-check-interval=3s", "log-backup.max-flush-interval=10s"


class StatusProxy(Recorder):
    """The status address of the store, which can become unreachable while the store runs."""

    def __init__(self, target: str) -> None:
        self.is_reachable = True
        self.clients: list[socket.socket] = []
        super().__init__(target)

    def finish_request(self, request: object, client_address: object) -> None:
        assert isinstance(request, socket.socket)
        self.clients.append(request)
        if self.is_reachable:
            super().finish_request(request, client_address)

    def disconnect(self) -> None:
        self.is_reachable = False
        for client in list(self.clients):
            with contextlib.suppress(OSError):
                client.shutdown(socket.SHUT_RDWR)


class Deployment:
    """A cluster with one store, its archive, and `serve`."""

    def __init__(self, place: Workplace) -> None:
        self.place = place
        self.archive: pathlib.Path = place.path("archive")
        self.url, self.address = f"local://{self.archive}", f"127.0.0.1:{free_port()}"
        self.cluster = TikvCluster(place, "source", own_log_backup=True)
        self.tikv, self.pd = self.cluster.tikv, self.cluster.pd

        self.proxy = StatusProxy(self.tikv.status)
        advertised = f'advertise-status-addr = "{self.proxy.address}"'
        self.tikv.config.write_text(re.sub("advertise-status-addr = .*", advertised, self.tikv.config.read_text()))
        self.tikv.start_seconds = LIMIT
        self.cluster.start()
        self.client = TxnClient(self.pd)
        self.is_clock_ahead = False
        self.serve: subprocess.Popen[bytes] | None = None

    def stop(self) -> None:
        self.stop_serve(signal.SIGKILL)
        end(self.tikv.process, signal.SIGKILL)
        self.proxy.shutdown()
        self.proxy.server_close()

    def start_serve(self, settings: tuple[str, ...] = SETTINGS) -> None:
        command = "serve", "-u", self.pd, "-s", self.url, "--retention", "7d", "--status-addr", self.address
        self.serve = self.place.spawn("serve", TARGET / "tikv-pitr", *command, *(f"--set={setting}" for setting in settings))

    def stop_serve(self, how: signal.Signals = signal.SIGTERM) -> None:
        if self.serve:
            self.serve.send_signal(how)
            self.serve.wait(LIMIT)
        self.serve = None

    def run(self, *arguments: object) -> tuple[int, str]:
        """Returns the exit code of a command, and all that it prints."""
        command = [str(argument) for argument in (TARGET / "tikv-pitr", *arguments)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT)
        return done.returncode, done.stdout + done.stderr

    def scan(self, at: int) -> tuple[int, str]:
        return self.run("scan", "-s", self.url, "--at", at)

    def status(self) -> str:
        return self.run("status", "-u", self.pd, "--verbose")[1]

    def task(self) -> Any:
        return json.loads(self.place.tikv_pitr("log", "status", "-u", self.pd, "--json", ends=(0, 21, 22)))["tasks"][0]

    def offers(self, at: int) -> bool:
        return any(period["from"]["tso"] <= at <= period["to"]["tso"] for period in self.task().get("restorable", []))

    def has_snapshot_after(self, at: int) -> bool:
        return any(int(file.parent.name) > at for file in self.archive.glob("bases/*/backupmeta"))

    def page(self, path: str) -> str:
        """Returns a page of `serve`, after the status code if that is an error."""
        try:
            return str(http(f"http://{self.address}{path}"))
        except urllib.error.HTTPError as error:
            return f"{error.code} {error.read().decode()}"
        except OSError as error:
            return str(error)

    def protected_metric(self) -> str:
        return "\n".join(re.findall(r"^tikv_pitr_protected\{.*", self.page("/metrics"), re.MULTILINE))

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + LIMIT
        while not condition():
            if time.monotonic() > deadline:
                raise Failure(f"{what}: not within {LIMIT} s\n{self.status()}\n/healthz: {self.page('/healthz')}")
            self.pause()

    def wait_status(self, part: str) -> None:
        self.wait(f"status says {part!r}", lambda: part in self.status())

    def wait_protected(self) -> None:
        self.wait_status("protected: yes")
        self.wait("/healthz is ok", lambda: self.page("/healthz").startswith("ok"))
        self.wait("the metric is 1", lambda: self.protected_metric().endswith(" 1"))

    def wait_unprotected(self, cause: str) -> None:
        """Waits until `status`, `/healthz`, the page and the metric agree."""
        self.wait(f"status says {cause!r}", lambda: re.search(f"^protected: no.*{cause}", self.status(), re.MULTILINE))
        self.wait(f"/healthz says {cause!r}", lambda: re.search(f"^503 .*{cause}", self.page("/healthz"), re.DOTALL))
        self.wait(f"the page says {cause!r}", lambda: cause in self.page("/"))
        self.wait("the metric is 0", lambda: self.protected_metric().endswith(" 0"))

    def write(self, prefix: str) -> int:
        """Commits 20 keys, and returns a time after that."""
        keys = [f"{prefix}/{number:02}".encode() for number in range(20)]
        self.client.begin().put_together(keys, [b"value"] * len(keys))
        return int(self.client.now())

    def wait_archived(self, at: int) -> None:
        def is_archived() -> bool:
            checkpoints = [int.from_bytes(file.read_bytes(), "little") for file in self.archive.glob("v1/global_checkpoint/*.ts")]
            return any(at <= checkpoint <= self.client.now() for checkpoint in checkpoints)

        self.wait("the archive has the checkpoint", is_archived)

    def log(self, prefix: str) -> int:
        at = self.write(prefix)
        self.wait_archived(at)
        return at

    def let_time_pass(self, minutes: int) -> None:
        advance_clock(self.pd, self.client.now(), minutes * 60_000)
        self.is_clock_ahead = True

    def pause(self) -> None:
        """Waits for a second. The clock of PD stands still while it is ahead of the machine, so that is advanced too."""
        time.sleep(1)
        if self.is_clock_ahead:
            advance_clock(self.pd, self.client.now(), 1000)

    def delete_range(self, prefix: str) -> None:
        start, stop = f"{prefix}/".encode(), f"{prefix}0".encode()
        self.client.call("KvDeleteRange", start, start_key=start, end_key=stop)

    def log_files(self) -> set[pathlib.Path]:
        return set(self.archive.glob("v1/2*/**/*.log"))


class WithDeployment(unittest.TestCase):
    peer = "tikv"
    limit_seconds = 3600
    shares_servers = True
    deployment: Deployment

    @classmethod
    def setUpClass(cls) -> None:
        server(), program("pd")
        place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-tikv-"))
        cls.addClassCleanup(place.stop_all)

        cls.deployment = Deployment(place)
        cls.addClassCleanup(cls.deployment.stop)
        cls.deployment.write("older")

    def setUp(self) -> None:
        self.it = self.deployment
        if not self.it.serve:
            self.it.start_serve()
        self.it.wait_protected()

    def assert_exact(self, at: int) -> None:
        """Asserts that the archive restores what the cluster shows of that time, without a doubt."""
        it = self.it
        verified = json.loads(it.place.tikv_pitr("verify", "restore", "-s", it.url, "--at", at, "--json"))
        # Any TSO of PD may happen to look like one that JavaScript has rounded.
        doubts = [warning for warning in verified.get("warnings", []) if "looks rounded" not in warning]
        self.assertEqual((verified["completeness"], doubts), ("proven", []))

        scanned = json.loads(it.place.tikv_pitr("verify", "scan", "-u", it.pd, "--at", at, "--json"))
        self.assertEqual((verified["scan_digest"], verified["keys"]), (scanned["digest"], scanned["keys"]))

    def assert_snapshot_follows(self, loss: int) -> None:
        """Asserts that `serve` takes a snapshot by itself, and that later times are exact."""
        it = self.it
        it.wait("a snapshot follows", lambda: it.has_snapshot_after(loss))
        self.assert_exact(it.log("after-snapshot"))
        it.wait_protected()


class LostHistory(WithDeployment):
    """It has a cluster of its own, because a log that TiKV writes cannot continue after a gap."""

    def test_it_is_reported_everywhere_and_never_offered(self) -> None:
        it = self.it
        before = it.log("before-gc")
        it.stop_serve()
        lost = it.write("lost-to-gc")
        it.client.ask_pd("UpdateGCSafePoint", safe_point=it.client.now())

        # TiKV continues to flush, but that must not move the checkpoint.
        it.start_serve()
        it.wait_unprotected("GC removed history")
        known = it.log_files()
        it.write("after-gc")
        it.wait("TiKV flushes", lambda: it.log_files() - known)
        self.assertFalse(it.offers(lost))

        it.place.tikv_pitr("log", "pause", "--task-name", "pitr", "-u", it.pd)
        it.place.tikv_pitr("log", "resume", "--task-name", "pitr", "-u", it.pd, "--accept-gaps", ends=(22,))
        self.assertFalse(it.offers(lost))
        self.assertNotEqual(it.scan(lost)[0], 0)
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
            self.assertRegex(it.run("check", "-u", it.pd)[1], "(WARN|FAIL).*are not detected")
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
        finally:
            it.tikv.start()

        it.client = TxnClient(it.pd)
        it.wait_protected()
        self.assertEqual(it.scan(it.log("restarted"))[1].count("restarted/"), 20)

    def test_the_log_file_of_a_killed_flush_is_deleted_behind_the_truncation_point(self) -> None:
        it = self.it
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
            return succeeded >= {"cluster_snapshots", "retention", "verification"}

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
        (file,) = self.it.archive.glob("v1/global_checkpoint/*.ts")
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


@contextlib.contextmanager
def replaced_by_file(folder: pathlib.Path) -> Iterator[None]:
    """Makes a folder unusable, even for root."""
    aside = folder.rename(folder.with_name("aside"))
    folder.touch()
    try:
        yield
    finally:
        folder.unlink()
        aside.rename(folder)


if __name__ == "__main__":
    unittest.main()
