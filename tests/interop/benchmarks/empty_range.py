"""What polling costs where no key begins with `r`: an idle log of that prefix and of another one, on the tikv-server in TIKV_SERVER."""

import argparse
import re
import shutil
import time

from harness.txn_client import TxnClient
from harness.workplace import Workplace
from interop.launchers.fleet import http
from interop.launchers.tikv_stores import TikvFleet, processor_seconds


def requests(fleet: TikvFleet) -> int:
    page = http(f"http://{fleet.servers[0].status}/metrics")
    return sum(map(int, re.findall(r"^tikv_grpc_msg_duration_seconds_count\S* (\d+)$", page, re.MULTILINE)))


def measure(fleet: TikvFleet, seconds: int) -> str:
    processes = fleet.sidecars[0], fleet.servers[0].process
    earlier, before = requests(fleet), [processor_seconds(process) for process in processes]
    time.sleep(seconds)
    sidecar, store = (processor_seconds(process) - used for process, used in zip(processes, before, strict=True))
    return f"{requests(fleet) - earlier} requests, sidecar CPU {sidecar:.2f} s, store CPU {store:.2f} s in {seconds} s"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=60, help="the duration of each measurement")
    args, place = parser.parse_args(), Workplace(None)
    try:
        fleet = TikvFleet(place, 1, flush="10s").start()
        for number, prefix in enumerate("prpr"):
            fleet.verb("log", "start", "--task-name", "t", "--prefix", prefix, "-s", f"local://{place.path(f'archive-{number}')}")
            fleet.wait_checkpoint("t", TxnClient(fleet.pd).now(), 300)
            print(f"prefix {prefix}: {measure(fleet, args.seconds)}", flush=True)
            fleet.verb("log", "stop", "--wait", "0s", "--task-name", "t")
    finally:
        place.stop_all()
    shutil.rmtree(place.folder)


if __name__ == "__main__":
    main()
