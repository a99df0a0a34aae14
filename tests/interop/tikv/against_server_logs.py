"""A healthy cluster gets no warning from us in the log of TiKV or PD."""

import re
from collections.abc import Iterable

from harness.ports import free_port
from harness.standby import Standby
from harness.txn_client import TxnClient
from harness.workplace import START_SECONDS, TARGET, wait_until
from interop.benchmarks.overhead import COORDINATOR, SIDECAR, Setting
from interop.launchers.fleet import http
from interop.launchers.server_logs import ServerLog
from interop.launchers.tikv_stores import LOG_START_FLAGS, TikvCluster
from interop.tikv.against_tikv import WithTikv

# Servers log these when the machine is busy, whatever their clients do.
SLOWNESS = re.compile("slow|too long|handle ready|peer messages|scheduler handle command|clock offset", re.IGNORECASE)


def ours(warnings: Iterable[str]) -> list[str]:
    return [message for message in warnings if not SLOWNESS.search(message)]


def regions_backed_up(cluster: TikvCluster) -> int:
    page = http(f"http://{cluster.tikv.status}/metrics")
    found = re.search(r'^tikv_backup_range_duration_seconds_count\{type="scan"\} (\d+)', page, re.MULTILINE)
    return int(found[1]) if found else 0


class ServerLogs(WithTikv):
    def assert_no_warning(self, name: str) -> None:
        setting = Setting(name, self.place, TARGET / "tikv-pitr")
        setting.start()

        warnings = setting.measure(rate=5, duration=30).warnings
        self.assertEqual(ours(warnings), [])

    def test_a_sidecar_causes_no_warning(self) -> None:
        self.assert_no_warning(SIDECAR)

    def test_the_coordinator_causes_no_warning(self) -> None:
        self.assert_no_warning(COORDINATOR)

    def test_a_periodic_snapshot_causes_no_warning(self) -> None:
        cluster, url = TikvCluster(self.place, "source", own_log_backup=True).start(), self.archive("archive")
        TxnClient(cluster.pd).begin().put_together([b"key"], [b"value"])
        self.place.tikv_pitr("log", "start", "-u", cluster.pd, "--task-name", "t", "-s", url, *LOG_START_FLAGS)
        flags = "-u", cluster.pd, "-s", url, "--status-addr", f"127.0.0.1:{free_port()}", "--set=snapshot-interval=90s"
        self.place.spawn("serve", TARGET / "tikv-pitr", "serve", *flags)

        def snapshots() -> int:
            return len(list(self.place.path("archive").glob("bases/*/backupmeta")))

        wait_until("the first snapshot", START_SECONDS, lambda: snapshots() >= 1)
        log = ServerLog(self.place.path("source-tikv.log"))
        wait_until("the second snapshot", START_SECONDS, lambda: snapshots() >= 2)
        self.assertEqual(ours(log.warnings()), [])

    def test_the_periodic_checks_of_a_standby_cause_no_warning(self) -> None:
        self.start()
        self.client.begin().put_together([b"key"], [b"value"])
        self.log_start("archive", "--with-snapshot")
        cluster = TikvCluster(self.place, "standby").start()
        standby = Standby(self.place, cluster, self.archive("archive"))
        standby.follow()
        standby.wait_for(self.wait_logged())

        log = ServerLog(self.place.path("standby-tikv.log"))

        def wait_for_check() -> None:
            before = regions_backed_up(cluster)
            wait_until("a check for clients", START_SECONDS, lambda: regions_backed_up(cluster) > before)

        # The store may renew its timestamp just before one check by chance.
        for _ in range(3):
            wait_for_check()
        self.assertEqual(ours(log.warnings()), [])
