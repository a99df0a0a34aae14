"""The chaos test must be able to fail: its oracle rejects lost, torn and extra data, reservations of a restore, and empty runs."""

import itertools
import json
import pathlib
import random
import tempfile
import unittest

from chaos import schedule
from chaos.faults import FAULTS
from chaos.journal import ACKNOWLEDGED, FAILED, UNKNOWN, Journal
from chaos.offers import Offers
from chaos.oracle import Oracle, State
from chaos.restores import check_report
from chaos.settings import SIDECARS, Settings
from chaos.tally import Tally
from harness.workplace import Failure


class Verdicts(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = pathlib.Path(folder.name, "journal-1.jsonl")
        self.in_source: dict[str, int] = {}
        self.oracle = Oracle(Journal(self.path.parent), self.commit_times)

    def commit_times(self, until: int, markers: list[str]) -> list[int]:
        return [ts if (ts := self.in_source.get(marker, 0)) <= until else 0 for marker in markers]

    def append(self, text: str) -> None:
        with self.path.open("a") as file:
            file.write(text)

    def write(self, start: int, writes: dict[str, str | None], outcome: str | None, commit: int = 0) -> None:
        """The first key is the marker."""
        self.append(json.dumps({"start": start, "protocol": "p", "marker": next(iter(writes)), "writes": writes}) + "\n")
        if outcome:
            self.append(json.dumps({"start": start, "protocol": "p", "outcome": outcome, "commit": commit}) + "\n")

    def accepts(self, ts: int, state: State) -> None:
        self.oracle.check("it", ts, state)

    def rejects(self, ts: int, state: State, reason: str) -> None:
        self.assertRaisesRegex(Failure, reason, self.oracle.check, "it", ts, state)

    def test_a_commit_counts_from_exactly_its_timestamp(self) -> None:
        self.write(10, {"72": "01"}, ACKNOWLEDGED, 20)
        self.accepts(19, {})
        self.accepts(20, {"72": "01"})
        self.rejects(19, {"72": "01"}, "1 extra")
        self.rejects(20, {}, "1 missing of 1 keys, with the first bytes b'r'")

    def test_a_torn_transaction_is_rejected_whatever_the_order_of_the_journal(self) -> None:
        self.write(5, {"aa": "02", "bb": "02"}, ACKNOWLEDGED, 40)
        self.write(10, {"aa": "01", "bb": "01"}, ACKNOWLEDGED, 20)
        self.accepts(40, {"aa": "02", "bb": "02"})
        for ts in 39, 40:
            self.rejects(ts, {"aa": "02", "bb": "01"}, "1 different")

    def test_an_empty_value_is_not_a_deletion(self) -> None:
        self.write(10, {"aa": ""}, ACKNOWLEDGED, 20)
        self.write(30, {"aa": None}, ACKNOWLEDGED, 40)
        self.accepts(40, {})
        self.rejects(20, {}, "1 missing")
        self.rejects(40, {"aa": ""}, "1 extra")

    def test_failed_commits_and_foreign_keys_are_rejected(self) -> None:
        self.write(10, {"aa": "01"}, FAILED)
        self.accepts(20, {})
        self.rejects(20, {"aa": "01", "bb": "01"}, "2 extra")

    def test_an_unknown_commit_must_be_as_in_the_source(self) -> None:
        self.write(10, {"aa": "01", "bb": "01"}, None)
        self.write(11, {"cc": "01"}, UNKNOWN)
        self.in_source["aa"] = 30
        self.accepts(20, {})
        self.accepts(30, {"aa": "01", "bb": "01"})
        self.rejects(30, {}, "2 missing")
        self.rejects(30, {"aa": "01"}, "1 missing")
        self.rejects(30, {"aa": "01", "bb": "01", "cc": "01"}, "1 extra")
        self.rejects(29, {"aa": "01", "bb": "01"}, "2 extra")

    def test_an_incomplete_line_is_read_once_it_is_complete(self) -> None:
        self.write(10, {"aa": "01"}, None)
        self.append('{"start": 10, "protocol": "p", ')
        self.accepts(15, {})
        self.append('"outcome": "acknowledged", "commit": 20}\n')
        self.rejects(20, {}, "1 missing")

    def test_accounts_must_add_up_even_if_they_match_the_journal(self) -> None:
        state = {b"a/account".hex(): b"-5\0".hex(), b"r/account".hex(): b"7\0".hex()}
        self.write(10, {**state}, ACKNOWLEDGED, 20)
        self.rejects(20, state, "add up to 2")

    def test_a_restore_with_a_reservation_is_rejected(self) -> None:
        report = {"restored": {"tso": 5}, "verified": True, "completeness": "proven"}
        check_report(5, report)
        for name, value in {"restored": {"tso": 4}, "verified": False, "completeness": "unknown", "warnings": ["keys may be missing"]}.items():
            self.assertRaises(Failure, check_report, 5, report | {name: value})

    def test_a_run_that_has_done_too_little_is_rejected(self) -> None:
        self.write(10, {"aa": ""}, ACKNOWLEDGED, 20)
        settings = Settings(1, 0, SIDECARS, False, self.path, self.path, 1, ["kill-pd", "pause-pd"], "none", "off", "on", "none")
        tally = Tally()
        tally.faults["pause-pd"] += 1
        omissions = set(tally.omissions(settings, self.oracle.journal.read()))
        self.assertLess({"the fault kill-pd", "a restore with keys", "a restore from the copy", "every first byte", "a commit with optimistic/1pc"}, omissions)
        self.assertFalse({"the fault pause-pd", "an empty value"} & omissions)


class Choices(unittest.TestCase):
    def test_offered_times_remain_until_the_test_releases_them(self) -> None:
        offers, chance = Offers(), random.Random(1)
        for span in (10, 12), (11, 14), (13, 13), (20, 20):
            offers.add(*span)
        self.assertEqual(offers.spans, [(10, 14), (20, 20)])
        offers.release_before(12)
        self.assertEqual({offers.pick(chance, [12, 14, 17]) for _ in range(200)}, {12, 13, 14, 20})

    def test_no_time_before_the_first_commit_is_picked(self) -> None:
        offers, chance = Offers(), random.Random(1)
        for span in (1, 3), (10, 14):
            offers.add(*span)
        self.assertEqual({offers.pick(chance, [12, 14]) for _ in range(200)}, {12, 13, 14})

    def test_a_seed_gives_every_fault_in_its_own_order_before_one_is_repeated(self) -> None:
        def first_cycle(seed: int) -> list[str]:
            return list(itertools.islice(itertools.chain.from_iterable(schedule.rounds(seed, list(FAULTS))), len(FAULTS)))

        for seed in range(20):
            cycle = first_cycle(seed)
            self.assertCountEqual(cycle, FAULTS)
            self.assertEqual(cycle[cycle.index("add-store") + 1], "remove-store")
            self.assertEqual(cycle, first_cycle(seed))
            self.assertNotEqual(cycle, first_cycle(seed + 1))


if __name__ == "__main__":
    unittest.main()
