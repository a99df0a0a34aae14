"""`get` reads a large snapshot by block."""

import hashlib
import subprocess
import tempfile
import unittest

from harness.parts import Cluster, Sidecar
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace

KEYS = 3000


def key(number: int) -> str:
    return f"a key in several groups {number:05}"


class Lookups(unittest.TestCase):
    def test_values_are_right_and_damage_affects_only_its_part_of_the_file(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-lookups-")
        self.addCleanup(folder.cleanup)
        place = Workplace(folder.name)
        self.addCleanup(place.stop_all)
        cluster, archive = Cluster(place, "source").start(), place.path("archive")
        client, sidecar = TxnClient(cluster.pd), Sidecar(place, cluster, f"local://{archive}")
        values = [hashlib.shake_128(key(number).encode()).digest(3000 if number % 3 else 50) for number in range(KEYS)]
        for first in range(0, KEYS, 500):
            client.begin().put_together([key(first + offset).encode() for offset in range(500)], values[first:first + 500])
        sidecar.log_start()
        sidecar.start()
        place.tikv_pitr("snapshot", "create", "-u", cluster.pd)
        values[700] = b"changed in the log"
        client.begin().put_together([key(700).encode()], [values[700]])
        sidecar.wait_checkpoint(client.now())
        place.stop_all()

        def get(number: int) -> tuple[int, bytes]:
            done = subprocess.run([TARGET / "tikv-pitr", "get", key(number), "--raw", "-s", archive], capture_output=True, check=False)
            return done.returncode, done.stdout

        for number in 0, 1, 700, 1500, 2222, KEYS - 1:
            self.assertEqual(get(number), (0, values[number]), number)
        for table in archive.rglob("*.sst"):
            table.write_bytes(table.read_bytes().replace(values[2222][100:116], bytes(16)))
        self.assertEqual(get(1), (0, values[1]))
        self.assertEqual(get(2222), (20, b""))
