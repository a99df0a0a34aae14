"""With its default settings, `serve -s` sorts the log of a volume, and searches give the same answers."""

import os
import unittest

from harness.workplace import START_SECONDS, wait_until
from interop.juicefs.logged_volume import LoggedVolume


class SortedLogs(unittest.TestCase):
    def test_a_file_is_found_with_intact_and_with_damaged_sorted_parts(self) -> None:
        volume = LoggedVolume(self.addCleanup, runs_jobs=True)
        plan = volume.format(trash_days=1) / "plan"
        # A sorted part ends at a snapshot. One within the burst could leave most of it unsorted.
        wait_until("the first snapshot", START_SECONDS, lambda: any(volume.place.path("archive").glob("bases/*/backupmeta")))
        volume.logged()
        plan.write_text("first")
        written = volume.now()
        # The quickest way to 16 MiB of metadata changes.
        for number in range(320):
            os.setxattr(plan, "user.note", b"%06d" % number * 10_000)
        plan.unlink()
        plan.write_text("created again")
        volume.logged()
        volume.wait_sorted(written)
        for _ in "intact", "damaged":
            sizes = [version["bytes"] for version in volume.lines("volumes", "history", "/plan")]
            self.assertEqual(sizes, [13, 5])
            self.assertIn("/plan", [entry["path"] for entry in volume.lines("volumes", "ls", "/", "--at", written)])
            for part in volume.place.path("archive/tikv-pitr/sorted").glob("*/*.log"):
                with part.open("r+b") as file:
                    file.write(bytes(part.stat().st_size // 2))
