"""TiKV's own log backup on a real tikv-server, with the faults that operators meet: what status, check, the page and `/healthz` say, and
after how long. docs/faults.md has the same faults, staged with a stand-in."""

import signal
import subprocess
import time
import unittest

from harness.workplace import TARGET, end, wait_until
from interop.launchers.storages import Minio
from interop.launchers.tikv_stores import version
from interop.tikv.against_tikv import LOG_START_FLAGS, WithOwnLog

# A flush interval, which is 10 s here, and a minute.
LIMIT = 70


class Faults(WithOwnLog):
    def say(self, *verb):
        """What a verb prints, and its exit code."""
        command = [TARGET / "tikv-pitr", *verb, "-u", self.fleet.pd]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120)
        return done.stdout + done.stderr, done.returncode

    def page(self, path):
        """A page of the coordinator, whatever its status code is."""
        done = subprocess.run(["curl", "-s", f"http://{self.fleet.status[0]}{path}"], capture_output=True, text=True, timeout=20)
        return done.stdout

    def wait_status(self, part, seconds=LIMIT):
        began = time.monotonic()
        wait_until(f"status says {part!r}", seconds, lambda: part in self.say("status")[0])
        print(f"  {part}: after {time.monotonic() - began:.0f} s", flush=True)

    def write(self, name):
        txn = self.client.begin()
        txn.prewrite(name, b"value", name)
        txn.commit([name])

    def test_each_fault_is_reported_and_a_healthy_cluster_has_no_warning(self):
        print(f"  {version()}", flush=True)
        self.start_builtin()
        self.write(b"older")
        minio = Minio(self.place).start()
        began = time.monotonic()
        self.fleet.verb(
            "log", "start", "--task-name", "t", "-s", minio.url("pitr/log"), "--source", "builtin", "--with-snapshot", *LOG_START_FLAGS
        )
        self.assertNotIn("snapshot create", self.say("status")[0])
        self.write(b"newer")
        self.wait_logged()
        print(f"  first checkpoint: after {time.monotonic() - began:.0f} s", flush=True)
        self.wait_status("protected: yes\n")
        text, code = self.say("check", "--nagios")
        self.assertEqual(code, 0, text)
        self.assertNotIn("WARN", text)
        self.assertIn('"flush_events":"subscribed"', self.page("/status.json"))
        wait_until("the page has a flush", 30, lambda: "last flush none yet" not in self.page("/"))

        end(self.coordinator, signal.SIGKILL)
        self.wait_status("no process coordinates it")
        self.start_coordinator()
        self.wait_status("protected: yes")

        # The keys of the task mean nothing to it any more.
        end(minio.process, signal.SIGTERM)
        keys, minio.KEY = minio.KEY, "anotherkey"
        minio.start()
        # An idle TiKV 7.5 has nothing to flush, so it would never give up.
        self.write(b"refused")
        refused = "the credentials are refused"
        self.wait_status(refused)
        self.assertIn(refused, self.say("check")[0])
        wait_until("the next reading of `serve`", 60, lambda: refused in self.page("/healthz"))
        # TiKV gives up after 30 attempts.
        wait_until("TiKV pauses the log", 300, lambda: "\npaused: " in self.say("log", "status")[0])
        end(minio.process, signal.SIGTERM)
        minio.KEY = keys
        minio.start()
        self.wait_status("protected: yes", 180)

        minio.process.send_signal(signal.SIGSTOP)
        self.wait_status("the storage did not answer")
        minio.process.send_signal(signal.SIGCONT)
        self.wait_status("protected: yes", 120)

        member = self.fleet.pd_members[0].process
        member.send_signal(signal.SIGSTOP)
        wait_until("health waits for PD", LIMIT, lambda: "waiting for PD" in self.page("/healthz"))
        self.assertEqual(self.say("status")[1], 75)
        member.send_signal(signal.SIGCONT)
        self.wait_status("protected: yes", 120)

        # A running log would continue after the gap within seconds.
        self.place.tikv_pitr("log", "pause", "--task-name", "t", "-u", self.fleet.pd)
        self.client.ask_pd("UpdateGCSafePoint", safe_point=self.client.now())
        self.wait_status("GC removed history")


if __name__ == "__main__":
    unittest.main()
