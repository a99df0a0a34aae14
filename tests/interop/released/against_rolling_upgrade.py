"""A released `serve` and the current one run at the same time under load, until the current one migrates the archive."""

import concurrent.futures
import json
import os
import pathlib
import signal
import tempfile
import threading
import unittest
from collections.abc import Callable
from typing import Any

from harness.etcd import read_folder
from harness.import_client import encode_key
from harness.parts import Cluster
from harness.polling import commit, read_all
from harness.ports import free_port
from harness.releases import KEY_PREFIX, archived_checkpoint, scan
from harness.txn_client import TxnClient
from harness.workplace import START_SECONDS, TARGET, Workplace, wait_until
from interop.launchers.fleet import http
from interop.launchers.programs import program
from interop.launchers.tikv_stores import server
from interop.tikv.deployment import Deployment

CURRENT = str(TARGET / "tikv-pitr")
# Each transaction writes below both. With sidecars, another store leads each.
LEFT, RIGHT = f"{KEY_PREFIX}left/".encode(), f"{KEY_PREFIX}right/".encode()
JOB_LOCKS = "/tikv-pitr/v1/jobs/lock"
JOBS_STARTED = "running the background jobs"


class Load:
    """Commits transactions until it is stopped, and remembers them."""

    def __init__(self, pd: str) -> None:
        self.client = TxnClient(pd)
        self.written: dict[bytes, bytes | None] = {}
        self.stopping = threading.Event()
        self.running = concurrent.futures.ThreadPoolExecutor(1).submit(self.run)

    def run(self) -> None:
        number = 0
        while not self.stopping.wait(0.05):
            number += 1
            changes: dict[bytes, bytes | None] = {}
            for side in LEFT, RIGHT:
                # No later transaction touches this key, so the loss of any one shows at the end.
                changes[side + b"added/%06d" % number] = b"%06d" % number * (1 if number % 10 else 50)
                changes[side + b"updated"] = b"%d" % number
                changes[side + b"temporary/%06d" % number] = b"1"
                changes[side + b"temporary/%06d" % (number - 1)] = None
            commit(self.client, changes)
            self.written |= changes

    def stop(self) -> dict[bytes, bytes]:
        """Returns the data that the cluster must have."""
        self.stopping.set()
        self.running.result()
        return {key: value for key, value in self.written.items() if value is not None}


class Serve:
    """One run of `serve`, with a log file of its own."""

    def __init__(self, place: Workplace, program: str, settings: str, flags: tuple[str, ...]) -> None:
        name = f"serve-{len(place.processes)}-{'current' if program == CURRENT else 'released'}"
        self.address = f"127.0.0.1:{free_port()}"
        self.log: pathlib.Path = place.path(f"{name}.log")
        config = place.path(f"{name}.toml")
        config.write_text(f'status-addr = "{self.address}"\n{settings}')
        self.process = place.spawn(name, program, "serve", "--config", config, *flags)

    def page(self) -> Any:
        try:
            return json.loads(http(f"http://{self.address}/status.json"))
        except OSError:
            return {}

    def election(self) -> Any:
        return self.page().get("coordinator") or {}


class WithBothVersions(unittest.TestCase):
    peer = "released"
    limit_seconds = 1800

    def setUp(self) -> None:
        self.released = os.environ.get("PITR_RELEASED", "")
        if not self.released:
            self.skipTest("PITR_RELEASED does not name the released tikv-pitr")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-interop-"))
        self.addCleanup(self.place.stop_all)
        self.archive: pathlib.Path = self.place.path("archive")
        self.url = f"local://{self.archive}"
        self.running: list[Serve] = []

        if any(version in self.place.run(self.released, "--version") for version in ("0.1.", "0.2.")):
            self.skipTest("a rolling upgrade needs 0.3.0 or later")

    def start_log(self, pd: str, *flags: str) -> None:
        self.pd, self.client = pd, TxnClient(pd)
        self.place.run(self.released, "log", "start", "-u", pd, "--task-name", "demo", "-s", self.url, *flags)

    def start_load(self) -> None:
        self.load = Load(self.pd)
        self.addCleanup(self.load.stop)

    def start(self, program: str, settings: str) -> Serve:
        """Returns once the process has its place in the election."""
        flags = "-s", self.url, "--retention", "7d"
        serve = Serve(self.place, program, f'pd-endpoints = ["{self.pd}"]\n{settings}', flags)
        self.running.append(serve)
        self.wait(f"{serve.log} stands for election", lambda: serve.election().get("leader"))
        return serve

    def stop(self, serve: Serve) -> None:
        self.running.remove(serve)
        serve.process.send_signal(signal.SIGTERM)
        self.assertEqual(serve.process.wait(START_SECONDS), 0, f"see {serve.log}")

    def wait(self, what: str, condition: Callable[[], object]) -> None:
        """Fails at once if the task, a process or the load stops."""

        def check() -> object:
            self.assertEqual(len(read_folder(self.client, "/tidb/br-stream/info")), 1, "the task was removed")
            self.assertEqual(read_folder(self.client, "/tidb/br-stream/pause"), {})
            self.assertEqual(read_folder(self.client, "/tidb/br-stream/last-error"), {})
            for serve in self.running:
                self.assertIsNone(serve.process.poll(), f"see {serve.log}")
            if self.load.running.done():
                self.load.running.result()
            return condition()

        wait_until(what, START_SECONDS, check)

    def wait_archived(self) -> int:
        at: int = self.client.now()
        self.wait(f"the archive has the checkpoint {at}", lambda: archived_checkpoint(self.archive) >= at)
        return at

    def assert_checkpoint_advances(self) -> None:
        for _ in range(2):
            self.wait_archived()

    def assert_leads(self, serve: Serve) -> None:
        self.wait(f"{serve.log} leads", lambda: serve.election().get("leads"))
        self.assert_checkpoint_advances()

    def is_migrated(self) -> bool:
        return (self.archive / "tikv-pitr/catalog/current").read_bytes().startswith(b"tikv-pitr catalog 2\n")

    def assert_waits_with_migration(self, coordinator: Serve) -> None:
        self.assert_leads(coordinator)
        self.assertFalse(self.is_migrated())

    def assert_runs_jobs(self, current: Serve) -> None:
        def has_succeeded() -> bool:
            task = json.loads(self.place.tikv_pitr("log", "status", "-u", self.pd, "--json", ends=(0, 21, 22)))["tasks"][0]
            return any(job["last_success"] for job in task.get("jobs", []))

        self.assert_leads(current)
        daemon = current.page()["daemon"].encode()
        self.wait(f"{current.log} has the lock of the jobs", lambda: list(read_folder(self.client, JOB_LOCKS).values()) == [daemon])
        self.wait(f"{current.log} starts the jobs", lambda: JOBS_STARTED in current.log.read_text())
        self.wait("a job has succeeded", has_succeeded)

    def assert_restores_the_load(self) -> None:
        expected = self.load.stop()
        at = self.wait_archived()
        for serve in list(self.running):
            self.stop(serve)

        def differences(found: dict[bytes, bytes]) -> list[bytes]:
            return sorted(key for key in found | expected if found.get(key) != expected.get(key))

        self.assertGreater(len(expected), 0)
        # Older releases leave times without a proof. The flag accepts no known loss.
        self.assertEqual(json.loads(self.place.tikv_pitr("gaps", "-s", self.url, "--json", "--accept-doubts"))["gaps"], [])
        # A snapshot would hide what the log has lost before it.
        self.assertEqual(differences(scan(self.place, self.archive, at, "--log-only", "--accept-doubts")), [])

        target = Cluster(self.place, "target").start()
        target.restore(self.url, at, "--accept-doubts")
        self.assertEqual(differences(read_all(TxnClient(target.pd), at)), [])


class RollingSidecars(WithBothVersions):
    def test_an_upgrade_of_one_store_at_a_time_loses_nothing(self) -> None:
        stores = self.start_two_stores()
        left_settings, right_settings = (f'store-id = {store}\n[log-backup]\nmax-flush-interval = "2s"\n' for store in stores)
        self.start_load()
        left = self.start(self.released, left_settings)
        right = self.start(self.released, right_settings)
        self.assert_leads(left)

        self.stop(right)
        right = self.start(CURRENT, right_settings)
        self.assert_waits_with_migration(left)

        # The released sidecar now works under the current coordinator.
        self.stop(left)
        left = self.start(self.released, left_settings)
        self.assert_waits_with_migration(right)

        self.stop(left)
        self.start(CURRENT, left_settings)
        self.assert_runs_jobs(right)
        self.wait("the migration", self.is_migrated)
        self.assert_restores_the_load()

    def start_two_stores(self) -> list[int]:
        """Starts the log too. Returns the stores that lead LEFT and RIGHT."""
        pd, admin = (f"127.0.0.1:{free_port()}" for _ in range(2))
        addresses = "--pd-addr", pd, "--admin-addr", admin, "--store-addr", "127.0.0.1:0"
        self.place.spawn("source", Cluster.program, "--data-dir", self.place.path("source"), "--stores", 2, *addresses)
        log = self.place.path("source.log")
        wait_until(f"the playground serves; see {log}", START_SECONDS, lambda: '"admin_addr"' in log.read_text())
        self.start_log(pd)
        client = TxnClient(pd)
        stores = [store["id"] for store in json.loads(http(f"http://{admin}/stores"))]

        def locate(key: bytes) -> Any:
            return client.ask_pd("GetRegion", region_key=encode_key(key))

        def move(key: bytes, store: int) -> None:
            if locate(key).leader.store_id != store:
                http(f"http://{admin}/regions/{locate(key).region.id}/leader/{store}", "POST")
            wait_until(f"store {store} leads {key!r}", START_SECONDS, lambda: locate(key).leader.store_id == store)

        http(f"http://{admin}/regions/{locate(RIGHT).region.id}/split?key={RIGHT.hex()}", "POST")
        wait_until("PD knows of the split", START_SECONDS, lambda: locate(LEFT).region.id != locate(RIGHT).region.id)
        move(LEFT, stores[0])
        move(RIGHT, stores[1])
        return stores


class RollingCoordinators(WithBothVersions):
    def test_the_log_of_tikv_passes_from_the_released_coordinator_to_the_current_one(self) -> None:
        server(), program("pd")
        deployment = Deployment(self.place)
        self.addCleanup(deployment.stop)
        settings = 'source = "builtin"\n[log-backup]\nmax-flush-interval = "10s"\n'
        self.start_log(deployment.pd, "--source", "builtin", *deployment.cluster.log_start_flags)
        self.start_load()
        released = self.start(self.released, settings)
        self.assert_leads(released)

        current = self.start(CURRENT, settings)
        self.assert_waits_with_migration(released)

        self.stop(released)
        self.assert_runs_jobs(current)
        self.wait("the migration", self.is_migrated)
        self.assert_restores_the_load()


if __name__ == "__main__":
    unittest.main()
