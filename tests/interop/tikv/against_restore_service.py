"""The same `ImportSST` requests to a real tikv-server, and to a restore worker next to one."""

import json
import os
import re
import signal
import unittest
import urllib.request

from harness.import_service import RECORDING, Driver, WorkerTest, cluster_answers, put, recorded, row, stored_records, summary
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, end, wait_until
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster, TikvFleet, require_release, server, version


class RestoreService(WorkerTest):
    def setUp(self) -> None:
        server(), program("pd")
        super().setUp()

    def test_a_store_answers_imports_as_it_was_recorded(self) -> None:
        require_release((8, 5), "parts of the recorded behavior")
        cluster = TikvCluster(self.place, "target").start()
        answers = cluster_answers(self.place, cluster.store, cluster.pd)
        if os.environ.get("PITR_RECORD"):
            RECORDING.write_text(json.dumps(answers, indent=1) + "\n")
        self.assertEqual(answers, recorded())

    def test_a_worker_answers_the_same_and_protects_clients_on_an_unsafe_version(self) -> None:
        cluster = TikvCluster(self.place, "target", own_log_backup=True).start()
        target = cluster.pd, cluster.store, "--source", "builtin"
        worker, _ = self.beside(*target)
        self.assertEqual(cluster_answers(self.place, worker.address, cluster.pd), recorded())
        end(worker.process, signal.SIGTERM)
        # Restored data is no sign of clients.
        worker, driver = self.beside(*target)
        self.assert_ok(driver.apply(50, driver.one_row()))
        end(worker.process, signal.SIGTERM)
        txn = TxnClient(cluster.pd).begin()
        txn.prewrite(b"live", b"1", b"live")
        txn.commit([b"live"])
        _, driver = self.beside(*target)
        is_unsafe = re.search(r"Release Version: +(7\.5\.7|8\.5\.[3-7]|9\.0\.0-beta\.2)\b", version()) is not None
        self.assertEqual("PITR1107" in driver.apply(51, driver.one_row()).error.message, is_unsafe)
        _, driver = self.beside(*target, "--allow-unsafe-version")
        self.assert_ok(driver.apply(51, driver.one_row()))

    def test_every_replica_gets_the_data_and_a_follower_names_the_leader(self) -> None:
        fleet = TikvFleet(self.place, 3).start()
        # The requests below name a leader, so PD must not move it.
        urllib.request.urlopen(f"http://{fleet.pd}/pd/api/v1/config", b'{"leader-schedule-limit": 0}', timeout=ANSWER_SECONDS).close()
        client, lookup = TxnClient(fleet.pd), Driver(self.place, fleet.servers[0].store, fleet.pd)
        wait_until("three voters", 180, lambda: lookup.find_region(client) and [peer.role for peer in lookup.region.peers] == [0] * 3)
        drivers = {store["id"]: self.beside(fleet.pd, store["store_addr"], "--source", "builtin")[1] for store in fleet.stores}
        lookup.find_region(client)
        driver = drivers[lookup.leader.store_id]
        driver.find_region(client)
        # In one Raft entry, these versions of one key would abort the stores.
        self.assert_ok(driver.apply(2, driver.log_slice("write", [(row(1, ts + 1), put(ts, b"v")) for ts in (10, 20, 30)])))
        self.assert_ok(driver.ingest(driver.download(1, "write", old_key_prefix=b"", new_key_prefix=b"")[0]))
        for peer in driver.region.peers:
            if peer != driver.leader:
                refused = drivers[peer.store_id].apply(4, driver.one_row(), context=driver.context(peer=peer))
                self.assertEqual((summary(refused), refused.error.store_error.not_leader.leader), ("error: not_leader", driver.leader))
        end(fleet.servers[list(drivers).index(driver.leader.store_id)].process, signal.SIGKILL)
        self.assertEqual(summary(driver.apply(4, driver.one_row())), "error: server_is_busy")
        wait_until("another leader", 120, lambda: lookup.find_region(client) and lookup.leader != driver.leader)
        self.assertEqual(len(stored_records(fleet.pd)["write"]), 7)


if __name__ == "__main__":
    unittest.main()
