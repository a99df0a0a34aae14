"""The playground shows its settings in the form that was recorded from TiKV 8.5.7, with `cert-allowed-cn = ["client"]`."""

import json
import urllib.request

from harness.months import WithWorkplace
from harness.parts import Cluster
from harness.ports import free_port
from harness.workplace import ANSWER_SECONDS, ROOT


class StoreConfig(WithWorkplace):
    def test_each_setting_has_the_name_and_the_type_of_a_real_one(self) -> None:
        address = f"127.0.0.1:{free_port()}"
        cluster = Cluster(self.place, "source")
        cluster.playground_flags = "--status-addr", address
        cluster.start()
        with urllib.request.urlopen(f"http://{address}/config", timeout=ANSWER_SECONDS) as response:
            shown = json.load(response)

        recorded = json.loads((ROOT / "tests/golden/store-config.json").read_text())
        self.assertEqual(shown.keys(), recorded.keys())
        for section, settings in shown.items():
            for name, value in settings.items():
                self.assertIsInstance(value, type(recorded[section][name]), name)
