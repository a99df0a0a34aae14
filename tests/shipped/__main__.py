"""Tests the files that `make release` wrote. Arguments select the checks whose names contain one of them."""

import os
import signal
import sys
import time
import unittest
from collections.abc import Iterator

from shipped import files, installed, long


def cases_of(suite: unittest.TestSuite) -> Iterator[unittest.TestCase]:
    for test in suite:
        yield from cases_of(test) if isinstance(test, unittest.TestSuite) else [test]


def main() -> int:
    # So that servers are stopped, as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if not (files.DIST / "SHA256SUMS").exists():
        sys.exit(f"release-check: {files.DIST} has no release; run `make release`, or name its folder in DIST")
    if os.environ.get("TIKV_SERVER") and not os.environ.get("PITR_RELEASED"):
        sys.exit("release-check: the upgrade needs the previous release; set PITR_RELEASED to its tikv-pitr")

    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{word}*" for word in sys.argv[1:]] or None
    checks = [check for module in (files, installed, long) for check in cases_of(loader.loadTestsFromModule(module))]
    if not checks:
        sys.exit(f"release-check: no check matches {' '.join(sys.argv[1:])}")

    lines, failed = [], False
    for check in checks:
        began, result = time.monotonic(), unittest.TestResult()
        check.run(result)
        problems = [text for _, text in result.errors + result.failures]
        outcome = "FAIL" if problems else f"not run ({result.skipped[0][1]})" if result.skipped else "ok"
        failed |= bool(problems)
        lines.append(f"release-check {check.id().split('.', 2)[2]} {outcome} {time.monotonic() - began:.0f} s")
        print(*problems, lines[-1], sep="\n", flush=True)
    print("", *lines, f"release-check {'FAILED' if failed else 'passed'}", sep="\n")
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
