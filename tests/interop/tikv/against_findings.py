"""What readers find in TiKV's own log and its archive, and what `status` and the pages of `serve` then show."""

import hashlib
import json
import pathlib
import re
import time
import unittest
import urllib.parse

from interop.tikv.deployment import SETTINGS
from interop.tikv.shared_deployment import WithSharedDeployment

# `serve` answers from a reading of the archive that is at most this old, or states its age.
REFRESH_SECONDS = 30


class Findings(WithSharedDeployment):
    def log_into_new(self, pattern: str) -> tuple[int, set[pathlib.Path]]:
        """Logs some keys. Returns a time after that, and the new objects that match."""
        known = set(self.it.archive.glob(pattern))
        at = self.it.log("to-be-lost")
        files = set(self.it.archive.glob(pattern)) - known
        self.assertTrue(files, pattern)
        return at, files

    def test_a_flipped_bit_that_a_scan_meets_is_recorded_and_a_snapshot_follows(self) -> None:
        it = self.it
        lost, files = self.log_into_new("v1/2*/**/*.log")
        for file in files:
            content = bytearray(file.read_bytes())
            content[len(content) // 2] ^= 1
            file.write_bytes(content)

        self.assert_exit(20, "scan", "-s", it.url, "--at", lost)
        self.assertFalse(it.offers(lost), it.status())
        self.assert_snapshot_follows(lost)

    def test_a_lost_meta_that_a_restore_accepts_is_recorded_and_a_snapshot_follows(self) -> None:
        it = self.it
        lost, files = self.log_into_new("v1/backupmeta/*.meta")
        for file in files:
            file.unlink()

        code, report = it.run("restore", "point", "-s", it.url, "--to", f"rocksdb:{it.place.path('with-gaps')}", "--at", lost, "--accept-gaps")
        self.assertNotRegex(report, "verified: +yes")
        self.assertFalse(it.offers(lost), f"exit code {code}\n{report}\n{it.status()}")
        self.assert_snapshot_follows(lost)

    def test_a_catalog_of_a_newer_version_asks_for_an_upgrade(self) -> None:
        it = self.it
        generations = it.archive / "tikv-pitr/catalog/generations"
        # Far enough ahead of those that `serve` commits meanwhile.
        generation = max(int(file.name) for file in generations.iterdir() if file.name.isdigit()) + 5
        content = b"tikv-pitr catalog 2\n" + json.dumps({"generation": generation, "requires": ["future"]}).encode()
        content += hashlib.sha256(content).digest()
        newer = generations / f"{generation:016}"

        newer.write_bytes(content)
        try:
            refusal = self.assert_exit(11, "scan", "-s", it.url, says="PITR1419")
            self.assertIn("upgrade", refusal.lower())
            self.assertNotIn("archive repair", refusal)

            it.wait_status("a newer version")
        finally:
            newer.unlink()

        self.assert_exact(it.log("after-newer-catalog"))

    def test_the_first_answer_of_healthz_after_the_loss_of_all_snapshots_is_current_or_has_its_age(self) -> None:
        it = self.it
        files = {file: file.read_bytes() for file in it.archive.glob("bases/**/*.sst")}
        self.assertTrue(files)

        try:
            for file in files:
                file.unlink()
            lost = it.client.now()

            # The time without a request is the input of this test.
            time.sleep(REFRESH_SECONDS + 5)
            health = it.page("/healthz?verbose")
            is_replaced = it.has_snapshot_after(lost)
        finally:
            for file, content in files.items():
                file.write_bytes(content)

        age = re.search(r"last read (\d+) s ago", health)
        is_outdated = age is not None and int(age[1]) >= REFRESH_SECONDS
        self.assertTrue(health.startswith("503 ") or is_outdated or is_replaced, health)

    def test_the_links_of_the_footer_stay_below_the_path_of_a_proxy(self) -> None:
        page = self.it.page("/")
        links = re.findall(r'href="?([^">]+)', page.partition("<footer>")[2])
        self.assertIn("metrics", links, page)
        self.assertEqual([link for link in links if not urllib.parse.urljoin("/pitr/", link).startswith("/pitr/")], [])

    def test_status_of_an_archive_shows_its_retention_and_its_coordinator(self) -> None:
        it = self.it
        it.wait_status("retention:      7d")
        status = self.assert_exit(0, "status", "-u", it.pd, "-s", it.url, "--verbose", says="retention:      7d")
        self.assertIn(f"coordinator:    {it.address} on host", status)

        other = it.place.path("other")
        other.mkdir()
        self.assert_exit(10, "status", "-u", it.pd, "-s", f"local://{other}", says="no task of this cluster writes")


class UnnoticedRangeDelete(WithSharedDeployment):
    settings = (*SETTINGS, "unlogged-check-interval=0s")

    def test_a_comparison_leaves_the_time_before_it_restorable(self) -> None:
        it = self.it
        before = it.log("destroyed")
        it.delete_range("destroyed")
        after = it.client.now()
        self.assert_exit(20, "verify", "live", "-u", it.pd, "-s", it.url, "--at", before, says="20 of the keys")

        verified = json.loads(it.place.tikv_pitr("verify", "restore", "-s", it.url, "--at", before, "--json", ends=(23,)))
        # The keys that are older than the log, and the destroyed ones.
        self.assertEqual(verified["keys"], 40, verified)

        it.wait_archived(after)
        self.assertIn("differ from the cluster", it.scan(after)[1])
        self.assert_snapshot_follows(after)


if __name__ == "__main__":
    unittest.main()
