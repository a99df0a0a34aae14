"""Whatever a flag, a file, or a name has asked to retain is retained. `sidecar/tests/it/job_reports.rs` has several processes."""

import os
import shutil
import unittest

from harness.months import Months, WithWorkplace, day, monthly, new_key, tso

QUARTER = [monthly(1), monthly(2), monthly(3)]
SERVICE_USER = 54321


class Truncations(WithWorkplace):
    def test_a_damaged_named_state_is_created_again_before_its_log_is_deleted(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        it.run("keep", "audit", "--only", "--at", it.audit_at)
        for file in it.folder_of(it.audit_at).rglob("*.sst"):
            file.unlink()
        shutil.copytree(it.archive, self.place.path("unnoticed"))
        it.failure(20, "verify", "data")
        for url in it.url, f"local://{self.place.path('unnoticed')}":
            it.run("log", "truncate", "--until", it.end, "--yes", url=url)
            self.assert_states(it, ["audit"], url)

    def test_the_log_of_a_lost_state_is_retained_until_that_is_released(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        it.run("keep", "audit", "--only", "--at", it.audit_at)
        shutil.rmtree(it.archive / "tikv-pitr/states")
        truncate = "log", "truncate", "--until", it.end, "--yes"
        self.assertIn("release TSO", it.json(*truncate)["note"])
        self.assertEqual(it.scan(it.audit_at), it.expected["audit"])
        it.run("release", it.audit_at)
        self.assertIsNotNone(it.json(*truncate)["log_begins"])

    def test_a_copy_retains_the_log_of_a_month_until_it_can_create_its_state(self) -> None:
        it = Months(self.place, "--master-key", new_key(self.place, "key"))
        it.log_a_quarter()
        copy = f"local://{self.place.path('copy')}"
        it.run("log", "truncate", "--keep-monthly", 12, "--yes")
        it.run("archive", "copy", "--to", copy)
        truncate = "log", "truncate", "--until", it.end, "--yes"
        self.assertIn("--master-key", it.json(*truncate, url=copy)["note"])
        self.assertEqual(it.scan(it.audit_at, copy), it.expected["audit"])
        it.run(*truncate, *it.key_flags, url=copy)
        self.assert_states(it, QUARTER, copy)
        it.run("archive", "repair", "--dry-run", "--from", copy)

        # The source creates its own states later, which the copy does not need.
        it.run(*truncate, *it.key_flags)
        it.run("archive", "copy", "--to", copy)
        self.assert_states(it, QUARTER, copy)

    def test_a_new_rule_retains_the_last_state_of_each_of_its_periods(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        it.run("log", "truncate", "--until", it.end, "--keep-weekly", 52, "--yes")
        it.run("log", "truncate", "--keep-weekly", 0, "--keep-monthly", 12, "--shorten-policy", "--yes")
        self.assert_states(it, QUARTER)
        last_sundays = [tso(day(month, number + 1) - 1) for month, number in [(1, 29), (2, 26), (3, 26)]]
        self.assertEqual([state["at"]["tso"] for state in it.report()["states"]], last_sundays)

    def test_the_policy_of_the_file_applies_and_lowers_nothing(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        file = self.place.path("policy.toml")
        for count, flags in (12, []), (1, ["--shorten-policy"]):
            file.write_text(f'pd-endpoints = ["{it.cluster.pd}"]\nretention = "7d"\nkeep-monthly = {count}\n[storage]\nurl = "{it.url}"\n')
            self.place.tikv_pitr("log", "truncate", "--config", file, "--until", it.end, "--yes", *flags)
            self.assert_states(it, QUARTER)

    def test_what_root_creates_belongs_to_the_owner_of_the_archive(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        owner = os.geteuid() or SERVICE_USER
        for path in it.archive, *it.archive.rglob("*"):
            os.chown(path, owner, -1)
        it.run("keep", "audit", "--only", "--at", it.audit_at)
        self.assertEqual({path.stat().st_uid for path in it.archive.rglob("*")}, {owner})


if __name__ == "__main__":
    unittest.main()
