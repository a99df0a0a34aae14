"""The alerts, the dashboard, the status page and `status` agree during four outages, and all recover."""

import re
import signal
import subprocess
import time

from harness.parts import Cluster
from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import TARGET, end
from interop.launchers.fleet import http
from interop.launchers.storages import Minio
from interop.launchers.tikv_stores import TikvCluster, server
from interop.prometheus.against_prometheus import Scraped

LIMIT_SECONDS, LAG_LIMIT = 400, "40s"
OUTAGE_ALERTS = {"failing", "unreadable", "lag", "Lag", "Nobody", "down", "refused", "earlier_loss", "check_failed"}


class Outages(Scraped):
    limit_seconds = 1500

    def start_cluster(self) -> list[str]:
        """Returns the flags of `serve` that select the writer of the log."""
        self.cluster = Cluster(self.place, "source").start()
        return ["--store-address", self.cluster.store]

    def status(self) -> tuple[int, str]:
        command = [TARGET / "tikv-pitr", "status", "-u", self.cluster.pd, "--max-lag", LAG_LIMIT]
        done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        return done.returncode, done.stdout

    def headline(self) -> str:
        try:
            return re.findall(r'class="headline">([^<]*)', http(f"http://{self.admin}/"))[0]
        except OSError:
            return "no answer"

    def expect(self, status: str, headline: str, panel: int, alerts: set[str]) -> str:
        """Waits until all four say this at the same time. Returns the text of `status`."""
        deadline = time.monotonic() + LIMIT_SECONDS
        while True:
            (code, text), page, shown, firing = self.status(), self.headline(), self.panel("Protected"), set(self.firing())
            has_alerts = alerts <= firing if alerts else not firing & OUTAGE_ALERTS
            if re.match(status, text) and code == (0 if panel == 1 else 21) and re.match(headline, page) and shown == panel and has_alerts:
                print(f"{page}; {sorted(firing)}\n{text}", flush=True)
                return text
            self.assertLess(time.monotonic(), deadline, f"{page}; {shown}; {firing}\n{text}")
            time.sleep(2)

    def expect_recovery(self) -> None:
        text = self.expect("protected: yes\n", "Protected$", 1, set())
        self.assertNotIn("refused", text)
        self.assertLessEqual(len(text.splitlines()), 15, text)

    def test_all_agree_and_recover(self) -> None:
        mode, minio, self.admin = self.start_cluster(), Minio(self.place).start(), f"127.0.0.1:{free_port()}"
        client, url = TxnClient(self.cluster.pd), minio.url("log")
        settings = "--set", "log-backup.max-flush-interval=10s", "--set", f"lag-limit={LAG_LIMIT}", "--send-credentials-to-tikv"
        command = TARGET / "tikv-pitr", "serve", "-u", self.cluster.pd, "-s", url, "--status-addr", self.admin, *settings, *mode
        serve = self.place.spawn("serve", *command)
        self.start_prometheus([self.admin])
        self.expect_recovery()

        end(minio.process, signal.SIGTERM)
        client.begin().put_together([b"key"], [b"written during the outage"])
        self.expect("protected: no, .*storage.*\naction: ", "Not protected since .*storage", 0, {"failing"})
        minio.start()
        self.expect_recovery()

        end(serve, signal.SIGKILL)
        self.expect(f"protected: no, .*\naction: .*serve -u {self.cluster.pd} ", "no answer", -1, {"Nobody"})
        self.place.spawn("serve", *command)
        self.expect_recovery()

        transaction = client.begin()
        transaction.ttl = 3_600_000
        transaction.prewrite(b"locked", b"value", b"locked")
        self.expect("protected: no, .*lags.*held by", "Not protected since .*lags", 0, {"lag"})
        transaction.commit([b"locked"])
        self.expect_recovery()

        # MinIO has a folder for each object.
        logs = {log: self.place.path(log.name) for log in self.place.path("minio-drive").rglob("*.log")}
        for log, elsewhere in logs.items():
            log.rename(elsewhere)
        self.place.tikv_pitr("gaps", "-s", url, ends=(20,))
        # A snapshot follows at once, so only earlier times stay lost.
        self.expect("protected: yes; .*earlier points in time", "Protected, but .*earlier points in time", 1, {"earlier_loss"})
        for log, elsewhere in logs.items():
            elsewhere.rename(log)
        self.place.tikv_pitr("gaps", "-s", url)
        self.expect_recovery()


class WithTheLogOfTikv(Outages):
    peer = "tikv"

    def start_cluster(self) -> list[str]:
        server()
        self.cluster = TikvCluster(self.place, "source", own_log_backup=True).start()
        return ["--set", "lock-standstill=20s"]
