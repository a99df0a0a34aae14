"""Prints results, and stores them for the totals of several runs and for the order of the next one."""

import collections
import dataclasses
import json
import pathlib
import textwrap
from collections.abc import Iterable

from runner.absences import is_unexpectedly_absent
from runner.jobs import Job, Result

SLOWEST_TESTS = 3
# The end of each failure's report is repeated last, because CI shows only the last lines.
REPEATED_LINES = 30
UNEXPECTEDLY_ABSENT = "absent, but expected in CI"


def counts_line(label: str, outcomes: Iterable[str]) -> str:
    counts = collections.Counter(outcomes)
    return f"{label}: {counts['ok']} passed, {counts['FAIL']} failed, {counts['absent']} absent"


class Report:
    """The results of one tier. With `fail_absent`, a test fails if it is absent although CI is expected to run it."""

    def __init__(self, tier: str, *, fail_absent: bool = False) -> None:
        self.tier = tier
        self.fail_absent = fail_absent
        self.results: list[Result] = []

    def add(self, result: Result) -> None:
        if self.fail_absent and is_unexpectedly_absent(result):
            result = dataclasses.replace(result, outcome="FAIL", detail=f"{UNEXPECTEDLY_ABSENT}: {result.detail}")
        self.results.append(result)
        print(f"{self.tier} {result.test} {result.outcome} {result.seconds:.1f} s", flush=True)
        if result.detail:
            print(textwrap.indent(result.detail, "  "), flush=True)

    def print_summary(self) -> None:
        for result in sorted(self.results, key=lambda result: -result.seconds)[:SLOWEST_TESTS]:
            print(f"slowest: {result.seconds:6.1f} s  {result.test}")
        for reason, count in collections.Counter(result.detail for result in self.results if result.outcome == "absent").items():
            print(f"absent: {count:3}  {reason}")
        for result in filter(is_unexpectedly_absent, self.results):
            print(f"{UNEXPECTEDLY_ABSENT}: {result.test}")
        for result in self.failures():
            print(f"failed: {result.test}")
            print(textwrap.indent("\n".join(result.detail.splitlines()[-REPEATED_LINES:]), "  "))
        print(counts_line(self.tier, (result.outcome for result in self.results)))

    def failures(self) -> list[Result]:
        return [result for result in self.results if result.outcome == "FAIL"]

    def save_outcomes(self, folder: pathlib.Path) -> None:
        outcomes = [(str(result.test), result.outcome, is_unexpectedly_absent(result)) for result in self.results]
        (folder / f"{self.tier}.json").write_text(json.dumps(outcomes))


def print_total(folder: pathlib.Path, tiers: Iterable[str], failed_steps: Iterable[str] = ()) -> bool:
    """Prints the counts of all tiers; whether all is well. A step that has failed without a failed test counts as one failure."""
    outcomes: list[str] = []
    unexplained = set(failed_steps)
    for tier in tiers:
        path = folder / f"{tier}.json"
        if not path.exists():
            unexplained.add(tier)
            continue
        results = json.loads(path.read_text())
        # CI shows only the last lines, which a long report of a failure fills.
        for test, outcome, unexpectedly_absent in results:
            if outcome == "FAIL":
                print(f"failed: {tier} {test}")
            elif unexpectedly_absent:
                print(f"{UNEXPECTEDLY_ABSENT}: {tier} {test}")
        of_tier = [outcome for _, outcome, _ in results]
        print(counts_line(tier, of_tier))
        outcomes += of_tier
        if "FAIL" in of_tier:
            unexplained.discard(tier)
    for step in sorted(unexplained):
        print(f"{step}: failed outside of its tests")
        outcomes.append("FAIL")
    print(counts_line("total", outcomes))
    return "FAIL" not in outcomes


class Durations:
    """How long each test took last time. Starting the longest first keeps the processors busy until the end."""

    def __init__(self, path: pathlib.Path) -> None:
        self.path = path
        try:
            self.seconds: dict[str, float] = json.loads(path.read_text())
        except (OSError, ValueError):
            self.seconds = {}

    def of(self, job: Job) -> float:
        return sum(self.seconds.get(str(test), job.estimated_seconds / len(job.tests)) for test in job.tests)

    def save(self, results: Iterable[Result]) -> None:
        self.seconds |= {str(result.test): round(result.seconds, 2) for result in results if result.outcome == "ok"}
        self.path.write_text(json.dumps(self.seconds, indent=0))
