"""Measures restores behind 1, 10 and 100 days of changes, each of which rewrites a tenth of the rows.

The log is written to MinIO with a simulated clock. Each restore goes into a new cluster, which is compared with a digest of the rows that
were generated. TIKV_SERVER names a tikv-server to restore into; otherwise the target is a playground."""

import argparse
import os
import resource
import shutil
import statistics
import tempfile
import time
from dataclasses import dataclass

from harness.parts import Cluster
from harness.workplace import TARGET, Failure, Workplace
from interop.launchers.storages import Minio
from interop.launchers.tikv_stores import TikvCluster

DAYS = (1, 10, 100)
COMMAND_SECONDS = 3600


@dataclass(frozen=True)
class Moment:
    """The end of a day in an archive, and what a reader sees then."""

    archive: str
    ts: str
    digest: str


def write_days(place: Workplace, archive: str, megabytes: int, ends: list[int]) -> dict[int, Moment]:
    """Writes a new log up to the last of these days."""
    moments: dict[int, Moment] = {}
    for day in sorted(set(ends)):
        days = "--first-day", max(moments, default=-1) + 1, "--last-day", day
        printed = place.run(TARGET / "tikv-pitr-bench", "write-history", "--storage", archive, "--megabytes", megabytes, *days, timeout=COMMAND_SECONDS)
        moments[day] = Moment(archive, *printed.strip().split(" ", 1))
    return moments


def processor_seconds_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def restore(place: Workplace, moment: Moment) -> tuple[float, float]:
    """The time that a restore takes, and the processor time of the command."""
    target = (TikvCluster if os.environ.get("TIKV_SERVER") else Cluster)(place, "target").start()
    began, used = time.monotonic(), processor_seconds_of_children()
    place.tikv_pitr("restore", "point", "-u", target.pd, "-s", moment.archive, "--restored-ts", moment.ts, timeout=COMMAND_SECONDS)
    costs = time.monotonic() - began, processor_seconds_of_children() - used
    if (digest := target.scan_digest(moment.ts)) != moment.digest:
        raise Failure(f"the restore to {moment.ts} shows {digest}, expected {moment.digest}")
    target.destroy()
    return costs


def measure(place: Workplace, moments: dict[str, Moment], runs: int) -> None:
    """Prints medians. The restores alternate, so that a change in the machine's speed affects all of them."""
    rounds = [{name: restore(place, moment) for name, moment in moments.items()} for _ in range(runs)]
    for name in moments:
        seconds, processor = zip(*(costs[name] for costs in rounds), strict=True)
        spread = f"{min(seconds):.1f} to {max(seconds):.1f}"
        print(f"history {name}: {statistics.median(seconds):.1f} s ({spread}), {statistics.median(processor):.1f} s of processor", flush=True)


def run(place: Workplace, args: argparse.Namespace) -> None:
    storage = Minio(place).start()
    compared = {}
    for days in args.days:
        # The last one is a whole day old: the worst moment of a daily schedule.
        snapshots = sorted(range(days - 1, -1, -args.snapshot_every))
        archive = storage.url(f"days-{days}")
        moments = write_days(place, archive, args.megabytes, [*snapshots, days])
        if days == max(args.days):
            measure(place, {f"days={days}, log only": moments[days]}, 1)
        place.tikv_pitr("log", "compact", "-s", archive, timeout=COMMAND_SECONDS)
        if days == max(args.days):
            measure(place, {f"days={days}, sorted log only": moments[days]}, 1)
        for day in snapshots:
            place.tikv_pitr("snapshot", "create", "--from-archive", "-s", archive, "--at", moments[day].ts, timeout=COMMAND_SECONDS)
        compared[f"days={days}"] = moments[days]
    measure(place, compared, args.runs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=20, help="size of the final data; the disk needs 30 times as much (default: 20)")
    parser.add_argument("--snapshot-every", type=int, default=10, metavar="DAYS", help="days between the older snapshots (default: 10)")
    parser.add_argument("--runs", type=int, default=5, help="restores of each history (default: 5)")
    parser.add_argument("--days", type=int, nargs="+", default=DAYS, help="lengths of the histories (default: 1 10 100)")
    args = parser.parse_args()
    if min(args.megabytes, args.snapshot_every, args.runs, *args.days) < 1:
        parser.error("all numbers must be at least 1")
    place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-history-"))
    try:
        run(place, args)
    finally:
        place.stop_all()
    # After a failure, the logs stay.
    shutil.rmtree(place.folder)


if __name__ == "__main__":
    main()
