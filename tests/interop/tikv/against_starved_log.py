"""Transfers between accounts on three real stores that write their own log, while the log threads of one store are starved.

PITR_FROZEN_ARCHIVES sets how many checkpoints are examined."""

import contextlib
import json
import os
import pathlib
import random
import shutil
import signal
import tempfile
import threading
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.import_client import encode_key
from harness.parts import Cluster
from harness.polling import read_all
from harness.standby import Standby
from harness.starvation import OWN_LOG_THREADS, starved
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace, end, say, wait_until
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvFleet, server

# It only ends a test that hangs.
LIMIT = 400
ACCOUNTS = 100
REGIONS = 4
CLIENTS = 5
BALANCE = 1000
# Clients commit the other keys of a transaction in the background, some time after its primary key.
SECONDARY_DELAY = 1.0


def account(number: int) -> bytes:
    return b"account/%03d" % number


def transfer(pd: str, first_account: int, ended: threading.Event) -> None:
    """Each client has accounts of its own in all regions, so that transactions do not conflict."""
    client = TxnClient(pd)
    chance = random.Random(first_account)
    balances = {account(number): BALANCE for number in range(first_account, ACCOUNTS, CLIENTS)}
    while not ended.is_set():
        payer, payee = chance.sample(sorted(balances), 2)
        amount = chance.randint(1, 100)
        balances[payer] -= amount
        balances[payee] += amount

        txn = client.begin()
        txn.ttl = LIMIT * 1000
        for key in payer, payee:
            txn.prewrite(key, b"%d" % balances[key], payer)
        commit_ts = txn.commit([payer])
        time.sleep(chance.uniform(0, SECONDARY_DELAY))
        txn.commit([payee], commit_ts)


class StarvedLog(unittest.TestCase):
    peer = "tikv"
    limit_seconds = 7200

    def setUp(self) -> None:
        server()
        program("pd")
        self.place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-tikv-"))
        self.addCleanup(self.place.stop_all)
        self.archive = self.place.path("archive")
        self.fleet = TikvFleet(self.place, own_log_backup=True)
        self.fleet.pd_server.start()
        self.fleet.start_stores()

        keys = [account(number) for number in range(ACCOUNTS)]
        TxnClient(self.fleet.pd).begin().put_together(keys, [b"%d" % BALANCE] * ACCOUNTS)
        for key in keys[ACCOUNTS // REGIONS :: ACCOUNTS // REGIONS]:
            wait_until("the region is split", LIMIT, lambda key=key: self.split_at(key))
        wait_until("every store leads a region", LIMIT, self.spread_leaders)

        command = "serve", "-u", self.fleet.pd, "-s", f"local://{self.archive}", "--retention", "7d"
        flags = "--status-addr=127.0.0.1:0", "--set=log-backup.max-flush-interval=2s"
        self.serve = self.place.spawn("serve", TARGET / "tikv-pitr", *command, *flags)
        wait_until("the log has passed its snapshot", LIMIT, self.is_restorable)

    def split_at(self, key: bytes) -> bool:
        bound = encode_key(key).hex()
        region = max((region for region in self.fleet.regions() if region["start_key"] <= bound), key=lambda region: region["start_key"])
        if region["start_key"] != bound:
            self.fleet.command(f"/regions/{region['id']}/split?key={bound}")
        return bool(region["start_key"] == bound)

    def spread_leaders(self) -> bool:
        stores = [store["id"] for store in self.fleet.stores]
        misplaced = [(region, store) for region, store in zip(self.fleet.regions(), stores * REGIONS, strict=False) if region["leader"] != store]
        for region, store in misplaced:
            self.fleet.command(f"/regions/{region['id']}/leader/{store}")
        return not misplaced

    def checkpoint(self) -> int:
        return max((int.from_bytes(file.read_bytes(), "little") for file in self.archive.glob("v1/global_checkpoint/*.ts")), default=0)

    def is_restorable(self) -> bool:
        return any(int(file.parent.name) < self.checkpoint() for file in self.archive.glob("bases/*/backupmeta"))

    @contextlib.contextmanager
    def transfers(self) -> Iterator[None]:
        ended = threading.Event()
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(transfer, self.fleet.pd, number, ended) for number in range(CLIENTS)]
            try:
                yield
            finally:
                ended.set()
            for client in clients:
                client.result()

    def freeze(self, folder: pathlib.Path) -> None:
        """Copies what the loss of the cluster would leave. Each object is copied before those that it refers to."""
        for part in "v1/global_checkpoint", "tikv-pitr", "v1/backupmeta", ".":
            for file in (self.archive / part).rglob("*"):
                copy = folder / file.relative_to(self.archive)
                is_later_meta = part == "." and file.parent.name == "backupmeta"
                if file.is_file() and not copy.exists() and not is_later_meta:
                    copy.parent.mkdir(parents=True, exist_ok=True)
                    with contextlib.suppress(FileNotFoundError):
                        os.link(file, copy)

    def balances(self, folder: pathlib.Path) -> list[int]:
        lines = self.place.tikv_pitr("scan", "-s", f"local://{folder}", "--at", "latest", "--json").splitlines()
        return [int(bytes.fromhex(json.loads(line)["value"])) for line in lines]

    def test_no_checkpoint_has_half_a_transaction(self) -> None:
        count = int(os.environ.get("PITR_FROZEN_ARCHIVES", "30"))
        frozen = self.place.path("frozen")
        states = []
        standby = Standby(self.place, Cluster(self.place, "standby").start(), f"local://{self.archive}")
        standby.follow()
        with self.transfers(), starved(self.fleet.servers[0].process.pid, OWN_LOG_THREADS, random.Random(1)):
            for number in range(count):
                before = self.checkpoint()
                deadline = time.monotonic() + LIMIT
                # The next flush completes a checkpoint that was premature, so the copy must not wait.
                while self.checkpoint() == before:
                    self.assertLess(time.monotonic(), deadline, "the checkpoint does not rise")
                    time.sleep(0.02)
                self.freeze(frozen)
                states.append(self.balances(frozen))
                shutil.rmtree(frozen)
                say(f"archive {number}: total {sum(states[-1])}")
            # Nothing completes the last checkpoint, as if the cluster were lost.
            end(self.serve, signal.SIGKILL)

        self.assertTrue(standby.promote()["verified"])
        promoted = TxnClient(standby.cluster.pd)
        states.append([int(value) for value in read_all(promoted, promoted.now()).values()])

        wrong = [state for state in states if (len(state), sum(state)) != (ACCOUNTS, ACCOUNTS * BALANCE)]
        print(f"  {len(wrong)} of {count} archives and one standby have a wrong total", flush=True)
        self.assertEqual(len(wrong), 0)
        self.assertNotEqual(states[0], states[-1])
