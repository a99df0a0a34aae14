"""Azure is flushed as often as S3 if its listings can begin at a name."""

import json
import tempfile
import unittest

from harness.parts import Cluster
from harness.workplace import START_SECONDS, TARGET, Workplace, wait_until
from interop.launchers.storages import Azurite


class AzurePace(unittest.TestCase):
    peer = "azurite"

    def test_the_interval_is_the_shortest(self) -> None:
        place = Workplace(self.enterContext(tempfile.TemporaryDirectory(prefix="tikv-pitr-azure-pace-")))
        self.addCleanup(place.stop_all)
        azurite, cluster = Azurite(place).start(), Cluster(place, "source").start()
        addresses = "-u", cluster.pd, "--store-address", cluster.store, "--status-addr", "127.0.0.1:0"
        place.spawn("serve", TARGET / "tikv-pitr", "serve", *addresses, "-s", azurite.url("prod"), "--retention", "7d", "--send-credentials-to-tikv")

        def paces() -> list[object]:
            tasks = json.loads(place.tikv_pitr("log", "status", "-u", cluster.pd, "--json", ends=(0, 10, 21)) or "{}").get("tasks", [])
            return [task.get("job_settings", {}).get("flush_pace") for task in tasks]

        wait_until("the pace", START_SECONDS, lambda: paces() == [{"interval_seconds": 5, "requested": True, "limited_by": "minimum"}])
