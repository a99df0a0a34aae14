"""A cluster that follows an archive."""

import json
import signal
import subprocess
from typing import Any

from harness.parts import Cluster
from harness.workplace import TARGET, Workplace, end, wait_until


class Standby:
    """The commands of `tikv-pitr standby` for one cluster."""

    follower: subprocess.Popen[bytes]

    def __init__(self, place: Workplace, cluster: Cluster, archive: str) -> None:
        self.place, self.cluster, self.archive = place, cluster, archive

    def follow(self, *flags: object) -> None:
        command = "standby", "follow", "-u", self.cluster.pd, "-s", self.archive, *flags
        self.follower = self.place.spawn(f"{self.cluster.name}-follower", TARGET / "tikv-pitr", *command)

    def kill_follower(self) -> None:
        end(self.follower, signal.SIGKILL)

    def status(self) -> dict[str, Any]:
        """The status, whatever the health of the standby; empty before it is one."""
        printed = self.place.tikv_pitr("standby", "status", "-u", self.cluster.pd, "--json", ends=(0, 10, 20, 21))
        status: dict[str, Any] = json.loads(printed or "{}")
        return status

    def wait_for(self, ts: int, seconds: int = 300) -> None:
        wait_until(f"the standby reaches {ts}", seconds, lambda: (self.status().get("position") or {}).get("tso", 0) >= ts)

    def promote(self, *flags: object) -> dict[str, Any]:
        report: dict[str, Any] = json.loads(self.place.tikv_pitr("standby", "promote", "-u", self.cluster.pd, "--json", *flags))
        return report
