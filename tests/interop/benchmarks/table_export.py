"""Exports one table from a growing archive, and gets the same table with `br restore point` and Dumpling."""

import argparse
import json
import pathlib
import shutil
import tempfile
import zlib

from harness.ports import free_port
from harness.workplace import TARGET, Failure, Workplace, say, wait_until
from interop.benchmarks.cost import HEADER, Cost, median, run
from interop.launchers.programs import program
from interop.launchers.tidb import TidbCluster
from interop.launchers.tikv_stores import version
from interop.tidb.guide import SECONDS, Guide

MEMORY_GOAL_MIB, SPEED_GOAL = 512, 10
ORDERS = """CREATE TABLE test.orders (
    id BIGINT PRIMARY KEY, customer INT, total DECIMAL(12, 2), placed DATETIME, state VARCHAR(16), note VARCHAR(255), KEY (customer))"""
# About one megabyte as stored, without the index.
ORDER_ROWS = 4000
ORDER = "n, n * 7919 % 100000, n % 100000 / 100, '2026-01-01' + INTERVAL n SECOND, 'open', CONCAT(SHA2(n, 512), SHA2(n, 256))"
DIGEST = "SELECT COUNT(*), BIT_XOR(CRC32(CONCAT_WS(',', id, customer, total, placed, state, note))) FROM test.orders"
# Large rows cost the servers the least CPU time per byte. The length depends on the row, because TiDB evaluates a constant call only once.
FILLER = "CONCAT(" + ", ".join(["RANDOM_BYTES(1000 + n % 2)"] * 50) + ")"
FILLER_ROWS_PER_MB, FILLER_MB_PER_TRANSACTION = 20, 5
FILLER_TABLES = 8
# The share of the filler that is written before the snapshot. The log and the snapshot both have it.
BEFORE_SNAPSHOT = 0.5


def numbers(first: int, count: int) -> str:
    return f"WITH RECURSIVE c (n) AS (SELECT {first} UNION ALL SELECT n + 1 FROM c WHERE n < {first + count - 1})"


def size(folder: pathlib.Path, *patterns: str) -> int:
    """Of the data files only, since others come and go while the log is written."""
    return sum(file.stat().st_size for pattern in patterns or ("*.log", "*.sst") for file in folder.rglob(pattern))


def digest(folder: pathlib.Path) -> tuple[int, int]:
    """What DIGEST returns for the rows in a dump. No value has a quote, a comma or a line break."""
    count = checksum = 0
    for file in folder.glob("test.orders.*.sql"):
        with file.open("rb") as lines:
            for line in filter(lambda line: line.startswith(b"("), lines):
                count, checksum = count + 1, checksum ^ zlib.crc32(line.rstrip(b",;\n")[1:-1].replace(b"'", b""))
    return count, checksum


class Benchmark:
    def __init__(self, place: Workplace, args: argparse.Namespace) -> None:
        self.place, self.args = place, args
        # A test restore would compete with the measured commands.
        self.guide = Guide(place, not args.own_log, "--set=verify-restore-interval=0s", program=args.program)
        self.sql = self.guide.source.sql
        self.filler_mb = self.updates = 0
        self.sql("SET SESSION cte_max_recursion_depth = 100000; SET GLOBAL tidb_enable_auto_analyze = OFF")
        # The table's id lies among those of the filler.
        for table in range(FILLER_TABLES):
            self.sql(f"CREATE TABLE test.filler{table} (id BIGINT PRIMARY KEY, data MEDIUMBLOB)")
            if table == FILLER_TABLES // 2:
                self.sql(ORDERS)
        # `status` offers times to BR only after a backup, and that shows when the log has caught up.
        self.guide.run("br backup full", "--filter", "test.orders", DATE="empty")
        for megabyte in range(args.table_megabytes):
            self.sql(f"INSERT INTO test.orders {numbers(megabyte * ORDER_ROWS, ORDER_ROWS)} SELECT {ORDER} FROM c")

    def fill(self, megabytes: float) -> None:
        for _ in range(round(megabytes / FILLER_MB_PER_TRANSACTION)):
            table = self.filler_mb // FILLER_MB_PER_TRANSACTION % FILLER_TABLES
            rows = numbers(self.filler_mb * FILLER_ROWS_PER_MB, FILLER_MB_PER_TRANSACTION * FILLER_ROWS_PER_MB)
            self.sql(f"INSERT INTO test.filler{table} {rows} SELECT n, {FILLER} FROM c")
            self.filler_mb += FILLER_MB_PER_TRANSACTION

    def grow(self, gigabytes: float, backup: str) -> int:
        """Writes filler, both kinds of snapshot, and more filler amid updates of a tenth of the table. Returns the time after that."""
        self.guide.wait_offered()
        # The next snapshot repeats all filler so far, and the table.
        missing_mb = max(0, gigabytes * 1000 - size(self.place.path("log")) / 1e6 - self.filler_mb - self.args.table_megabytes / 2)
        filler_mb = missing_mb / (1 + BEFORE_SNAPSHOT)
        self.fill(filler_mb * BEFORE_SNAPSHOT)
        self.guide.wait_for_schema_check()
        self.guide.run("tikv-pitr snapshot create")
        # BR would not read the files of other tables, so they are left out to save time and disk space.
        self.guide.run("br backup full", "--filter", "test.orders", DATE=backup)
        for _ in range(10):
            self.fill(filler_mb * (1 - BEFORE_SNAPSHOT) / 10)
            self.updates += 1
            self.sql(f"UPDATE test.orders SET state = 'paid{self.updates}', total = total + 1 WHERE id % 100 = {self.updates % 100}")
        return self.guide.wait_offered()

    def check(self, tool: str, folder: pathlib.Path, expected: tuple[int, int]) -> None:
        if digest(folder) != expected:
            raise Failure(f"{tool} has written other rows than SELECT returned")
        shutil.rmtree(folder)

    def export(self, expected: tuple[int, int], *time: object) -> Cost:
        """Returns the run with the median time. Each run has an empty cache of its own."""
        costs, folder = [], self.place.path("export")
        for _ in range(self.args.runs):
            with tempfile.TemporaryDirectory(dir=self.place.folder) as temp:
                flags = "--to", folder, *time, "--temp-dir", temp, "--wait=0s", "--accept-doubts", "--json"
                costs.append(run("env", f"XDG_CACHE_HOME={temp}", self.args.program, "tables", "export", "test.orders", "-s", self.guide.archive, *flags))
            self.check("tikv-pitr", folder, expected)
        return median(costs)

    def restore_and_dump(self, at: int, backup: str, expected: tuple[int, int]) -> float:
        """Returns the seconds of both commands. The start of the empty cluster is not counted."""
        target, folder = TidbCluster(self.place, f"br-{backup}").start_storage().start_tidb(), self.place.path("dump")
        command = self.guide.command("br restore point", target=target.pd, DATE=backup, TIME=at)
        restore = run(*command, "--filter", "test.orders", store=target.tikv.process)
        restore.show("  br restore point --filter")
        wait_until("TiDB has the table", SECONDS, lambda: target.sql("SHOW TABLES IN test LIKE 'orders'"))
        server = "--host", "127.0.0.1", "--port", target.port, "--user", "root", "--status-addr", f"127.0.0.1:{free_port()}"
        dump = run(program("dumpling"), *server, "--tables-list", "test.orders", "--rows", 200_000, "--output", folder, store=target.tikv.process)
        dump.show("  dumpling")
        self.check("Dumpling", folder, expected)
        target.destroy()
        return restore.seconds + dump.seconds

    def run(self) -> None:
        stages = []
        for number, gigabytes in enumerate(self.args.gigabytes):
            at = self.grow(gigabytes, f"stage-{number}")
            archive, (expected,) = self.place.path("log"), self.sql(DIGEST)
            log_bytes = size(archive, "*.log")
            say(f"the archive has {size(archive) / 1e9:.2f} GB, of which {log_bytes / 1e9:.2f} GB are log; the table has {expected[0]} rows")
            print(HEADER)
            # Without a time, the history of the catalog in the whole archive is searched for a drop.
            searching = self.export(expected)
            searching.show("  tikv-pitr tables export", f"read {searching.bytes_read / 1e6:.0f} MB")
            cost = self.export(expected, "--at", at)
            written = json.loads(cost.output.splitlines()[-1])["bytes"]
            cost.show("  tikv-pitr tables export --at", f"read {cost.bytes_read / 1e6:.0f} MB, wrote {written / 1e6:.0f} MB of SQL")
            seconds = self.restore_and_dump(at, f"stage-{number}", expected)
            print(f"  {seconds / cost.seconds:.1f} times as fast (goal: {SPEED_GOAL}); {cost.peak_mib} MiB (goal: {MEMORY_GOAL_MIB})", flush=True)
            stages.append((cost.seconds, searching.seconds))
        with_time, without_time = (last / first for first, last in zip(stages[0], stages[-1], strict=True))
        print(f"the last archive takes {with_time:.2f} times as long as the first, and {without_time:.2f} times without --at", flush=True)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--table-megabytes", type=int, default=100)
    parser.add_argument("--gigabytes", type=float, nargs="+", default=[1, 10], help="the sizes of the archive; the disk needs 2.5 times the last")
    parser.add_argument("--runs", type=int, default=3, help="of the export at each size")
    parser.add_argument("--own-log", action="store_true", help="TiKV writes the log instead of a sidecar")
    parser.add_argument("--program", default=TARGET.parent / "release/tikv-pitr", help="the tikv-pitr that writes the archive and exports")
    args = parser.parse_args(argv)
    program("dumpling")
    say(version())
    with tempfile.TemporaryDirectory(prefix="tikv-pitr-bench-") as folder:
        place = Workplace(folder)
        try:
            Benchmark(place, args).run()
        finally:
            place.stop_all()


if __name__ == "__main__":
    main()
