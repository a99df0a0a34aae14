"""RocksDB's `ldb` reads the directory of a restore worker, and `grpcurl` runs the example of the guide."""

import re
import unittest

from harness.import_service import WorkerTest, data_answers, recorded, row
from harness.workplace import ROOT
from interop.launchers.programs import program
from test_manual import RESTORE_WORKERS, Shell, blocks, free_address, substitute


class Ldb(WorkerTest):
    peer = "ldb"

    def test_it_reads_the_records_of_tikv_after_a_kill(self) -> None:
        ldb = program("ldb")
        worker, driver = self.with_rocksdb()
        data_answers(driver)
        # First with the write-ahead log, and then with the tables that a restart has written from it.
        for _ in range(2):
            worker.kill()
            for cf, records in {"lock": {}, **recorded()["records"]}.items():
                text = self.place.run(ldb, f"--db={self.place.path('db')}", "--try_load_options=false", f"--column_family={cf}", "--hex", "scan")
                self.assertEqual(dict(re.findall(r"0x(\w+) \S+ 0x(\w+)", text.lower())), {b"z".hex() + key: value for key, value in records.items()})
            worker, _ = self.with_rocksdb()


class Grpcurl(WorkerTest):
    peer = "grpcurl"

    def test_the_example_of_the_guide_restores_a_renamed_table(self) -> None:
        address, shell = free_address(), Shell(self.place)
        values = {"grpcurl": program("grpcurl"), "ldb": program("ldb"), "127.0.0.1:20170": address, "/tmp/restored": str(self.place.path("db"))}
        serve, *calls, scan = (substitute(command, values) for block in blocks(RESTORE_WORKERS) for command in block)
        for folder in "proto", "tests":
            self.place.path(folder).symlink_to(ROOT / folder)
        shell.start(f"{serve} --status-addr {free_address()} --set temp-file-quota=16MiB", address)
        for command in calls:
            shell.run(command)
        keys = re.findall(r"^0x7A(\w+)", self.place.run("bash", "-ec", scan), re.M)
        self.assertEqual(list(map(bytes.fromhex, keys)), [row(n, n * 10 + 1).replace(b"\x01_r", b"\x02_r") for n in (1, 2, 3, 4)])


if __name__ == "__main__":
    unittest.main()
