"""Finds the programs of real peers."""

import functools
import subprocess
import unittest

from harness.workplace import ROOT, Failure

# The exit status of scripts/interop for a peer that cannot be had on this machine.
ABSENT = 3


@functools.cache
def program(peer: str) -> str:
    """The path of a peer. A test whose peer is absent is skipped with the reason; one whose peer failed to build fails."""
    asked = subprocess.run([ROOT / "scripts" / "interop", "path", peer], capture_output=True, text=True)
    reason = asked.stderr.strip().removeprefix("interop: ")
    if asked.returncode == ABSENT:
        raise unittest.SkipTest(reason)
    if asked.returncode != 0:
        raise Failure(reason)
    return asked.stdout.strip()
