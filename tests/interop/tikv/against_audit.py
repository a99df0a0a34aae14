"""The audit of the log on a real tikv-server, whose change stream omits transactions with a source of 256 or more."""

import json
import unittest
import urllib.request
from typing import Any

from harness.import_client import new
from harness.txn_client import Mixture
from harness.workplace import ANSWER_SECONDS, wait_until
from interop.tikv.against_tikv import WithOwnLog

HIDDEN_SOURCE = 1 << 16
# More than the time between two runs of the audit.
STEP_MS = 11 * 60 * 1000


def advance_clock(pd: str, now: int, step_ms: int = STEP_MS) -> None:
    ahead = json.dumps({"tso": str(now + (step_ms << 18))}).encode()
    urllib.request.urlopen(f"http://{pd}/pd/api/v1/admin/reset-ts", ahead, timeout=ANSWER_SECONDS).close()


class Audit(WithOwnLog):
    def task(self) -> Any:
        return json.loads(self.place.tikv_pitr("log", "status", "-u", self.fleet.pd, "--json", ends=(0, 21)))["tasks"][0]

    def audit(self) -> tuple[int, Any]:
        """Takes a snapshot, and returns its time and the status once it is compared."""
        before = self.task().get("difference")
        taken = self.place.tikv_pitr("snapshot", "create", "-u", self.fleet.pd, "--json")
        at = json.loads(taken)["at"]["tso"]

        def is_compared() -> bool:
            advance_clock(self.fleet.pd, self.client.now())
            self.wait_logged()
            task = self.task()
            return bool(task.get("confirmed_at", {}).get("tso") == at or task.get("difference") != before)

        wait_until("the audit", 600, is_compared)
        return at, self.task()

    def hide(self, pairs: dict[bytes, bytes]) -> None:
        for key, value in pairs.items():
            txn = self.client.begin()
            txn.prewrite(key, value, key, context=new("kvrpcpb.Context", txn_source=HIDDEN_SOURCE))
            txn.commit([key])

    def start_log(self) -> None:
        keys = [b"old/%d" % number for number in range(10)]
        self.client.begin().put_together(keys, [b"%d-a" % number for number in range(10)])
        self.log_start("archive", "--with-snapshot")
        mixture = Mixture(self.client, b"mixed/", 1)
        for _ in range(100):
            mixture.step()
        at, task = self.audit()
        self.assertEqual((task["confirmed_at"]["tso"], task.get("difference")), (at, None))

    def test_writes_that_a_sidecar_does_not_receive_are_found(self) -> None:
        self.start(1)
        self.start_log()
        for pairs in (
            {b"new/%d" % number: b"v" for number in range(10)},
            {b"old/%d" % number: b"%d-b" % number for number in range(10)},
            {b"old/0": b"1-b", b"old/1": b"0-b"},
        ):
            self.hide(pairs)
            lost = self.client.now()
            at, task = self.audit()
            self.assertIn(f"in {len(pairs)} keys", task["difference"])
            verify = "verify", "restore", "-s", self.archive("archive"), "--at"
            self.place.tikv_pitr(*verify, lost, ends=(23,))
            self.place.tikv_pitr(*verify, at + 1)

    def test_the_log_of_tikv_has_those_writes(self) -> None:
        self.start_builtin()
        self.start_log()
        self.hide({b"new/%d" % number: b"v" for number in range(10)})
        at, task = self.audit()
        self.assertEqual((task["confirmed_at"]["tso"], task.get("difference")), (at, None))


if __name__ == "__main__":
    unittest.main()
