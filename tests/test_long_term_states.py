"""Long-term states through the commands of the program, on a playground whose clock passes months."""

import json
import shutil
import signal
import sys
import unittest
from collections.abc import Iterable
from typing import Any

from harness.months import CURRENT, MONTH_KEY, STATES_DIR, YEAR, Months, WithWorkplace, day, last_second, monthly, new_key, size_of, tso
from harness.parts import Cluster, View, Volume
from harness.polling import read_all
from harness.releases import KEY_PREFIX
from harness.txn_client import TxnClient
from harness.workplace import JUICEFS, START_SECONDS

QUARTER = [monthly(1), "audit", monthly(2), monthly(3)]
RANGES, KEYS_PER_RANGE, VALUE_BYTES = 10, 1000, 200


def diff(it: Months, kind: str, *flags: object) -> list[Any]:
    """Returns the lines of one kind that `diff` prints."""
    lines = map(json.loads, it.run("diff", *flags, "--json").splitlines())
    return [line for line in lines if line["kind"] == kind]


class Reading(WithWorkplace):
    def test_every_command_reads_a_state_by_its_name_and_refuses_the_times_between(self) -> None:
        it = Months(self.place)
        it.keep_a_quarter()
        february, expected = monthly(2), it.expected[monthly(2)]
        self.assertEqual(len(it.snapshots()), 1)
        self.assert_states(it, QUARTER)
        times = [state["at"]["tso"] for state in it.json("snapshot", "list")["long_term"]["states"]]
        self.assertEqual(times, [last_second(1), it.audit_at, last_second(2), last_second(3)])
        self.assertIn(february, self.place.tikv_pitr("status", "-u", it.cluster.pd, "--verbose", ends=(0, 21)))

        for at in february, last_second(2), f"{YEAR}-02-28 23:59:59+0000":
            self.assertEqual(it.run("get", MONTH_KEY.decode(), "--at", at).strip(), "2")
        self.assertIn("audited", it.run("history", MONTH_KEY.decode(), "--at", "audit"))
        verified = it.json("verify", "restore", "--at", february)
        self.assertEqual(f"{verified['scan_digest']} over {verified['keys']} keys", it.cluster.scan_digest(last_second(2)))

        target = Cluster(self.place, "target").start()
        self.assertTrue(it.json("restore", "point", "-u", target.pd, "--at", february)["verified"])
        client = TxnClient(target.pd)
        self.assertEqual(read_all(client, client.now()), expected)
        client = TxnClient(View(self.place, it.url, february).pd)
        self.assertEqual(read_all(client, client.now()), expected)

        exported, other = f"local://{self.place.path('exported')}", Cluster(self.place, "other").start()
        it.run("snapshot", "export", "--at", february, "--to", exported)
        it.run("restore", "txn", "-u", other.pd, url=exported)
        client = TxnClient(other.pd)
        self.assertEqual(read_all(client, client.now()), expected)

        for command in ("get", MONTH_KEY.decode()), ("restore", "point", "--dry-run"), ("verify", "restore"):
            refusal = it.failure(2, *command, "--at", tso(day(3, 10)))
            for part in "PITR1501", february, monthly(3), str(last_second(2)), str(last_second(3)):
                self.assertIn(part, refusal)
        before = it.expected[monthly(1)]
        for until, after in (monthly(1), before), (february, expected), ("latest", it.data):
            lines = diff(it, "key", "--since", monthly(1), "--until", until)
            changes = [(key, "changed" if key in before else "added") for key in sorted(after) if before.get(key) != after[key]]
            self.assertEqual([(bytes.fromhex(line["key"]), line["change"]) for line in lines], changes, until)
        self.assertIn(monthly(3), it.failure(2, "diff", "--since", tso(day(3, 10))))
        self.assertIn("after its end", it.failure(2, "diff", "--since", february, "--until", monthly(1)))
        self.assertIn("no log of the changes", it.failure(2, "diff", "--since", monthly(1), "--deleted", "/folder"))
        self.assertIn("audit", it.failure(2, "scan", "--at", "unknown"))
        self.assertIn("only as a long-term state", it.failure(2, "snapshot", "create", "--from-archive", "--at", february))

        printed = it.report()["states"][1]["at"]["local"]
        self.assertIn(printed, self.place.tikv_pitr("status", "-u", it.cluster.pd, "--verbose", ends=(0, 21)))
        self.assertEqual(it.scan(printed), it.expected["audit"])
        copy = it.json("snapshot", "export", "--at", printed, "--to", f"local://{self.place.path('audit')}")
        self.assertEqual(copy["at"]["tso"], it.audit_at)
        it.run("keep", "second-name", "--only", "--at", printed)
        self.assertEqual(it.report()["states"][1]["kept_by"], ["audit", "second-name"])

    def test_the_commands_of_a_cluster_accept_names(self) -> None:
        it = Months(self.place)
        it.write({MONTH_KEY: b"pinned"})
        it.start_log()
        it.serve()
        at = it.wait_archived()
        it.run("keep", "pinned", "--at", at)
        it.write({MONTH_KEY: b"later"})

        pd = "-u", it.cluster.pd
        scanned = json.loads(self.place.tikv_pitr("verify", "scan", *pd, "--at", "pinned", "--json"))
        taken = it.json("backup", "txn", *pd, "--at", "pinned", url=f"local://{self.place.path('taken')}")
        self.assertEqual((scanned["at"]["tso"], taken["at"]["tso"]), (at, at))
        for unknown in "noon", "-1parsec", "18446744073709551616":
            self.place.tikv_pitr("verify", "scan", *pd, f"--at={unknown}", ends=(2,))

        printed = it.failure(2, "log", "start", *pd, "--task-name", "other", "--start-ts", "pinned", "--end-ts", "noon")
        self.assertIn(f"`pinned` means {at}", printed)
        self.assertIn("The names in the archive are", printed)

    def test_a_pin_with_the_name_of_a_period_is_used_with_a_warning(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        self.assertEqual(it.scan(monthly(3)), it.expected[monthly(3)], "the log stands in for a state that is not due yet")
        self.assertIn("but the archive ends at", it.failure(2, "scan", "--at", monthly(4)))
        self.assertIn("still selects the pin", it.failure(0, "keep", monthly(1), "--at", it.end))
        it.run("log", "truncate", "--until", it.end, "--keep-monthly", 12, "--yes")

        printed = it.failure(0, "get", MONTH_KEY.decode(), "--at", monthly(1))
        self.assertIn("too late", printed)
        self.assertIn(f"also of the long-term state of {last_second(1)}", printed)
        it.run("release", monthly(1))
        self.assertEqual(it.scan(monthly(1)), it.expected[monthly(1)])

    def test_a_state_of_a_volume_warns_that_the_contents_of_its_files_may_be_gone(self) -> None:
        it = Months(self.place)
        volume = Volume(self.place, it.cluster, "vol")
        volume.format()
        volume.webdav(lambda dav: dav.must("PUT", "report", b"contents"))
        it.start_log("vol")
        it.serve()
        it.advance_to(day(2, 2))
        end = it.take_snapshot()
        it.stop()
        it.run("log", "truncate", "--until", end, "--keep-monthly", 1, "--yes")

        self.assertIn("only the metadata", it.report()["contents_notice"])
        listing = it.failure(0, "volumes", "ls", "/", "--at", monthly(1))
        self.assertIn("report", listing)
        self.assertIn("only the metadata", listing)

        recovered = self.place.path("recovered")
        # The clock of the cluster is years behind that of the bucket.
        flags = "--juicefs", JUICEFS, "--accept-newer-objects"
        printed = it.failure(0, "volumes", "recover", "/report", "--to", recovered, "--at", monthly(1), *flags)
        self.assertEqual((recovered / "report").read_bytes(), b"contents")
        self.assertNotIn("cannot be read", printed)

    def test_diff_compares_the_files_of_a_state_with_later_ones(self) -> None:
        it = Months(self.place)
        volume = Volume(self.place, it.cluster, "vol")
        volume.format()
        volume.webdav(lambda dav: [dav.must("PUT", name, b"old") for name in ("deleted", "rewritten", "same")])
        it.start_log("vol")
        it.serve()
        it.advance_to(day(2, 2))
        changes = [("DELETE", "deleted"), ("PUT", "rewritten", b"longer"), ("PUT", "added", b"new")]
        volume.webdav(lambda dav: [dav.must(*request) for request in changes])
        it.advance_to(day(3, 2))
        end = it.take_snapshot()
        it.stop()
        it.run("log", "truncate", "--until", end, "--keep-monthly", 2, "--yes")

        for until in monthly(2), "latest":
            files = diff(it, "file", "--since", monthly(1), "--until", until)
            found = sorted((file["path"], file["change"]) for file in files)
            self.assertEqual(found, [("/added", "added"), ("/deleted", "deleted"), ("/rewritten", "changed")], until)
        (deleted,) = diff(it, "file", "--since", monthly(1), "--until", monthly(2), "--path", "/deleted")
        self.assertEqual(deleted["committed"]["tso"], last_second(2))
        self.assertIn("latest possible time", it.failure(0, "diff", "--since", monthly(1), "--path", "/added"))


class Policy(WithWorkplace):
    def test_only_a_confirmed_shorter_policy_or_a_release_deletes_a_state(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        truncate = "log", "truncate", "--until", it.end
        self.assertIn(monthly(3), it.run(*truncate, "--keep-monthly", 12))
        self.assertFalse((it.archive / STATES_DIR).exists(), "a plan writes nothing")

        it.run("keep", "pinned", "--at", it.audit_at)
        self.assertEqual(it.scan("pinned"), it.expected["audit"])
        for name in "pinned", "latest", monthly(1):
            self.assertIn(name, it.failure(11 if name == "pinned" else 2, "keep", name, "--only", "--at", it.audit_at))
        it.run("release", "pinned")
        it.run("keep", "audit", "--only", "--at", it.audit_at)
        it.run("keep", "dated", "--only", "--at", tso(day(1, 20)), "--expires", "2099-01-01")

        # The policy is stored, so a truncation without it creates the states too.
        it.run("log", "truncate", "--keep-monthly", 12, "--yes")
        self.assertEqual(len(it.snapshots()), 2)
        it.run(*truncate, "--yes")
        self.assertEqual(it.names(), ["dated", *QUARTER])
        it.run("release", "dated")

        self.assertIn("--shorten-policy", it.failure(2, *truncate, "--keep-monthly", 1, "--yes"))
        it.run(*truncate, "--keep-monthly", 1, "--shorten-policy")
        self.assert_states(it, QUARTER)

        # The remaining states share the files of the deleted ones.
        it.run(*truncate, "--keep-monthly", 1, "--shorten-policy", "--yes")
        self.assert_states(it, ["audit", monthly(3)])
        self.assertIn("PITR1501", it.failure(2, "scan", "--at", last_second(2)))

        it.run("release", "audit")
        it.run(*truncate, "--keep-monthly", 0, "--shorten-policy", "--yes")
        left = [file for file in (it.archive / STATES_DIR).rglob("*") if file.is_file() and file.parent.name != "index"]
        self.assertEqual(left, [])

    def test_the_oldest_state_remains_while_a_rule_has_too_few_periods(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        it.run("log", "truncate", "--until", it.end, "--keep-monthly", 1, "--keep-yearly", 1, "--yes")
        it.expected["yearly-oldest"] = it.expected[monthly(1)]
        self.assert_states(it, ["yearly-oldest", monthly(3)])


class Protection(WithWorkplace):
    def test_a_repair_brings_back_a_lost_state_and_none_that_the_policy_has_deleted(self) -> None:
        it = Months(self.place)
        it.keep_a_quarter()
        copy = f"local://{self.place.path('copy')}"
        it.run("archive", "copy", "--to", copy)
        it.run("log", "truncate", "--keep-monthly", 1, "--shorten-policy", "--yes")

        # The repair takes the longer policy of the copy.
        shutil.rmtree(it.archive / STATES_DIR / "index")
        it.run("archive", "repair", "--from", copy)
        self.assertEqual(it.report()["policy"]["monthly"], 12)
        self.assert_states(it, ["audit", monthly(3)])

        it.run("log", "truncate", "--keep-monthly", 24, "--yes")
        shutil.rmtree(it.folder_of(last_second(3)))
        for archive in it.archive, self.place.path("copy"):
            shutil.rmtree(archive / STATES_DIR / "index")
        it.run("archive", "repair", "--from", copy)
        self.assert_states(it, ["audit", monthly(3)])

    def test_a_repair_brings_back_a_named_state_unless_it_was_released_and_moves_no_name(self) -> None:
        it = Months(self.place)
        it.keep_a_quarter()
        copy = f"local://{self.place.path('copy')}"
        it.run("archive", "copy", "--to", copy)

        # `serve` stores a new index long before anybody repairs the archive.
        shutil.rmtree(it.archive / STATES_DIR)
        it.run("log", "truncate", "--keep-monthly", 12, "--yes")
        it.run("archive", "repair", "--from", copy)
        self.assert_states(it, QUARTER)

        shutil.rmtree(it.archive / STATES_DIR)
        it.run("keep", "audit", "--only")
        it.run("log", "truncate", "--keep-monthly", 12, "--yes")
        former = f"audit.{it.audit_at}"
        it.expected |= {former: it.expected["audit"], "audit": it.data}
        it.run("archive", "repair", "--from", copy)
        self.assert_states(it, [monthly(1), former, monthly(2), monthly(3), "audit"])

        it.run("release", former)
        it.run("log", "truncate", "--keep-monthly", 12, "--yes")
        it.run("archive", "repair", "--from", copy)
        self.assertEqual(it.names(), [monthly(1), monthly(2), monthly(3), "audit"])

    def test_a_damaged_index_does_not_stop_the_copy_of_the_log_and_a_state_lost_with_it_is_reported(self) -> None:
        it = Months(self.place)
        it.keep_a_quarter()
        copy = f"local://{self.place.path('copy')}"
        it.run("archive", "copy", "--to", copy)
        it.serve()
        it.write({MONTH_KEY: b"new"})
        it.stop()

        index, february = it.archive / STATES_DIR / "index", it.folder_of(last_second(2))
        for file in *index.iterdir(), february / "tikv-pitr/state.json":
            file.write_text("damaged")
        self.assertIn("index of the long-term states is damaged", it.failure(20, "archive", "copy", "--to", copy))
        self.assertEqual(it.scan("latest", copy), it.data)

        shutil.rmtree(index)
        warning = f"{february.name}/ may be a long-term state"
        # The first verification stores an index without that state.
        for _ in range(2):
            self.assertIn(warning, it.failure(20, "verify", "data"))
        it.run("archive", "repair", "--from", copy)
        self.assertNotIn(warning, it.failure(0, "verify", "data"))
        self.assert_states(it, QUARTER)

    def test_a_damaged_shared_file_is_reported_for_every_state_and_repaired_from_the_copy(self) -> None:
        it = Months(self.place)
        it.keep_a_quarter()
        copy = f"local://{self.place.path('copy')}"
        it.run("archive", "copy", "--to", copy)
        self.assert_states(it, QUARTER, copy)

        # The largest file has the values that never change.
        shared = max(it.folder_of(it.audit_at).rglob("*.sst"), key=lambda file: file.stat().st_size)
        content = bytearray(shared.read_bytes())
        content[len(content) // 2] ^= 1
        shared.write_bytes(content)
        printed = it.failure(20, "verify", "data")
        self.assertIn(shared.name, printed)
        self.assertNotIn("snapshot create", printed)
        self.assertEqual([shared.name in state.get("problem", "") for state in it.report()["states"]], [True] * len(QUARTER))
        self.assertIn(shared.name, it.failure(20, "verify", "restore", "--at", monthly(3)))

        it.run("archive", "repair", "--from", copy)
        self.assertEqual([state for state in it.report()["states"] if "problem" in state], [])
        self.assert_states(it, QUARTER)

        shutil.rmtree(it.archive / STATES_DIR / "index")
        it.run("archive", "repair", "--from", copy)
        self.assert_states(it, QUARTER)
        it.run("verify", "data")

    def test_the_states_outlast_their_index_without_a_copy(self) -> None:
        it = Months(self.place)
        it.keep_a_quarter()
        it.run("keep", "pinned")
        index = it.archive / STATES_DIR / "index"
        for file in index.iterdir():
            file.write_text("damaged")
        self.assertIn("pinned was released", it.failure(20, "release", "pinned"))
        for command in ("keep",), ("verify", "data"):
            self.assertIn(f"move the folder `{STATES_DIR}/index/`", it.failure(20, *command))

        index.rename(self.place.path("index"))
        self.assert_states(it, QUARTER)
        self.assertIn(monthly(2), self.place.tikv_pitr("status", "-u", it.cluster.pd, "--verbose", ends=(0, 21)))
        self.assertEqual(it.json("estimate")["long_term"]["policy"]["monthly"], 12)
        copy = f"local://{self.place.path('copy')}"
        it.run("archive", "copy", "--to", copy)
        self.assert_states(it, QUARTER, copy)
        self.assertIn("already the name", it.failure(11, "keep", "audit", "--only"))
        self.assertFalse(index.exists(), "readers write no index")

        printed = it.failure(0, "verify", "data")
        self.assertEqual(printed.count("long-term state: "), len(QUARTER))
        self.assertIn("index of the long-term states is missing", printed)
        self.assertTrue(index.exists(), "the result is recorded")
        self.assert_states(it, QUARTER)

    def test_a_creation_that_another_one_overtakes_uses_its_state(self) -> None:
        it = Months(self.place)
        it.log_a_quarter()
        slow = self.place.spawn("slow", CURRENT, "keep", "slow", "--only", "--at", it.audit_at, "-s", it.url)
        # No sleep: the files are read back at once. The result is the same wherever it stops.
        while slow.poll() is None and not any(it.archive.glob(f"{STATES_DIR}/*/*/*.sst")):
            pass
        slow.send_signal(signal.SIGSTOP)
        try:
            it.run("keep", "audit", "--only", "--at", it.audit_at)
            it.run("log", "truncate", "--keep-monthly", 1, "--yes")
        finally:
            slow.send_signal(signal.SIGCONT)

        self.assertEqual(slow.wait(START_SECONDS), 0, self.place.path("slow.log").read_text())
        self.assertEqual(it.names(), ["audit", "slow"])
        self.assertEqual(it.scan("slow"), it.expected["audit"])

    def test_the_states_are_encrypted_and_a_rotated_key_opens_them(self) -> None:
        old, new = new_key(self.place, "old.key"), new_key(self.place, "new.key")
        it = Months(self.place, "--master-key", old)
        it.keep_a_quarter()
        stored = b"".join(file.read_bytes() for file in (it.archive / STATES_DIR).rglob("*") if file.is_file())
        self.assertEqual([key for key, value in it.expected[monthly(3)].items() if len(value) > 16 and value[:16] in stored], [])

        self.place.tikv_pitr("log", "stop", "--wait", "0s", "-u", it.cluster.pd, "--task-name", "months")
        it.run("key", "add", "--master-key", old, "--new-key", new)
        it.run("key", "remove", "-u", it.cluster.pd, "--master-key", new, "--old-key", old)
        self.place.path("old.key").unlink()
        it.key_flags = "--master-key", new
        self.assert_states(it, QUARTER)


class Space(WithWorkplace):
    """Each month changes 1 % of the keys. The tests print how many times the space of one state twelve take."""

    def test_twelve_states_under_serve_take_at_most_two_and_a_half_times_the_space_of_one(self) -> None:
        it = self.fill()
        it.serve("-s", it.url, "--retention", "7d", "--keep-monthly", 12)

        def pass_to(seconds: int) -> None:
            it.advance_to(seconds)
            it.wait_for_job("a snapshot of the cluster", lambda: any(at >= tso(seconds) for at in it.snapshots()))

        pass_to(day(1, 1))
        for month in range(1, 13):
            # Of the daily snapshots, a state begins with the last one of its month. The changes after it come from the log.
            self.change(it, month, [month % RANGES], KEYS_PER_RANGE // 20)
            pass_to(day(month + 1, 0))
            self.change(it, month, [month % RANGES], KEYS_PER_RANGE // 20, offset=10)
            it.advance_to(day(month + 1, 1) + 1)
        pass_to(day(13, 10))
        pass_to(day(13, 20))
        it.wait_for_job("the last state, and the truncation after it", lambda: it.snapshots()[0] > last_second(12))
        it.stop()
        self.assertLessEqual(self.measure(it, "in a tenth of the ranges"), 2.5)

    def test_twelve_states_with_scattered_changes_take_no_more_than_twelve_copies(self) -> None:
        it = self.fill()
        it.start_log()
        it.serve()
        for month in range(1, 13):
            self.change(it, month, range(RANGES), KEYS_PER_RANGE // 100)
            it.advance_to(day(month + 1, 2))
        end = it.take_snapshot()
        it.stop()
        it.run("log", "truncate", "--until", end, "--keep-monthly", 12, "--yes")
        # The index, and files that are cut differently, may add a little.
        self.assertLessEqual(self.measure(it, "scattered evenly"), 12.5)

    def fill(self) -> Months:
        it = Months(self.place)
        for region in range(RANGES):
            it.split(self.key(region, 0))
            it.write({self.key(region, number): it.random.randbytes(VALUE_BYTES) for number in range(KEYS_PER_RANGE)})
        return it

    @staticmethod
    def key(region: int, number: int) -> bytes:
        return f"{KEY_PREFIX}{region}/{number:04}".encode()

    def change(self, it: Months, month: int, regions: Iterable[int], count: int, offset: int = 0) -> None:
        step = KEYS_PER_RANGE // count
        numbers = range((month + offset) % step, KEYS_PER_RANGE, step)
        for region in regions:
            it.write({self.key(region, number): it.random.randbytes(VALUE_BYTES) for number in numbers})
        it.expected[monthly(month)] = dict(it.data)

    def measure(self, it: Months, changes: str) -> float:
        self.assertEqual(it.names(), [monthly(month) for month in range(1, 13)])
        for month in 1, 7, 12:
            self.assertTrue(it.scan(monthly(month)) == it.expected[monthly(month)], monthly(month))

        one, twelve = size_of(it.folder_of(last_second(1))), size_of(it.archive / STATES_DIR)
        snapshot = size_of(it.archive / "bases" / str(it.snapshots()[-1]))
        figures = f"a snapshot takes {snapshot} bytes, one state {one}, and twelve {twelve}: {twelve / one:.2f} times as much"
        # `unittest --buffer` discards `sys.stdout`.
        print(f"changes {changes}: {figures}", file=sys.__stdout__, flush=True)
        self.assertLessEqual(one, 1.1 * snapshot, "a large first state would flatter the ratio")
        return twelve / one


if __name__ == "__main__":
    unittest.main()
