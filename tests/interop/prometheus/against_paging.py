"""With default settings, a real TiKV and the shipped rules, each outage raises a critical alert soon, and its repair clears it soon."""

import contextlib
import json
import os
import re
import signal
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from unittest import mock

from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import TARGET, end, wait_until
from interop.launchers.fleet import http
from interop.launchers.storages import Minio
from interop.launchers.tikv_stores import TikvCluster, TikvServer, server
from interop.prometheus.against_prometheus import JOB, RULES, Workshop
from interop.tikv.bucket_deployment import BucketProxy

# What docs/alerts.md promises, and the scrape interval of its example.
LIMIT_SECONDS, SCRAPE_INTERVAL = 180, "15s"
START_SECONDS = 400
# TiKV pauses its log after 30 failed flushes. This is long enough for that, and for `serve` to resume it in vain.
PAUSE_CYCLE_SECONDS = 300
MAX_LINES, MAX_CHARACTERS = 15, 1200


class Paging(Workshop):
    peer = "tikv"
    limit_seconds = 1500
    own_log_backup = True

    def setUp(self) -> None:
        server()
        super().setUp()
        # The AWS client of TiKV would ask the machine for its region.
        self.enterContext(mock.patch.dict(os.environ, AWS_EC2_METADATA_DISABLED="true", AWS_REGION="us-east-1"))
        self.cluster = TikvCluster(self.place, "source", own_log_backup=self.own_log_backup)
        self.cluster.tikv.use_default_flush_interval()
        self.cluster.tikv.start_seconds = START_SECONDS
        self.cluster.start()
        self.other_stores: list[str] = []
        self.admin, self.addr = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.url = f"local://{self.place.path('archive')}"

    def start_serve(self) -> None:
        flags = ["-u", self.cluster.pd, "-s", self.url, "--retention", "7d", "--status-addr", self.admin]
        flags += [] if self.own_log_backup else ["--store-address", self.cluster.store]
        flags += ["--send-credentials-to-tikv"] if self.url.startswith("s3:") else []
        self.serve = self.place.spawn("serve", TARGET / "tikv-pitr", "serve", *flags)
        for store in [] if self.own_log_backup else self.other_stores:
            flags = ["-u", self.cluster.pd, "--store-address", store, "--status-addr", f"127.0.0.1:{free_port()}"]
            self.place.spawn("sidecar", TARGET / "tikv-pitr", "serve", *flags)

    def start_prometheus(self) -> None:
        job = {"job_name": JOB, "scrape_interval": SCRAPE_INTERVAL, "static_configs": [{"targets": [self.admin]}]}
        config = self.place.path("prometheus.yml")
        config.write_text(json.dumps({"rule_files": [str(RULES)], "scrape_configs": [job]}))
        flags = f"--config.file={config}", f"--storage.tsdb.path={self.place.path('tsdb')}", f"--web.listen-address={self.addr}"
        self.place.spawn("prometheus", self.prometheus, *flags)

    def start_writes(self) -> None:
        client, stopped = TxnClient(self.cluster.pd), threading.Event()

        def write() -> None:
            while not stopped.wait(1):
                # The store may be down.
                with contextlib.suppress(Exception):
                    client.begin().put_together([os.urandom(8).hex().encode()], [os.urandom(200)])

        threading.Thread(target=write, daemon=True).start()
        self.addCleanup(stopped.set)

    def use_bucket(self) -> BucketProxy:
        self.minio = Minio(self.place).start()
        proxy = BucketProxy(self.minio.addr)
        self.addCleanup(proxy.close)
        self.url = self.minio.url("log").replace(self.minio.addr, proxy.address)
        return proxy

    def use_small_disk(self) -> None:
        disk = self.place.path("disk")
        disk.mkdir()
        if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16m", "tmpfs", disk], check=False).returncode != 0:
            self.skipTest("a tmpfs cannot be mounted")
        self.addCleanup(subprocess.run, ["umount", "--lazy", disk], check=True)
        self.url = f"local://{disk}/archive"

    @contextlib.contextmanager
    def full_disk(self) -> Iterator[None]:
        filler = self.place.path("disk/filler")
        with contextlib.suppress(OSError):
            filler.write_bytes(bytes(16 << 20))
        yield
        filler.unlink()

    @contextlib.contextmanager
    def killed(self, process: subprocess.Popen[bytes], restart: Callable[[], object]) -> Iterator[None]:
        end(process, signal.SIGKILL)
        yield
        restart()

    def status(self) -> str:
        command = [TARGET / "tikv-pitr", "status", "-u", self.cluster.pd]
        text = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout
        self.assertLessEqual(len(text.splitlines()), MAX_LINES, text)
        self.assertLessEqual(len(text), MAX_CHARACTERS, text)
        self.assertNotRegex(text, r"[<{]|\btask\b" + ("|sidecar" if self.own_log_backup else ""))
        return text

    def query(self, expression: str) -> list[dict[str, str]]:
        try:
            answer = http(f"http://{self.addr}/api/v1/query?query={urllib.parse.quote(expression)}")
        except OSError:
            return []
        return [series["metric"] for series in json.loads(answer)["data"]["result"]]

    def critical_alerts(self) -> list[str]:
        alerts = json.loads(http(f"http://{self.addr}/api/v1/alerts"))["data"]["alerts"]
        firing = [alert["labels"] for alert in alerts if alert["state"] == "firing"]
        return sorted(f"{labels['alertname']} {labels.get('cause', '')}".strip() for labels in firing if labels["severity"] == "critical")

    def seconds_until(self, since: float, fires: bool) -> int:
        while bool(self.critical_alerts()) != fires:
            if time.monotonic() - since > LIMIT_SECONDS:
                self.fail(f"after {LIMIT_SECONDS} s: {self.critical_alerts()}\n{self.status()}")
            time.sleep(2)
        return round(time.monotonic() - since)

    def check(self, outage: Callable[[], contextlib.AbstractContextManager[None]], alert: str, cause: str, lasts: int = 0) -> None:
        """`alert` and `cause` are patterns for the only critical alert and for the first line of `status`, during at least `lasts` seconds."""
        self.start_writes()
        self.start_serve()
        self.start_prometheus()
        wait_until("the cluster is protected", START_SECONDS, lambda: self.query("tikv_pitr_protected==1") and not self.critical_alerts())
        wait_until("the metric has the requested interval", START_SECONDS, lambda: self.query("tikv_pitr_flush_interval_seconds<180"))
        print(self.status(), flush=True)

        began = time.monotonic()
        with outage():
            fired = self.seconds_until(began, fires=True)
            seen: set[str] = set()
            while not seen or time.monotonic() - began < lasts:
                self.assertRegex(", ".join(self.critical_alerts()), f"^({alert})$")
                text = self.status()
                self.assertRegex(text, f"^protected: {cause}")
                if (shape := re.sub(r"\d+", "", text)) not in seen:
                    seen.add(shape)
                    print(text, flush=True)
                time.sleep(5)
            repaired = time.monotonic()
        cleared = self.seconds_until(repaired, fires=False)
        print(f"{self.id()}: fired after {fired} s, cleared after {cleared} s\n{self.status()}", flush=True)

    def test_denied_writes(self) -> None:
        bucket = self.use_bucket()
        self.check(lambda: bucket.applying(lambda *_: "AccessDenied"), "TikvPitrNotProtected failing", "no.*AccessDenied", PAUSE_CYCLE_SECONDS)

    def test_a_full_disk(self) -> None:
        self.use_small_disk()
        self.check(self.full_disk, "TikvPitrNotProtected failing", "no.*no space left", PAUSE_CYCLE_SECONDS)

    def test_a_dead_store(self) -> None:
        tikv = self.cluster.tikv
        self.check(lambda: self.killed(tikv.process, tikv.start), "TikvPitrNotProtected cluster_down", "no.*no TiKV can be reached")

    def test_a_dead_serve(self) -> None:
        self.check(lambda: self.killed(self.serve, self.start_serve), "TikvPitrNobody", "no")

    def test_one_dead_store_of_three(self) -> None:
        for name in "second", "third":
            tikv = TikvServer(self.place, name, self.cluster.pd, own_log_backup=self.own_log_backup)
            tikv.use_default_flush_interval()
            tikv.start_seconds = START_SECONDS
            tikv.start()
            self.other_stores.append(tikv.store)
        alerts = "TikvPitrStoreDown|TikvPitrNotProtected (stores_down|unproven)"
        self.check(lambda: self.killed(tikv.process, tikv.start), alerts, ".*cannot be reached")


class WithSidecar(Paging):
    own_log_backup = False
