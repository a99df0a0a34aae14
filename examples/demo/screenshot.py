"""Takes a picture of the status page of a sidecar that protects a playground cluster."""

import argparse
import os
import pathlib
import tempfile
import time
import urllib.request

from harness.parts import Cluster, Sidecar
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace, wait_until


def stage(place: Workplace) -> str:
    """Returns the URL of a page with snapshots, a pin, a verification and a second copy."""
    cluster, archive = Cluster(place, "source").start(), place.path("archive")
    sidecar, client = Sidecar(place, cluster, archive), TxnClient(cluster.pd)
    settings = "--set", f"copy.url=local://{place.path('copy')}", "--set", "copy.interval=5s"
    place.spawn("serve", TARGET / "tikv-pitr", "serve", "--config", sidecar.config, "-s", archive, *settings)
    sidecar.wait_running()
    snapshot = "snapshot", "create", "-u", cluster.pd
    for command in snapshot, ("keep", "before-upgrade", "-s", archive, "--at", "latest"), snapshot, ("verify", "restore", "-s", archive):
        client.begin().put_together([b"key"], [os.urandom(100)])
        time.sleep(10)
        place.tikv_pitr(*command)
    url = f"http://{sidecar.status_addr}/"
    wait_until("the page shows the pin", 120, lambda: b"before-upgrade" in urllib.request.urlopen(url).read())
    return url


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file", type=pathlib.Path)
    file = parser.parse_args().file.resolve()
    with tempfile.TemporaryDirectory(prefix="demo-") as folder:
        place = Workplace(folder)
        try:
            # Chromium refuses to run as root with its sandbox.
            flags = ["--headless", "--disable-gpu", "--disable-background-networking", "--hide-scrollbars", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
            place.run("chromium", *flags, f"--user-data-dir={place.path('profile')}", "--window-size=1100,900", f"--screenshot={file}", stage(place))
        finally:
            place.stop_all()


if __name__ == "__main__":
    main()
