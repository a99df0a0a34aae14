"""The benchmarks with real servers run once at a tiny size, so that they keep working."""

import contextlib
import io
import re
import subprocess
import sys
import unittest

from harness.workplace import ROOT, TARGET
from interop.benchmarks import cluster, large_volume, operator_scale, scale, table_export, table_undo
from interop.launchers.programs import program

SHORT_OVERHEAD = "--rounds", "1", "--seconds", "10"


class LongHistory(unittest.TestCase):
    peer = "minio"

    def test_every_history_is_restored_and_compared(self) -> None:
        program("minio")
        command = [sys.executable, "-m", "interop.benchmarks.long_history", "--megabytes", "1", "--runs", "1", "--days", "1", "3"]
        printed = subprocess.run(command, cwd=ROOT / "tests", check=True, stdout=subprocess.PIPE, text=True).stdout
        self.assertEqual(re.findall(r"^history (.+): ", printed, re.M), ["days=3, log only", "days=3, sorted log only", "days=1", "days=3"])


class RealCluster(unittest.TestCase):
    peer = "tikv"
    limit_seconds = 3600

    def test_every_restore_is_compared_with_the_baseline(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            cluster.main(["--gb", "0.005", "--regions", "20", "--row-bytes", "1000", "--runs", "1", "--program", str(TARGET / "tikv-pitr"), *SHORT_OVERHEAD])
        self.assertEqual(printed.getvalue().count("goal for the total"), 2)
        self.assertEqual(printed.getvalue().count("times as long as the first start"), 2)
        self.assertEqual(printed.getvalue().count("times the baseline"), 8 * printed.getvalue().count("SHA instructions"))


class TableBenchmarks(unittest.TestCase):
    peer = "tidb"
    limit_seconds = 1800

    def test_the_export_and_the_dump_are_compared_with_the_table(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            table_export.main(["--table-megabytes", "1", "--gigabytes", "0.02", "--runs", "1", "--program", str(TARGET / "tikv-pitr")])
        self.assertEqual(printed.getvalue().count("times as fast"), 1)

    def test_the_undo_is_compared_with_the_update(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            table_undo.main(["--rows", "2000", "--runs", "1", "--program", str(TARGET / "tikv-pitr")])
        self.assertEqual(printed.getvalue().count("times as long as the UPDATE"), 1)


class OperatorScale(unittest.TestCase):
    peer = "kubernetes"

    def test_requests_and_memory_are_measured(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            operator_scale.main(2, period_seconds=0.2)
        self.assertEqual(len(re.findall(r"API requests, [1-9]\d* MiB", printed.getvalue())), operator_scale.PERIODS)


class LargeCluster(unittest.TestCase):
    peer = "pd"

    def test_requests_are_counted_at_every_server(self) -> None:
        program("pd")
        size = "--stores", "5", "--regions", "100", "--flush-seconds", "1", "--no-growth"
        for _ in range(3):
            with contextlib.redirect_stdout(io.StringIO()) as printed:
                status = scale.main([*size, "--cases", "snapshot", "sidecar-restart"])
            if "the coordinator changed unexpectedly" not in printed.getvalue():
                break
        else:
            self.skipTest("a lease expired in each attempt on this busy machine, which invalidates the measurement")
        self.assertEqual(status, 0, printed.getvalue())
        self.assertEqual(re.findall(r"^  (\w+) +[1-9][\d,.]* requests", printed.getvalue(), re.M), 2 * ["pd", "etcd", "stores", "storage"])
        self.assertRegex(printed.getvalue(), r"listings of all regions besides audits, at most 2 +\d")

    def test_a_restore_with_128_processors_brings_every_row(self) -> None:
        program("pd")
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            status = scale.main(["--stores", "5", "--regions", "300", "--no-growth", "--cases", "restore"])
        self.assertEqual(status, 0, printed.getvalue())
        self.assertEqual(re.findall(r"^  (\w+) +[1-9][\d,.]* requests", printed.getvalue(), re.M), ["pd", "etcd", "stores", "storage"])


class LargeVolume(unittest.TestCase):
    peer = "juicefs"

    def test_two_sizes_are_compared(self) -> None:
        with contextlib.redirect_stdout(io.StringIO()) as printed:
            large_volume.main([10, 2500])
        self.assertEqual(printed.getvalue().count("times as long"), 13)
        self.assertEqual(printed.getvalue().count("files/s"), 2)
