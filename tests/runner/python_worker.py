"""Runs tests of one class, `python_worker MODULE CLASS METHOD…`, and appends a line of JSON for each to a file in TMPDIR."""

import importlib
import json
import os
import pathlib
import sys
import time
import unittest

RESULTS_FILE = ".results"


def run(test: unittest.TestCase) -> dict[str, object]:
    began, result = time.monotonic(), unittest.TestResult()
    # A suite, so that the fixtures of the class and the module run.
    unittest.TestSuite([test]).run(result)
    if not result.wasSuccessful():
        outcome, detail = "FAIL", "".join(report for _, report in result.errors + result.failures)
    elif result.skipped:
        outcome, detail = "absent", result.skipped[0][1]
    else:
        outcome, detail = "ok", ""
    return {"outcome": outcome, "seconds": time.monotonic() - began, "detail": detail}


def main(module: str, case: str, *methods: str) -> None:
    tests = getattr(importlib.import_module(module), case)
    with open(pathlib.Path(os.environ["TMPDIR"], RESULTS_FILE), "a") as results:
        for method in methods:
            print(json.dumps(run(tests(method))), file=results, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
