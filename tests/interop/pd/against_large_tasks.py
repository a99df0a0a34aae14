"""A task with more regions than one page of a listing: the sidecars get their regions from PD's HTTP API."""

import json
import re
import signal
import tempfile
import unittest
from functools import partial
from typing import Any

from harness.parts import Cluster
from harness.workplace import Workplace, end, wait_until
from interop.launchers.fleet import Fleet, http, regions_of
from interop.launchers.programs import program

REGIONS = 1100
PATH = "/pd/api/v1/regions/store/"


def store_regions(pd: str, store: int) -> list[dict[str, Any]]:
    regions: list[dict[str, Any]] = json.loads(http(f"http://{pd}{PATH}{store}"))["regions"]
    return regions


class LargeTasks(unittest.TestCase):
    peer = "pd"

    def setUp(self) -> None:
        program("pd")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-large-"))
        self.addCleanup(self.place.stop_all)
        self.fleet = Fleet(self.place, 3, flush="5s", fronts=False).start()
        self.addCleanup(self.fleet.stop)
        self.stores = [store["id"] for store in self.fleet.stores]

    def split(self, regions: int) -> None:
        # The right part of a split retains the ID. PD itself splits at the bounds of keyspaces, which lie before these keys.
        last = self.fleet.regions()[-1]["id"]
        for number in range(1, regions):
            key = b"z%05d" % number
            wait_until("the region is split", 60, partial(self.fleet.command, f"/regions/{last}/split?key={key.hex()}"))
        wait_until("PD knows all regions", 120, lambda: regions_of(self.fleet.pd) >= regions)

    def list_requests(self) -> int:
        metrics = http(f"http://{self.fleet.pd}/metrics")
        counts = re.findall(r'^pd_service_audit_handling_seconds_count\{.*"GetStoreRegions".*\} (\d+)$', metrics, re.MULTILINE)
        return sum(map(int, counts))

    def test_the_list_of_a_store_has_its_followers_too_and_the_form_that_the_playground_imitates(self) -> None:
        self.split(3)
        for store in self.stores:
            def is_listed(store: int = store) -> bool:
                expected = {(r["id"], r["start_key"].upper(), r["end_key"].upper(), r["version"]) for r in self.fleet.regions()}
                listed = store_regions(self.fleet.pd, store)
                return {(r["id"], r["start_key"], r["end_key"], r["epoch"]["version"]) for r in listed} == expected

            wait_until(f"PD lists all regions for store {store}", 60, is_listed)

        real = store_regions(self.fleet.pd, self.stores[0])[0]
        playground = Cluster(self.place, "playground").start()
        imitated = store_regions(playground.pd, 1)[0]
        self.assertLessEqual(set(imitated), set(real))
        self.assertEqual(set(imitated["epoch"]), set(real["epoch"]))
        self.assertEqual(set(imitated["leader"]), set(real["leader"]))
        self.assertIn(real["leader"], real["peers"])

    def test_a_large_task_advances_also_after_a_store_and_its_sidecar_have_died(self) -> None:
        self.split(REGIONS)
        self.fleet.verb("log", "start", "--task-name", "large", "-s", f"local://{self.place.path('archive')}")
        self.fleet.wait_running("large")
        self.fleet.wait_checkpoint("large", self.fleet.now(), 120)
        self.assertGreaterEqual(self.list_requests(), len(self.stores))

        victim = self.fleet.regions()[0]["leader"]
        end(self.fleet.sidecars[self.stores.index(victim)], signal.SIGKILL)
        self.assertTrue(self.fleet.command(f"/stores/{victim}/crash"))
        self.fleet.wait_checkpoint("large", self.fleet.now(), 120)

        for at in range(self.fleet.count):
            self.assertNotIn("listing all regions", self.place.path(f"sidecar-{at}.log").read_text())


if __name__ == "__main__":
    unittest.main()
