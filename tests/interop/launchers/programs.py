"""Finds the programs of real peers."""

import subprocess
import unittest

from harness.workplace import ROOT


def program(peer):
    """Where `make interop-build` put a peer; without it the test is left out."""
    asked = subprocess.run([ROOT / "scripts" / "interop", "path", peer], capture_output=True, text=True)
    if asked.returncode != 0:
        raise unittest.SkipTest(asked.stderr.strip())
    return asked.stdout.strip()
