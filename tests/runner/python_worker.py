"""Runs tests of one class, `python_worker MODULE CLASS METHOD…`, and appends a line of JSON for each to a file in TMPDIR."""

import importlib
import inspect
import json
import os
import pathlib
import signal
import sys
import threading
import time
import traceback
import unittest
from types import FrameType

RESULTS_FILE = ".results"
TERMINATED = threading.Event()


def terminate(number: int, frame: FrameType | None) -> None:
    """Fails the running test, so that its cleanups run, and shows where it was."""
    TERMINATED.set()
    traceback.print_stack(frame)
    raise TimeoutError("the test was terminated")


def run(test: unittest.TestCase) -> dict[str, object]:
    began, result = time.monotonic(), unittest.TestResult()
    errors = []

    def note_error(error: threading.ExceptHookArgs) -> None:
        threading.__excepthook__(error)
        # Daemon threads belong to servers that the tests share.
        if not (error.thread and error.thread.daemon):
            errors.append(f"a thread ended with {error.exc_value!r}\n")

    threading.excepthook = note_error
    # A suite, so that the fixtures of the class and the module run.
    unittest.TestSuite([test]).run(result)
    errors += [report for _, report in result.errors + result.failures + result.expectedFailures]
    method = getattr(test, test.id().rpartition(".")[2])
    if inspect.iscoroutinefunction(method) or inspect.isgeneratorfunction(method):
        errors.append("the body of a coroutine or a generator is never run\n")
    if errors or not result.wasSuccessful():
        outcome, detail = "FAIL", "".join(errors)
    elif result.skipped:
        outcome, detail = "absent", result.skipped[0][1]
    else:
        outcome, detail = "ok", ""
    return {"outcome": outcome, "seconds": time.monotonic() - began, "detail": detail}


def main(module: str, case: str, *methods: str) -> None:
    signal.signal(signal.SIGTERM, terminate)
    tests = getattr(importlib.import_module(module), case)
    with open(pathlib.Path(os.environ["TMPDIR"], RESULTS_FILE), "a") as results:
        for method in methods:
            print(json.dumps(run(tests(method))), file=results, flush=True)
            if TERMINATED.is_set():
                break


if __name__ == "__main__":
    main(*sys.argv[1:])
