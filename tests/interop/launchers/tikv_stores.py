"""Real tikv-servers at a real PD, in the places where the demo and the other tests have a playground."""

import json
import os
import pathlib
import re
import signal
import subprocess
import unittest
import urllib.error
import urllib.request

from harness.parts import Cluster
from harness.ports import free_port
from harness.workplace import ANSWER_SECONDS, Failure, Workplace, end, wait_until
from interop.launchers.fleet import Fleet, http
from interop.launchers.pd import RealPd

CONFIG = """
[server]
addr = "{store}"
advertise-addr = "{store}"
status-addr = "{status}"
advertise-status-addr = "{status}"

[storage]
data-dir = "{data}"
reserve-space = "0MB"

[storage.block-cache]
capacity = "256MB"

[raftstore]
capacity = "20GB"

[rocksdb]
max-open-files = 1024

[raftdb]
max-open-files = 256

# A TiKV asks PD for its members every 10 min; the tests replace them faster.
[pd]
update-interval = "3s"

[log-backup]
enable = {own_log_backup}
# The shortest that TiKV takes.
max-flush-interval = "10s"
"""


# A build of TiKV's main branch is safe, but has the version of a beta that can abort while its changes are tailed.
LOG_START_FLAGS = ("--allow-unsafe-version",)


def server():
    """The tikv-server that TIKV_SERVER names; without it the test is absent."""
    program = os.environ.get("TIKV_SERVER")
    if not program:
        raise unittest.SkipTest("TIKV_SERVER does not name a tikv-server")
    if not pathlib.Path(program).is_file():
        raise Failure(f"TIKV_SERVER={program} is no file")
    return program


def release() -> tuple[int, int]:
    """The major and minor version of the server."""
    found = re.search(r"Release Version:\s+(\d+)\.(\d+)", version())
    if not found:
        raise Failure(f"{server()} prints no version")
    return int(found[1]), int(found[2])


def require_release(first: tuple[int, int], feature: str) -> None:
    """Reports the test as absent if the server is older."""
    if release() < first:
        raise unittest.SkipTest(f"TiKV before {first[0]}.{first[1]} lacks {feature}")


def version():
    said = subprocess.run([server(), "--version"], capture_output=True, text=True, check=True).stdout
    return " ".join(line.strip() for line in said.splitlines() if "Version" in line or "Hash" in line)


class TikvServer:
    """One process; `own_log_backup` as TiKV's option `log-backup.enable`."""

    start_seconds = 60

    def __init__(self, place: Workplace, name: str, pd: str, own_log_backup: bool = False, lines: str = "") -> None:
        self.place, self.name, self.pd = place, name, pd
        self.store, self.status = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.data = place.path(name)
        self.config = place.path(f"{name}.toml")
        self.config.write_text(CONFIG.format(
            store=self.store, status=self.status, data=self.data,
            own_log_backup=str(own_log_backup).lower(),
        ) + lines)

    def use_default_flush_interval(self) -> None:
        self.config.write_text(self.config.read_text().replace('max-flush-interval = "10s"', ""))

    def start(self) -> TikvServer:
        self.process = self.place.spawn(self.name, server(), "--config", self.config, "--pd", self.pd)
        wait_until(f"{self.name} serves", self.start_seconds, self.answers)
        return self

    def answers(self):
        self.must_live()
        try:
            return http(f"http://{self.status}/status", timeout=10) is not None
        except OSError:
            return False

    def must_live(self) -> None:
        if self.process.poll() is not None:
            raise Failure(f"{self.name} ended with {self.process.returncode}; see {self.place.path(self.name)}.log")

    def processor_seconds(self):
        return processor_seconds(self.process)


def processor_seconds(process):
    """What a process has used until now."""
    fields = pathlib.Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class TikvCluster(Cluster):
    """A PD and one tikv-server, as the demo has a playground."""

    log_start_flags = LOG_START_FLAGS

    def __init__(self, place, name, real_pd=True, **options):
        super().__init__(place, name, real_pd=True)
        self.tikv = TikvServer(place, f"{name}-tikv", self.pd, **options)
        self.store, self.data = self.tikv.store, self.tikv.data

    def start(self):
        self.real_pd.start()
        self.tikv.start()
        self.process = self.tikv.process
        return self


class TikvFleet(Fleet):
    """Several tikv-servers at one PD, a sidecar beside each."""

    def __init__(self, place, stores=3, own_log_backup=False, lines_of_store="", **options):
        """`lines_of_store`: more of the configuration of each store."""
        super().__init__(place, stores, fronts=False, **options)
        self.lines_of_store = lines_of_store
        self.own_log_backup = own_log_backup
        self.servers = []

    def start_stores(self):
        for at in range(self.count):
            tikv = TikvServer(self.place, f"tikv-{at}", self.pd, self.own_log_backup, self.lines_of_store)
            self.servers.append(tikv.start())

        def registered():
            told = json.loads(http(f"http://{self.pd}/pd/api/v1/stores"))
            stores = {entry["store"]["address"]: entry["store"] for entry in told["stores"] or []}
            up = [s for s in stores.values() if s["state_name"] == "Up"]
            return len(up) == self.count and stores

        stores = wait_until("PD knows every store", 60, registered)
        self.stores = [
            {"id": stores[tikv.store]["id"], "store_addr": tikv.store, "status_addr": tikv.status}
            for tikv in self.servers
        ]

    def stop(self):
        stores = (tikv.process for tikv in self.servers)
        for process in [*self.sidecars, *stores, *(member.process for member in self.pd_members)]:
            if process:
                end(process, signal.SIGTERM)

    def regions(self):
        told = json.loads(http(f"http://{self.pd}/pd/api/v1/regions"))
        return [
            {
                "id": r["id"], "start_key": r["start_key"].lower(), "end_key": r["end_key"].lower(),
                "leader": r.get("leader", {}).get("store_id"),
            }
            for r in told["regions"] or []
        ]

    def command(self, path):
        """The commands of a playground, as operators of PD; whether PD took it."""
        _, _, region, what, *rest = path.replace("?key=", "/").split("/")
        order = {
            "leader": lambda: {"name": "transfer-leader", "to_store_id": int(rest[0])},
            "split": lambda: {"name": "split-region", "policy": "usekey", "keys": [rest[0]]},
            "merge": lambda: {"name": "merge-region", "source_region_id": int(region),
                              "target_region_id": int(rest[0])},
        }[what]()
        order.setdefault("region_id", int(region))
        request = urllib.request.Request(f"http://{self.pd}/pd/api/v1/operators", json.dumps(order).encode())
        try:
            urllib.request.urlopen(request, timeout=ANSWER_SECONDS).close()
            return True
        except urllib.error.HTTPError:
            return False


__all__ = ["RealPd", "TikvCluster", "TikvFleet", "TikvServer", "processor_seconds", "server", "version"]
