"""`serve -s` sorts the log that a real tikv-server writes for a volume, and readers of the latest state use the sorted part."""

import json
import os
import signal

from harness.parts import Volume
from harness.workplace import TARGET, end
from interop.juicefs.logged_volume import wait_sorted
from interop.storages.bucket_volumes import Mount
from interop.tikv.against_tikv import FLUSH_SECONDS, WithTikv


class SortedVolume(WithTikv):
    def test_a_search_and_a_restore_read_the_sorted_log_of_tikv(self) -> None:
        self.start(1, own_log_backup=True)
        for sidecar in self.fleet.sidecars:
            end(sidecar, signal.SIGTERM)
        self.log_start("archive", "--source", "builtin", task="pitr")
        url, config = self.archive("archive"), self.place.path("serve.toml")
        config.write_text(f'log-backup.max-flush-interval = "{FLUSH_SECONDS}s"\n')
        command = "serve", "-u", self.fleet.pd, "-s", url, "--config", config, "--status-addr", self.fleet.status[0]
        serve = self.place.spawn("serve", TARGET / "tikv-pitr", *command)
        self.wait_logged("pitr")
        volume = Volume(self.place, self.fleet, "vol")
        volume.format()
        mount = Mount(self.place, volume.url, "live", "--enable-xattr", "--backup-meta", 0)
        self.addCleanup(mount.end)

        plan = mount / "plan"
        plan.write_text("first")
        # The quickest way to 16 MiB of metadata changes.
        for number in range(320):
            os.setxattr(plan, "user.note", b"%06d" % number * 10_000)
        plan.unlink()
        plan.write_text("created again")
        recreated = self.wait_logged("pitr")
        mount.end()
        originals = list(self.place.path("archive/v1").glob("**/*.log"))
        wait_sorted(self.place.path("archive"), recreated)
        latest = self.wait_logged("pitr")
        end(serve, signal.SIGTERM)

        largest = max(originals, key=lambda file: file.stat().st_size)
        largest.write_bytes(bytes(largest.stat().st_size))
        history = self.place.tikv_pitr("volumes", "history", "/plan", "-s", url, "--until", "latest", "--json")
        sizes = [json.loads(line)["bytes"] for line in history.splitlines()]
        # A busy machine may pause within a save.
        self.assertEqual([size for size in sizes if size], [13, 5])
        self.restores_equal("archive", latest)
