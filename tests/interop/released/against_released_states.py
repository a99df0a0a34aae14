"""Long-term states, their shared files, names and keys survive everything that a released version deletes."""

import os
import tempfile
import unittest

from harness.months import CHANGING, CURRENT, STATES_DIR, Months, day, monthly, new_key
from harness.parts import Cluster
from harness.polling import read_all
from harness.txn_client import TxnClient
from harness.workplace import Failure, Workplace


class Downgrade(unittest.TestCase):
    peer = "released"

    def setUp(self) -> None:
        self.released = os.environ.get("PITR_RELEASED", "")
        if not self.released:
            self.skipTest("PITR_RELEASED does not name the released tikv-pitr")
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-interop-")
        self.addCleanup(folder.cleanup)
        self.place = Workplace(folder.name)
        self.addCleanup(self.place.stop_all)

        commands = self.place.run(self.released, "--help")
        self.has_truncate = "gaps" in commands
        # 0.2.0b brought `serve --retention`, `key` and `archive copy` together with it.
        self.has_jobs = "standby" in commands
        self.has_states = self.has_truncate and "--keep-monthly" in self.place.run(self.released, "log", "truncate", "--help")

    def test_the_states_survive_its_retention_and_are_restored_after_the_upgrade(self) -> None:
        if self.has_states:
            self.skipTest("this release maintains the states itself")
        it = Months(self.place)
        it.keep_a_quarter()
        names, before = it.names(), self.objects(it)
        self.assertEqual(len(names), 4)

        it.serve(program=self.released)
        it.pass_month(4)
        it.stop()
        if self.has_truncate:
            self.truncate(it)
        if self.has_jobs:
            self.run_released(it, "archive", "copy", "--to", f"local://{self.place.path('copy')}", "--retention", "1h")
            self.run_released(it, "archive", "repair", "--from", f"local://{self.place.path('copy')}")
            newest = it.snapshots()[-1]
            it.serve("-s", it.url, "--retention", "1h", program=self.released)
            it.advance_to(day(5, 20))
            it.wait_for_job("its retention deletes the older snapshots", lambda: min(it.snapshots(), default=0) > newest)
            it.stop()
        self.assertEqual(self.objects(it), before)

        # The policy is still stored. April has a state only if its log is left.
        it.serve()
        it.advance_to(day(5, 28))
        it.take_snapshot()
        it.pass_month(5)
        end = it.take_snapshot()
        it.stop()
        it.run("log", "truncate", "--until", end, "--yes")
        self.assertEqual([name for name in it.names() if name != monthly(4)], [*names, monthly(5)])
        self.assert_restores(it, [*names, monthly(5)])

    def test_both_versions_truncate_copy_and_read_the_states_of_each_other(self) -> None:
        if not self.has_states:
            self.skipTest("this release has no long-term states")
        it, copy = Months(self.place, program=self.released), f"local://{self.place.path('copy')}"
        # `verify live` has to be the first to find the hidden writes.
        it.sidecar.config.write_text('unlogged-check-interval = "0s"\nverify-restore-interval = "0s"\n' + it.sidecar.config.read_text())
        it.keep_a_quarter()
        for month, writer, reader in (4, CURRENT, self.released), (5, self.released, CURRENT):
            it.program = writer
            it.serve()
            it.pass_month(month)
            it.take_snapshot()
            it.write_hidden(CHANGING + b"hidden-%d" % month)
            at = it.wait_archived()
            it.run("keep", f"wrong-{month}", "--only", "--at", at)
            it.failure(20, "verify", "live", "-u", it.cluster.pd, "--at", at)
            end = it.take_snapshot()
            it.stop()
            it.run("archive", "copy", "--to", copy)
            it.run("log", "truncate", "--until", end, "--keep-monthly", 3, "--shorten-policy", "--yes")
            it.run("archive", "copy", "--to", copy)

            it.program = reader
            for url in it.url, copy:
                it.run("verify", "data", url=url)
                for name in "audit", monthly(month - 2), monthly(month):
                    self.assertEqual(it.scan(name, url), it.expected[name])
            for wrong in range(4, month + 1):
                it.failure(23, "verify", "restore", "--at", f"wrong-{wrong}")

    def test_the_keys_of_the_states_survive_its_retention_and_its_rotation(self) -> None:
        if not self.has_truncate or self.has_states:
            self.skipTest("this release deletes nothing, or maintains the states itself")
        old, new = new_key(self.place, "old.key"), new_key(self.place, "new.key")
        it = Months(self.place, "--master-key", old)
        it.keep_a_quarter()
        names, before = it.names(), self.objects(it)
        self.assertEqual(len(names), 4)

        try:
            self.truncate(it)
        except Failure as refusal:
            # The releases before encryption may refuse such a log.
            if self.has_jobs or "encrypted" not in str(refusal):
                raise
        if self.has_jobs:
            self.place.run(self.released, "log", "stop", "-u", it.cluster.pd, "--task-name", "months")
            self.run_released(it, "key", "add", "--master-key", old, "--new-key", new)
            self.run_released(it, "key", "remove", "-u", it.cluster.pd, "--master-key", new, "--old-key", old)
            self.place.path("old.key").unlink()
            it.key_flags = "--master-key", new

        self.assertEqual(self.objects(it), before)
        self.assert_restores(it, names)

    def truncate(self, it: Months) -> None:
        """Lets the release delete every snapshot that exists now."""
        newest = it.snapshots()[-1]
        it.serve()
        it.advance_to(day(5, 5))
        end = it.take_snapshot()
        it.stop()
        for keep in ("--until", end), ("--keep-daily", 1):
            self.run_released(it, "log", "truncate", *keep, "--yes")
        self.assertGreater(it.snapshots()[0], newest)

    def run_released(self, it: Months, *command: object) -> None:
        self.place.run(self.released, *command, "-s", it.url)

    @staticmethod
    def objects(it: Months) -> dict[str, bytes]:
        return {str(file): file.read_bytes() for file in (it.archive / STATES_DIR).rglob("*") if file.is_file()}

    def assert_restores(self, it: Months, names: list[str]) -> None:
        for name in names:
            target = Cluster(self.place, f"target-{name}").start()
            self.assertTrue(it.json("restore", "point", "-u", target.pd, "--at", name, *it.key_flags)["verified"], name)
            client = TxnClient(target.pd)
            self.assertEqual(read_all(client, client.now()), it.expected[name], name)
            target.destroy()


if __name__ == "__main__":
    unittest.main()
