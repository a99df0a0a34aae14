"""A long-term state of a log that a real TiKV writes."""

import json
import unittest

from interop.tikv.deployment import WithDeployment


class OwnLog(WithDeployment):
    def test_a_named_state_outlasts_the_log_that_tikv_wrote(self) -> None:
        it = self.it
        at = it.write("audited")
        later = it.log("later")
        self.assert_exact(at)
        it.place.tikv_pitr("keep", "audit", "--only", "--at", at, "-s", it.url)

        it.place.tikv_pitr("snapshot", "create", "-u", it.pd)
        end = it.log("last")
        it.stop_serve()
        for pin in json.loads(it.place.tikv_pitr("keep", "-s", it.url, "--json"))["held"]:
            it.place.tikv_pitr("release", pin["name"], "-s", it.url)
        it.place.tikv_pitr("log", "truncate", "--until", end, "--yes", "-s", it.url)

        code, refusal = it.scan(later)
        self.assertEqual((code, "audit" in refusal), (2, True), refusal)
        self.assert_exact(at)
        keys = it.place.tikv_pitr("scan", "--at", "audit", "-s", it.url)
        self.assertEqual((keys.count("audited/"), keys.count("later/")), (20, 0))


if __name__ == "__main__":
    unittest.main()
