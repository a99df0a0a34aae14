"""A short run of the chaos test on the playground, which keeps it working where there is no tikv-server."""

import unittest

from chaos.__main__ import run_modes
from harness.workplace import TARGET
from interop.launchers.programs import program


class Chaos(unittest.TestCase):
    limit_seconds = 900

    def test_every_offered_time_is_exact_after_each_kind_of_fault(self) -> None:
        for peer in "pd", "minio", "client-go":
            program(peer)
        settings = "--seed 1 --minutes 0 --rate 10 --encryption key-file --retention on --copy on --existing-keys some --flushes fixed".split()
        # Raises a Failure for wrong data, for a log that stalls, and for a run that has compared too little.
        run_modes([*settings, f"--program={TARGET / 'tikv-pitr'}", f"--playground={TARGET / 'tikv-pitr-playground'}"], real_tikv=False)
