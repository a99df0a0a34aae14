"""A standby of one real tikv-server in another one, with sidecars and with TiKV's own log."""

import json
import random
import signal
import threading
import time
import unittest
import urllib.request
from typing import Any

import grpc

from harness.parts import Dav, Volume
from harness.standby import Standby
from harness.txn_client import Mixture, Refused, TxnClient
from harness.workplace import ANSWER_SECONDS, TARGET, end, wait_until
from interop.launchers.fleet import http
from interop.launchers.tikv_stores import TikvCluster
from interop.tikv.against_tikv import WithTikv

ACCOUNTS = [b"bank/%03d" % number for number in range(40)]
BALANCE = 1000
FOLLOWER_KILLS, STORE_KILLS = 50, 5


class Bank(threading.Thread):
    """Transfers money until it is stopped or its cluster is gone. Some balances are padded, so that they are in both column families."""

    def __init__(self, client: TxnClient) -> None:
        super().__init__(daemon=True)
        self.client, self.random, self.is_stopped = client, random.Random(1), threading.Event()
        self.balances, self.transfers = dict.fromkeys(ACCOUNTS, BALANCE), 0
        client.begin().put_together(ACCOUNTS, [b"%d" % BALANCE] * len(ACCOUNTS))

    def run(self) -> None:
        try:
            while not self.is_stopped.wait(0.05):
                self.transfer()
        except (Refused, grpc.RpcError):
            if not self.is_stopped.is_set():
                raise

    def transfer(self) -> None:
        keys, amount, txn = self.random.sample(ACCOUNTS, 2), self.random.randrange(100), self.client.begin()
        changed = {keys[0]: self.balances[keys[0]] - amount, keys[1]: self.balances[keys[1]] + amount}
        for key, balance in changed.items():
            txn.prewrite(key, (b"%d" % balance).ljust(self.random.choice([1, 1000])), keys[0])
        txn.commit(keys)
        self.balances |= changed
        self.transfers += 1

    def stop(self) -> None:
        self.is_stopped.set()
        self.join()


def balances_in(client: TxnClient) -> dict[bytes, int]:
    now = client.now()
    return {key: int(client.call("KvGet", key, key=key, version=now).value) for key in ACCOUNTS}


class WithStandby(WithTikv):
    def protect(self, is_written_by_tikv: bool) -> None:
        """Starts a source with a bank and a volume that are older than its log, and an empty standby."""
        self.start(1, own_log_backup=is_written_by_tikv)
        self.bank, self.volume = Bank(self.client), Volume(self.place, self.fleet, "vol")
        self.volume.format()
        if is_written_by_tikv:
            end(self.fleet.sidecars[0], signal.SIGTERM)
            serve = "serve", "-u", self.fleet.pd, "-s", self.archive("archive"), "--status-addr", self.fleet.status[0]
            self.fleet.sidecars[0] = self.place.spawn("serve", TARGET / "tikv-pitr", *serve)
            wait_until("the first snapshot", 180, lambda: list(self.place.path("archive/bases").glob("*/backupmeta")))
        else:
            self.log_start("archive", "--with-snapshot")
        self.target = TikvCluster(self.place, "standby").start()
        self.standby = Standby(self.place, self.target, self.archive("archive"))

    def assert_equal_at(self, report: dict[str, Any]) -> None:
        """Each TiKV computes its checksum by itself."""
        at = report["promoted_at"]["tso"]
        self.assertEqual((report["verified"], TxnClient(self.target.pd).checksum(at)), (True, self.client.checksum(at)), report)


class UnusedCluster(WithStandby):
    def test_a_batch_of_scans_does_not_miss_a_rollback_marker(self) -> None:
        self.protect(is_written_by_tikv=False)
        TxnClient(self.target.pd).begin().roll_back([b"marked"])

        self.standby.follow()
        self.assertEqual(self.standby.follower.wait(ANSWER_SECONDS), 11)
        self.assertIn("at the key marked", self.place.path("standby-follower.log").read_text())
        self.assertRegex(http(f"http://{self.target.tikv.status}/metrics"), r"tikv_server_grpc_req_batch_size_count [1-9]")


class Failover(WithStandby):
    def survives(self, is_written_by_tikv: bool) -> None:
        self.protect(is_written_by_tikv)
        self.bank.start()
        mixture, pauses = Mixture(self.client, b"mixture/", seed=1), random.Random(2)
        for number in range(FOLLOWER_KILLS):
            self.standby.follow("--interval", "1s")
            for _ in range(3):
                mixture.step()
            if number == FOLLOWER_KILLS // 5:
                self.standby.wait_for(1)
                self.volume.webdav_round("reports")
            time.sleep(pauses.uniform(0.1, 1.5))
            if number % (FOLLOWER_KILLS // STORE_KILLS) == 3:
                end(self.target.tikv.process, signal.SIGKILL)
                self.target.tikv.start()
            self.standby.kill_follower()
        self.standby.follow()
        self.standby.wait_for(self.client.now())
        self.assertTrue(self.bank.is_alive())
        self.bank.is_stopped.set()
        for process in self.fleet.servers[0].process, self.fleet.sidecars[0]:
            end(process, signal.SIGKILL)

        report = self.standby.promote()
        print(f"  {self.bank.transfers} transfers; {json.dumps(report)}; {self.standby.status()['reloads']} reloads", flush=True)
        self.assertEqual((self.standby.follower.wait(60), report["volumes"]), (0, ["vol"]))
        balances = balances_in(TxnClient(self.target.pd))
        self.assertEqual(sum(balances.values()), BALANCE * len(ACCOUNTS))
        self.assertGreater(len(set(balances.values())), 1)
        self.bank.join()
        self.fleet.servers[0].start()
        self.assert_equal_at(report)

        def use(dav: Dav) -> None:
            dav.must("PUT", "reports/new", b"new")
            self.assertEqual((dav.read("reports/new"), dav.read("reports/file-2")), (b"new", b"reports 2\n" * 101))

        Volume(self.place, self.target, "vol").webdav(use)

    def test_with_sidecars(self) -> None:
        self.survives(is_written_by_tikv=False)

    def test_with_the_log_of_tikv(self) -> None:
        self.survives(is_written_by_tikv=True)


class HangingSource(WithStandby):
    def is_promoted(self, is_written_by_tikv: bool) -> None:
        """The store hangs for at least a minute, and until `serve` has recorded that it cannot read its metrics."""
        self.protect(is_written_by_tikv)
        self.standby.follow("--interval", "1s")
        for _ in range(20):
            self.bank.transfer()
        self.standby.wait_for(self.client.now())
        store, catalog = self.fleet.servers[0], self.place.path("archive/tikv-pitr/catalog/current")
        store.process.send_signal(signal.SIGSTOP)
        time.sleep(60)
        wait_until("the blind detector is recorded", 300, lambda: b"unmonitored" in catalog.read_bytes())
        for process in store.process, self.fleet.sidecars[0]:
            end(process, signal.SIGKILL)

        report = self.standby.promote()
        self.assertEqual(self.standby.status()["reloads"], 0)
        self.assertEqual(balances_in(TxnClient(self.target.pd)), self.bank.balances)
        store.start()
        self.assert_equal_at(report)

    def test_with_sidecars(self) -> None:
        self.is_promoted(is_written_by_tikv=False)

    def test_with_the_log_of_tikv(self) -> None:
        self.is_promoted(is_written_by_tikv=True)


class PlannedSwitch(WithStandby):
    def loses_nothing(self, is_written_by_tikv: bool) -> None:
        self.protect(is_written_by_tikv)
        self.standby.follow()
        self.standby.wait_for(1)
        self.bank.start()
        wait_until("some transfers", 120, lambda: self.bank.transfers > 50)
        self.bank.stop()
        report = self.standby.promote("--source-pd", self.fleet.pd)
        print(f"  {json.dumps(report)}", flush=True)
        self.assertEqual((report["nothing_lost"], balances_in(TxnClient(self.target.pd))), (True, self.bank.balances), report)
        self.assert_equal_at(report)

    def test_with_sidecars(self) -> None:
        self.loses_nothing(is_written_by_tikv=False)

    def test_with_the_log_of_tikv(self) -> None:
        self.loses_nothing(is_written_by_tikv=True)


class Precautions(WithStandby):
    def test_a_client_is_noticed_a_step_is_ingested_and_the_clock_is_raised(self) -> None:
        self.protect(is_written_by_tikv=False)
        self.standby.follow("--interval", "1s", "--ingest-threshold", "1B")
        self.standby.wait_for(1)
        self.bank.transfer()
        self.standby.wait_for(self.client.now())
        TxnClient(self.target.pd).begin().put_together([ACCOUNTS[0], b"bank/other"], [b"0", b"0"])
        wait_until("the client is noticed", 120, lambda: "a client has written" in (self.standby.status()["divergence"] or ""))
        self.place.tikv_pitr("standby", "reload", "-u", self.target.pd)
        wait_until("the reload", 180, lambda: self.standby.status()["reloads"] == 1)

        self.standby.kill_follower()
        # A store publishes its counters late, so only the data shows this client.
        TxnClient(self.target.pd).begin().put_together([b"single"], [b"0"])
        self.place.tikv_pitr("standby", "promote", "-u", self.target.pd, ends=(11,))
        self.place.tikv_pitr("standby", "reload", "-u", self.target.pd)

        ahead = json.dumps({"tso": str(self.client.now() + (300_000 << 18))}).encode()
        urllib.request.urlopen(f"http://{self.fleet.pd}/pd/api/v1/admin/reset-ts", ahead, timeout=ANSWER_SECONDS).close()
        self.bank.transfer()
        self.wait_logged()
        report = self.standby.promote("--source-pd", self.fleet.pd)
        self.assertIn("was raised", report["warnings"][0])
        self.assertEqual(balances_in(TxnClient(self.target.pd)), self.bank.balances)
        self.assert_equal_at(report)

    def test_a_rewind_removes_the_longest_key_and_waits_for_disk_space(self) -> None:
        self.protect(is_written_by_tikv=False)
        self.standby.follow("--interval", "1s")
        self.standby.wait_for(before := self.client.now())
        self.client.begin().put_together([ACCOUNTS[0], b"l" * 7275], [b"0", b"0" * 1000])
        self.standby.wait_for(self.client.now())
        server, config = self.target.tikv, self.target.tikv.config.read_text()

        def restart(text: str) -> None:
            end(server.process, signal.SIGTERM)
            server.config.write_text(text)
            server.start()

        restart(config.replace('reserve-space = "0MB"', 'reserve-space = "500MB"').replace('capacity = "20GB"', 'capacity = "600MB"'))
        wait_until("the lack of space", 120, lambda: "almost full" in str(self.standby.status()["obstacles"]))
        self.place.tikv_pitr("standby", "promote", "-u", self.target.pd, "--at", before, ends=(11,))
        restart(config)
        wait_until("free space", 120, lambda: not self.standby.status()["obstacles"])
        self.assert_equal_at(self.standby.promote("--at", before))


if __name__ == "__main__":
    unittest.main()
