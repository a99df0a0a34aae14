"""Finds the tests in Python: `tests/test_*.py`, and `tests/interop/*/against_*.py` for the interop tier.

Each runs in a process of its own (`python_worker.py`). Attributes of a test class:

| Attribute | Meaning |
|---|---|
| `peer` | the peer that an interop test is reported under; by default the name of its folder |
| `limit_seconds` | its time limit, if the default is too short |
| `shares_servers` | all tests of the class run in one process, one after another |
"""

import importlib
import json
import pathlib
import sys
import unittest
from collections.abc import Iterable, Iterator

from harness.workplace import ROOT
from runner.jobs import DEFAULT_LIMIT_SECONDS, Job, Result, Test
from runner.python_worker import RESULTS_FILE

TESTS = ROOT / "tests"
TEST_MODULES, INTEROP_MODULES = "test_*.py", "interop/*/against_*.py"


class PythonTests(Job):
    def progress(self, scratch: pathlib.Path) -> list[Result]:
        path = scratch / RESULTS_FILE
        # What follows the last line break is still being written.
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [Result(test, **json.loads(line)) for test, line in zip(self.tests, lines, strict=False)]

    def results(self, scratch: pathlib.Path, status: int, output: str, seconds: float) -> list[Result]:
        reported = self.progress(scratch)
        # A process that fails after its last test has failed to clean up.
        return reported[:-1] if status != 0 and len(reported) == len(self.tests) else reported


def jobs_of(case: type[unittest.TestCase], group: str, patterns: Iterable[str]) -> Iterator[Job]:
    """Jobs for the tests of a class that one of the patterns selects."""
    methods = {
        Test(getattr(case, "peer", group), f"{case.__name__}.{method.removeprefix('test_')}"): method
        for method in unittest.defaultTestLoader.getTestCaseNames(case)
    }
    tests = [test for test in methods if any(pattern in str(test) for pattern in patterns)]
    batches = [tests] if tests and getattr(case, "shares_servers", False) else [[test] for test in tests]
    for batch in batches:
        command = [sys.executable, "-m", "runner.python_worker", case.__module__, case.__name__, *(methods[test] for test in batch)]
        limit = getattr(case, "limit_seconds", DEFAULT_LIMIT_SECONDS)
        yield PythonTests(batch, command, TESTS, limit_seconds=limit, estimated_seconds=20 * len(batch))


def find(*, interop: bool, patterns: Iterable[str]) -> Iterator[Job]:
    """A module that cannot be imported ends the run: its tests must not vanish."""
    for path in sorted(TESTS.glob(INTEROP_MODULES if interop else TEST_MODULES)):
        module = importlib.import_module(".".join(path.relative_to(TESTS).with_suffix("").parts))
        for case in vars(module).values():
            if isinstance(case, type) and issubclass(case, unittest.TestCase) and case.__module__ == module.__name__:
                yield from jobs_of(case, path.parent.name if interop else path.stem, patterns)
