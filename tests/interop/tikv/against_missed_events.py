"""A real tikv-server misses a change of the pause key while its watch is broken, and `serve` repairs that without a loss."""

import json
import re
import signal
import unittest

from harness.txn_client import TxnClient
from harness.workplace import end
from interop.launchers import tikv_stores
from interop.launchers.fleet import http
from interop.tikv.deployment import WithDeployment

WATCH_STARTED = "start watching the pausing events"


class MissedEvents(WithDeployment):
    """It has a cluster of its own, because PD restarts."""

    def count_in_log(self, name: str, text: str) -> int:
        log: str = self.it.place.path(f"{name}.log").read_text(errors="replace")
        return log.count(text)

    def metric(self, series: str) -> int:
        found = re.search(rf"^tikv_log_backup_{re.escape(series)} (\d+)$", str(http(f"http://{self.it.tikv.status}/metrics")), re.MULTILINE)
        return int(found[1]) if found else 0

    def task_status(self) -> int:
        return self.metric('task_status{task="pitr"}')

    def change_log(self, verb: str) -> None:
        self.it.place.tikv_pitr("log", verb, "-u", self.it.pd, "--task-name", "pitr")

    def miss(self, verb: str) -> None:
        """The suspended TiKV notices the restart of PD only after the change, and continues at the revision that it reads then."""
        it = self.it
        assert it.cluster.real_pd is not None
        watches = self.count_in_log(it.tikv.name, WATCH_STARTED)
        it.tikv.process.send_signal(signal.SIGSTOP)
        try:
            end(it.cluster.real_pd.process, signal.SIGKILL)
            it.cluster.real_pd.start()
            it.wait("PD has the change", lambda: it.run("log", verb, "-u", it.pd, "--task-name", "pitr")[0] == 0)
        finally:
            it.tikv.process.send_signal(signal.SIGCONT)
        it.wait("TiKV watches again", lambda: self.count_in_log(it.tikv.name, WATCH_STARTED) > watches)
        it.wait("PD knows the leaders", self.has_leaders)
        it.client = TxnClient(it.pd)

    def has_leaders(self) -> bool:
        regions = json.loads(http(f"http://{self.it.pd}/pd/api/v1/regions"))["regions"]
        return bool(regions) and all(region.get("leader", {}).get("store_id") for region in regions)

    def assert_complete(self, at: int) -> None:
        it = self.it
        it.log("after-repair")
        it.wait_protected()
        self.assert_exact(at)
        self.assertEqual(it.run("gaps", "-s", it.url)[0], 0)

    def test_the_log_continues_after_a_missed_resume(self) -> None:
        it = self.it
        self.change_log("pause")
        it.wait("TiKV pauses", lambda: self.task_status() == 1)
        at = it.write("missed-resume")

        self.miss("resume")
        it.wait("serve repairs it", lambda: self.count_in_log("serve", "it has not loaded the running task"))
        self.assert_complete(at)

    def test_nothing_is_lost_by_a_resume_after_a_missed_pause(self) -> None:
        it = self.it
        # TiKV 7.5 scans its regions again, and so loses nothing.
        skips_scan = tikv_stores.release() >= (8, 0)
        sign = 'skip_retry_observe{reason="stale-command"}' if skips_scan else 'initial_scan_reason{reason="leader-changed"}'
        before = self.metric(sign)
        # Otherwise it would repeat the pause.
        assert it.serve
        it.serve.send_signal(signal.SIGSTOP)
        try:
            self.miss("pause")
            self.assertEqual(self.task_status(), 0)
            at = it.write("missed-pause")
            self.change_log("resume")
            it.wait("TiKV takes the resume for a start", lambda: self.metric(sign) > before)
        finally:
            it.serve.send_signal(signal.SIGCONT)

        if skips_scan:
            it.wait("serve repairs it", lambda: self.count_in_log("serve", "it has missed a pause or a stop"))
        self.assert_complete(at)


if __name__ == "__main__":
    unittest.main()
