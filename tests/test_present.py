"""Commands about the present wait for it. The log has the default flush interval, so a change is archived only on request."""

import json
import shutil
import subprocess
import tempfile
import time
import unittest
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

from harness.manual_clock import ManualClockCluster
from harness.parts import Cluster, Dav, Sidecar, Volume
from harness.polling import commit
from harness.tidb_imitation import DATABASE_ID, IngestCounter, Tidb, catalog_key, row_key, row_value
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, JUICEFS, TARGET, Workplace, wait_until

TABLE = 100


class Present(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-present-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)
        self.url = f"local://{self.place.path('archive')}"

    def start(self, cluster: Cluster) -> None:
        self.client, self.pd = TxnClient(cluster.start().pd), ("-u", cluster.pd)
        self.sidecar = Sidecar(self.place, cluster, self.url)
        self.sidecar.config.write_text(self.sidecar.config.read_text().partition("[log-backup]")[0])
        self.sidecar.log_start()
        self.sidecar.start()

    def run_command(self, *args: object, code: int = 0) -> subprocess.CompletedProcess[str]:
        command = [str(word) for word in (TARGET / "tikv-pitr", *args, "-s", self.url)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=600)
        self.assertEqual(done.returncode, code, done)
        return done

    def flush(self) -> None:
        self.place.tikv_pitr("log", "flush", *self.pd)

    def count_keys(self, at: str) -> int:
        return len(self.run_command("scan", "--at", at, "--json").stdout.splitlines())

    def pins(self) -> dict[str, int]:
        return {pin["name"]: pin["at"]["tso"] for pin in json.loads(self.run_command("keep", "--json").stdout)["held"]}

    def test_a_name_has_everything_that_was_committed_before_it(self) -> None:
        self.start(Cluster(self.place, "source"))
        for count, (name, *flags) in enumerate([("pin",), ("state", "--only", "--expires", "90d")], 1):
            commit(self.client, {name.encode(): b"value"})
            self.run_command("keep", name, *flags, *self.pd)
            self.assertEqual(self.count_keys(name), count)

        commit(self.client, {b"without PD": b"value"})
        waiting = self.place.spawn("keep", TARGET / "tikv-pitr", "keep", "waiting", "-s", self.url)
        wait_until("the pin is in the past", ANSWER_SECONDS, lambda: 0 < self.pins().get("waiting", 0) < self.client.now())
        self.flush()
        self.assertEqual((waiting.wait(ANSWER_SECONDS), self.count_keys("waiting")), (0, 3))

        self.assertRegex(self.run_command("keep", "pin", "--json").stderr, f"still means {self.pins()['pin']}.*release pin")
        self.assertIn("does not select this pin", self.run_command("keep", "latest", "--at", "pin").stderr)

    def test_a_log_that_does_not_advance_is_never_taken_for_the_present(self) -> None:
        self.start(Cluster(self.place, "source"))
        commit(self.client, {b"key": b"value"})
        self.flush()
        self.assertEqual(self.count_keys("latest"), 1)
        self.assertIn("no pin was created", self.run_command("keep", "late", "--wait", "0s", code=75).stderr)

        self.place.tikv_pitr("log", "pause", "--task-name", "demo", *self.pd)
        for command in ("log", "flush"), ("keep", "paused"), ("keep", "paused", "--only"):
            self.assertIn("its task is paused", self.run_command(*command, *self.pd, code=75).stderr)
        self.assertEqual(self.pins(), {})

        self.place.tikv_pitr("log", "stop", "--task-name", "demo", *self.pd, ends=(75,))
        self.place.tikv_pitr("log", "stop", "--wait", "0s", "--task-name", "demo", *self.pd)
        self.sidecar.stop()
        self.place.tikv_pitr("log", "flush", *self.pd, ends=(10,))
        for name, flags in ("with-pd", self.pd), ("without-pd", ()):
            warning = self.run_command("keep", name, *flags).stderr
            self.assertIn(f"the archive ends at {self.pins()[name]}", warning)

    def test_stopping_the_log_or_its_sidecar_loses_no_commit(self) -> None:
        self.start(Cluster(self.place, "source"))
        self.flush()
        commit(self.client, {b"before SIGTERM": b"value"})
        self.sidecar.stop()
        self.assertEqual(self.count_keys("latest"), 1)

        self.sidecar.start()
        commit(self.client, {b"before the stop": b"value"})
        committed = self.client.now()
        stopped = json.loads(self.place.tikv_pitr("log", "stop", "--task-name", "demo", *self.pd, "--json"))
        self.assertGreaterEqual(stopped["checkpoint"]["tso"], committed)
        self.assertEqual(self.count_keys("latest"), 2)

    def test_a_flush_ends_with_the_verdict_of_its_time(self) -> None:
        self.start(Cluster(self.place, "source"))
        commit(self.client, {b"key": b"value"})
        self.flush()
        self.client.call("KvDeleteRange", b"key", start_key=b"key", end_key=b"kez")
        self.place.tikv_pitr("log", "flush", *self.pd, ends=(23,))

    def test_a_restart_of_serve_does_not_end_the_log(self) -> None:
        self.start(Cluster(self.place, "source"))
        self.flush()
        self.sidecar.stop()
        commit(self.client, {b"key": b"value"})
        began = time.monotonic()
        with ThreadPoolExecutor() as pool:
            keeping = pool.submit(self.run_command, "keep", "restart")
            self.sidecar.start()
            while not keeping.done():
                self.flush()
        # On a stalled machine, the restart may take longer than the command waits for it.
        if "is not running" in keeping.result().stderr:
            self.assertGreater(time.monotonic() - began, 15)
        else:
            self.assertEqual(self.count_keys("restart"), 1)
            self.assertIn("the clock of this machine", keeping.result().stderr)

    def test_a_repair_reports_that_the_copy_ends_earlier(self) -> None:
        self.start(Cluster(self.place, "source"))
        self.flush()
        self.run_command("archive", "copy", "--to", self.place.path("copy"))
        commit(self.client, {b"key": b"value"})
        self.flush()
        self.sidecar.stop()
        shutil.rmtree(self.place.path("archive/v1/global_checkpoint"))
        self.assertIn("the log had reached", self.run_command("archive", "repair", "--from", self.place.path("copy")).stderr)

    def test_a_checkpoint_that_the_cluster_has_not_reached_does_not_count(self) -> None:
        self.start(Cluster(self.place, "source"))
        self.flush()
        self.sidecar.stop()
        # As if a bit had flipped, or this were a clone whose original keeps logging.
        self.place.path("archive/v1/global_checkpoint/77.ts").write_bytes((self.client.now() + (120_000 << 18)).to_bytes(8, "little"))
        for command in ("log", "flush"), ("keep", "pin"):
            self.run_command(*command, *self.pd, "--wait", "1s", code=75)
        self.assertEqual(self.pins(), {})

    def test_a_folder_is_recovered_right_after_its_deletion(self) -> None:
        cluster = ManualClockCluster(self.place, "source")
        self.start(cluster)
        volume, names = Volume(self.place, cluster, "vol"), [f"照片{number}" for number in range(12)]
        volume.format()

        def accident(dav: Dav) -> None:
            paths = [f"photos/{urllib.parse.quote(name)}" for name in names]
            dav.must("MKCOL", "photos")
            for path in paths[:6]:
                dav.must("PUT", path, b"old")
            dav.must("DELETE", paths[0])
            self.flush()
            cluster.advance(90)
            for path in paths[6:]:
                dav.must("PUT", path, b"new")
            cluster.advance(5)
            dav.must("DELETE", "photos")

        volume.webdav(accident)
        for search, code in (("volumes", "history", "--bursts"), 23), (("archive", "find", "--contains", "photos"), 0):
            self.assertRegex(self.run_command(*search, "--wait", "0s", *self.pd, code=code).stderr, "the archive ends at .* may be missing")
        recover = "volumes", "recover", "--juicefs", JUICEFS, "--to", self.place.path("recovered")
        self.run_command(*recover, "/photos", *self.pd)
        self.assertCountEqual([file.name for file in self.place.path("recovered").iterdir()], names[1:])

        self.place.path("list").write_text(f"/photos/{names[1]}\n", encoding="gbk")
        for flags in (), ("--at", "latest"):
            done = self.run_command(*recover, "--paths-from", self.place.path("list"), *flags, *self.pd, code=10)
            self.assertIn("not valid UTF-8", done.stdout + done.stderr)

    def test_rows_are_found_right_after_their_change(self) -> None:
        cluster = Cluster(self.place, "source")
        counter = IngestCounter(cluster)
        self.addCleanup(counter.close)
        self.start(cluster)
        Tidb(self.client, counter, [TABLE])
        table = f"shop.t{TABLE}"

        def insert(rows: range) -> int:
            return commit(self.client, {row_key(TABLE, row): row_value(b"note") for row in rows})

        committed = insert(range(9))
        self.assertRegex(self.run_command("tables", "history", table, *self.pd).stdout, f"^{committed} .* 9 inserted")

        undo = "tables", "undo", table, "--since", committed - 1, "--to", self.place.path("undo.sql")
        self.assertNotIn("the clock of this machine", self.run_command(*undo, *self.pd).stderr)
        # Without PD, the command cannot request a flush itself.
        with ThreadPoolExecutor() as pool:
            undoing = pool.submit(self.run_command, *undo)
            while not undoing.done():
                self.flush()
        self.assertIn("the clock of this machine", undoing.result().stderr)

        insert(range(9, 12))
        commit(self.client, {catalog_key(b"DB:%d" % DATABASE_ID, b"Table:%d" % TABLE): None})
        exported = self.run_command("tables", "export", table, "--to", self.place.path("export"), *self.pd)
        self.assertIn("with 12 rows", exported.stdout)
        self.assertNotIn("was not dropped", exported.stderr)


if __name__ == "__main__":
    unittest.main()
