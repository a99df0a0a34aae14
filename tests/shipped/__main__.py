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
    is_full_check = bool(os.environ.get("TIKV_SERVER"))
    if is_full_check and not os.environ.get("PITR_RELEASED"):
        sys.exit("release-check: the upgrade needs the previous release; set PITR_RELEASED to its tikv-pitr")

    loader = unittest.TestLoader()
    loader.testNamePatterns = [f"*{word}*" for word in sys.argv[1:]] or None
    checks = [check for module in (files, installed, long) for check in cases_of(loader.loadTestsFromModule(module))]
    if not checks:
        sys.exit(f"release-check: no check matches {' '.join(sys.argv[1:])}")

    lines, failed, skipped = [], False, 0
    for check in checks:
        began, result = time.monotonic(), unittest.TestResult()
        check.run(result)
        problems = [text for _, text in result.errors + result.failures]
        outcome = "FAIL" if problems else f"not run ({result.skipped[0][1]})" if result.skipped else "ok"
        failed |= bool(problems)
        skipped += bool(result.skipped)
        lines.append(f"release-check {check.id().split('.', 2)[2]} {outcome} {time.monotonic() - began:.0f} s")
        print(*problems, lines[-1], sep="\n", flush=True)
    verdict = "FAILED" if failed else f"incomplete: {skipped} of {len(checks)} checks did not run" if skipped else "passed"
    print("", *lines, f"release-check {verdict}", sep="\n")
    return int(failed or (is_full_check and skipped > 0))


if __name__ == "__main__":
    sys.exit(main())
