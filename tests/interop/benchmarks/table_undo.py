"""Undoes one UPDATE of many rows in a real TiDB, and compares that with the time of the UPDATE."""

import argparse
import json
import tempfile
import time

from harness.workplace import TARGET, Failure, Workplace, say, wait_until
from interop.benchmarks.cost import HEADER, Cost, measured, median, run
from interop.benchmarks.table_export import DIGEST, ORDER, ORDERS, numbers
from interop.launchers.programs import program
from interop.launchers.tikv_stores import version
from interop.tidb.guide import SECONDS, Guide
from interop.tidb.session import Session

MEMORY_GOAL_MIB, TIME_GOAL = 512, 5
ROWS_PER_INSERT = 10_000
IDLE_PROCESSORS = 0.2


def undo_once(place: Workplace, guide: Guide, session: Session, args: argparse.Namespace) -> tuple[Cost, Cost, Cost]:
    """Returns the costs of the UPDATE, of writing the SQL, and of running it."""
    store, file, expected = guide.source.tikv.process, place.path("undo.sql"), session.run(DIGEST)
    guide.run("tikv-pitr snapshot create")
    wait_until_idle(guide)
    with measured(store) as update:
        session.run("UPDATE test.orders SET state = 'wrong', total = total + 1")
    commit = json.loads(session.value("SELECT @@tidb_last_txn_info"))["commit_ts"]
    wait_until_idle(guide)

    flags = "--transaction", commit, "--to", file, "-s", guide.archive, "--wait=0s", "--accept-doubts"
    writing = run("env", f"XDG_CACHE_HOME={place.path(f'cache-{commit}')}", args.program, "tables", "undo", *flags)
    client = "--no-defaults", "--comments", "-h", "127.0.0.1", "-P", guide.source.port, "-u", "root", "--batch", "--skip-column-names"
    loading = run("sh", "-c", 'exec "$@" <"$0"', file, f"{program('mysql')}/mysql", *client, store=store)
    if session.run(DIGEST) != expected or loading.output.split()[-2:] != [str(args.rows), "0"]:
        raise Failure(f"the undo has not restored all rows; it printed {loading.output[-200:]!r}")

    update.show(f"UPDATE of {args.rows} rows")
    writing.show("  tikv-pitr tables undo", f"wrote {file.stat().st_size / 1e6:.0f} MB of SQL")
    loading.show("  mysql <undo.sql", f"together {(writing.seconds + loading.seconds) / update.seconds:.1f} times as long")
    return update, writing, loading


def wait_until_idle(guide: Guide) -> None:
    """The summary of a snapshot, or the compactions after a step, would slow the next step. That must not favor the undo."""

    def is_idle() -> bool:
        with measured(guide.source.tikv.process, guide.serve) as cost:
            time.sleep(2)
        return cost.own_cpu + cost.store_cpu < IDLE_PROCESSORS * cost.seconds

    guide.wait_offered()
    wait_until("the servers are idle", SECONDS, is_idle)


def measure(place: Workplace, args: argparse.Namespace) -> None:
    # A test restore would compete with the measured commands.
    guide = Guide(place, not args.own_log, "--set=verify-restore-interval=0s", program=args.program)
    with Session(guide.source.port, "cte_max_recursion_depth = 100000", "tidb_mem_quota_query = -1") as session:
        session.run("SET GLOBAL tidb_enable_auto_analyze = OFF", ORDERS)
        guide.run("br backup full", "--filter", "test.orders", DATE="empty")
        for first in range(0, args.rows, ROWS_PER_INSERT):
            session.run(f"INSERT INTO test.orders {numbers(first, min(ROWS_PER_INSERT, args.rows - first))} SELECT {ORDER} FROM c")
        guide.wait_for_schema_check()
        print(HEADER)
        runs = [undo_once(place, guide, session, args) for _ in range(args.runs)]

    update, writing, loading = (median(costs) for costs in zip(*runs, strict=True))
    ratio = (writing.seconds + loading.seconds) / update.seconds
    print(f"medians: UPDATE {update.seconds:.1f} s, tables undo {writing.seconds:.1f} s, mysql {loading.seconds:.1f} s")
    print(f"the undo takes {ratio:.1f} times as long as the UPDATE (goal: {TIME_GOAL}); {writing.peak_mib} MiB (goal: {MEMORY_GOAL_MIB})", flush=True)


def main(argv: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--own-log", action="store_true", help="TiKV writes the log instead of a sidecar")
    parser.add_argument("--program", default=TARGET.parent / "release/tikv-pitr", help="the tikv-pitr that writes the archive and the SQL")
    args = parser.parse_args(argv)
    program("mysql")
    say(version())
    with tempfile.TemporaryDirectory(prefix="tikv-pitr-bench-") as folder:
        place = Workplace(folder)
        try:
            measure(place, args)
        finally:
            place.stop_all()


if __name__ == "__main__":
    main()
