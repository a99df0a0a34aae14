"""A real tikv-server that writes its own log, with `serve` as the coordinator: the fixture of the tests of unattended operation."""

import contextlib
import json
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

    def tasks(self) -> Any:
        """There is none while `serve` registers the task again."""
        return json.loads(self.place.tikv_pitr("log", "status", "-u", self.pd, "--json", ends=(0, 21, 22)))["tasks"]

    def task(self) -> Any:
        return self.tasks()[0]

    def offers(self, at: int) -> bool:
        return any(period["from"]["tso"] <= at <= period["to"]["tso"] for task in self.tasks() for period in task.get("restorable", []))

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
        self.assertEqual((verified["verified"], verified.get("warnings", [])), (True, []))

        scanned = json.loads(it.place.tikv_pitr("verify", "scan", "-u", it.pd, "--at", at, "--json"))
        self.assertEqual((verified["scan_digest"], verified["keys"]), (scanned["digest"], scanned["keys"]))

    def assert_snapshot_follows(self, loss: int) -> None:
        """Asserts that `serve` takes a snapshot by itself, and that later times are exact."""
        it = self.it
        it.wait("a snapshot follows", lambda: it.has_snapshot_after(loss))
        self.assert_exact(it.log("after-snapshot"))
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
