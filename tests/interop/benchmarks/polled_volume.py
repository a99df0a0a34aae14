"""Lag and store CPU time for a polled JuiceFS volume (`reports`) and a streamed one (`papers`), on the tikv-server in TIKV_SERVER.

Each has a cluster of its own, and both are measured at the same time. Existing files are written as keys, as in `large_volume`; the measured
writes come from JuiceFS."""

import argparse
import shutil
import statistics
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from harness import txn_client
from harness.parts import Dav, Volume
from harness.txn_client import TxnClient
from harness.workplace import Workplace
from interop.benchmarks.large_volume import FILE, FILES_PER_FOLDER, FOLDER, node, write
from interop.launchers.tikv_stores import TikvFleet

# Above the inodes that JuiceFS assigns during the run.
FIRST_INODE = 1 << 20
WRITES_PER_SECOND = 5


def add_files(client: TxnClient, name: str, numbers: range) -> None:
    pairs: list[tuple[bytes, bytes]] = []
    for number in numbers:
        folder = FIRST_INODE - 1 - number // FILES_PER_FOLDER
        if number % FILES_PER_FOLDER == 0:
            pairs += node(folder, FOLDER, 1)
        pairs += node(FIRST_INODE + number, FILE, folder)
    write(client, ((name.encode() + key.removeprefix(b"vol"), value) for key, value in pairs))


def measure(fleet: TikvFleet, seconds: int, dav: Dav | None) -> str:
    store, lags = fleet.servers[0], []
    began, cpu = time.monotonic(), store.processor_seconds()
    for step in range(seconds * WRITES_PER_SECOND):
        if dav:
            dav.must("PUT", f"file-{time.time_ns()}", b"x")
        if page := fleet.page(0):
            lags.append(page["tasks"][0]["lag_seconds"])
        time.sleep(max(0, began + (step + 1) / WRITES_PER_SECOND - time.monotonic()))
    elapsed, used = time.monotonic() - began, store.processor_seconds() - cpu
    return f"lag {statistics.mean(lags):.1f} s (at most {max(lags):.1f} s), store CPU {used:.1f} s in {elapsed:.0f} s"


def run(name: str, args: argparse.Namespace, barrier: threading.Barrier) -> None:
    place = Workplace(None)
    try:
        fleet = TikvFleet(place, 1, flush=f"{args.flush}s").start()
        client, volume = TxnClient(fleet.pd), Volume(place, fleet, name)
        fleet.verb("log", "start", "--task-name", "t", "-s", f"local://{place.path('archive')}")
        volume.format()
        for existing, files in zip([0, *args.files], args.files, strict=False):
            add_files(client, name, range(existing, files))
            fleet.wait_checkpoint("t", client.now(), 1200)
            # Old files are in SST files, not in the memtable.
            client.compact(fleet.stores[0]["id"])

            def report(dav: Dav | None, files: int = files) -> None:
                barrier.wait()
                print(f"{name}, {files} files, {'writing' if dav else 'idle'}: {measure(fleet, args.seconds, dav)}", flush=True)

            report(None)
            volume.webdav(report, "--no-bgjob", "--backup-meta", "0")
    except BaseException:
        barrier.abort()
        raise
    finally:
        place.stop_all()
    shutil.rmtree(place.folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("files", type=int, nargs="*", default=[10_000, 100_000])
    parser.add_argument("--flush", type=int, default=20, help="the flush interval in seconds")
    parser.add_argument("--seconds", type=int, default=60, help="the duration of each measurement")
    args, barrier = parser.parse_args(), threading.Barrier(2)
    # A compaction takes much longer than other requests.
    txn_client.TIMEOUT = 600
    with ThreadPoolExecutor() as pool:
        runs = [pool.submit(run, name, args, barrier) for name in ("papers", "reports")]
    for finished in sorted(runs, key=lambda it: isinstance(it.exception(), threading.BrokenBarrierError)):
        finished.result()


if __name__ == "__main__":
    main()
