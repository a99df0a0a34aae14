"""A healthy cluster gets no warning from us in the log of TiKV or PD."""

import re

from harness.workplace import TARGET
from interop.benchmarks.overhead import COORDINATOR, SIDECAR, Setting
from interop.tikv.against_tikv import WithTikv

# Servers log these when the machine is busy, whatever their clients do.
SLOWNESS = re.compile("slow|too long|handle ready|peer messages|scheduler handle command|clock offset", re.IGNORECASE)


class ServerLogs(WithTikv):
    def assert_no_warning(self, name: str) -> None:
        setting = Setting(name, self.place, TARGET / "tikv-pitr")
        setting.start()

        warnings = setting.measure(rate=5, flushes=3).warnings
        self.assertEqual([message for message in warnings if not SLOWNESS.search(message)], [])

    def test_a_sidecar_causes_no_warning(self) -> None:
        self.assert_no_warning(SIDECAR)

    def test_the_coordinator_causes_no_warning(self) -> None:
        self.assert_no_warning(COORDINATOR)
