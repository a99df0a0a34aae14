"""The first screen of the README, on a real tikv-server that writes its own log."""

import json
import signal
import unittest

from harness.parts import Volume
from harness.workplace import JUICEFS, TARGET, end, wait_until
from interop.launchers.tikv_stores import version
from interop.tikv.against_tikv import WithTikv

FILES = {f"photo-{number}": b"pixels %d" % number * 100 for number in range(10)}
PLAN = b"the plan"


class OneCommand(WithTikv):
    def serve(self) -> None:
        command = "serve", "-u", self.fleet.pd, "-s", self.url, "--retention", "7d", "--status-addr", self.fleet.status[0]
        self.process = self.place.spawn("serve", TARGET / "tikv-pitr", *command)

    def test_a_stock_cluster_is_protected_restored_and_recovered_with_one_command_each(self) -> None:
        print(f"  {version()}", flush=True)
        self.start(1, own_log_backup=True)
        for sidecar in self.fleet.sidecars:
            end(sidecar, signal.SIGTERM)
        volume, self.url = Volume(self.place, self.fleet, "vol"), self.archive("archive")
        volume.format()
        volume.webdav(lambda dav: [dav.must("MKCOL", "photos"), *(dav.must("PUT", f"photos/{name}", data) for name, data in FILES.items())])
        volume.webdav(lambda dav: dav.must("PUT", "plan.txt", PLAN))

        self.serve()
        wait_until("the first snapshot", 120, lambda: list(self.place.path("archive/bases").glob("*/backupmeta")))
        end(self.process, signal.SIGKILL)
        self.serve()
        before = self.client.now()
        volume.webdav(lambda dav: [dav.must("DELETE", "photos"), dav.must("DELETE", "plan.txt")])
        ts = self.wait_logged("pitr", seconds=300)

        self.assertEqual(json.loads(self.place.tikv_pitr("gaps", "-s", self.url, "--json"))["completeness"], "proven")
        self.restores_equal("archive", ts)
        # A real PD has no manual clock, and a stall can divide a burst. Only the time of a single commit is left to the command.
        plan, folder = self.place.path("plan.txt"), self.place.path("recovered")
        self.place.tikv_pitr("volumes", "recover", "/plan.txt", "--to", plan, "-s", self.url, "--juicefs", JUICEFS)
        self.assertEqual(plan.read_bytes(), PLAN)
        self.place.tikv_pitr("volumes", "recover", "/photos", "--at", before, "--to", folder, "-s", self.url, "--juicefs", JUICEFS)
        self.assertEqual({file.name: file.read_bytes() for file in folder.iterdir()}, FILES)


if __name__ == "__main__":
    unittest.main()
