#!/usr/bin/env python3
"""A failover, end to end, on a real client's data.

A standby follows the archive of a cluster with a JuiceFS volume. The cluster is destroyed, and the standby is promoted. Equal means that
both have the same tree, and that JuiceFS reads an old file and writes a new one in the standby. Exit status 0 only if equal.
"""

import argparse
import pathlib
import signal
import sys

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[2] / "tests"))

from harness.parts import Cluster, Dav, Sidecar, Volume
from harness.standby import Standby
from harness.workplace import Failure, Workplace, end, say

VOLUME = "demo"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--dir", help="folder for all data (default: a new one below TMPDIR)")
    parser.add_argument("--files", type=int, default=60, help="files per directory that mdtest makes")
    parser.add_argument("--real-pd", action="store_true", help="a pd-server beside each store (make interop-build)")
    args = parser.parse_args()
    place = Workplace(args.dir)
    try:
        run(place, args.files, args.real_pd)
    except Failure as failure:
        print(f"demo: {failure}", file=sys.stderr)
        print("equal: no")
        return 1
    finally:
        place.stop_all()
    print("equal: yes")
    return 0


def run(place: Workplace, files: int, real_pd: bool) -> None:
    source, archive = Cluster(place, "source", real_pd).start(), f"local://{place.path('archive')}"
    sidecar = Sidecar(place, source, archive)
    sidecar.use_defaults()
    sidecar.log_start()
    sidecar.start()
    sidecar.wait_running()
    volume = Volume(place, source, VOLUME)
    volume.format()
    volume.mdtest("before", files)

    standby = Standby(place, Cluster(place, "standby", real_pd).start(), archive)
    standby.follow()
    standby.wait_for(sidecar.now())
    say("the standby is loaded; more files are written, moved and deleted")
    volume.mdtest("after", files)
    volume.webdav_round("reports")
    tree = volume.tree("source")
    sidecar.wait_checkpoint(sidecar.now())
    say(place.tikv_pitr("standby", "status", "-u", standby.cluster.pd).strip())

    say("the source is destroyed")
    end(sidecar.process, signal.SIGKILL)
    source.destroy()
    say(place.tikv_pitr("standby", "promote", "-u", standby.cluster.pd).strip())

    promoted = Volume(place, standby.cluster, VOLUME)
    if promoted.tree("standby") != tree:
        raise Failure("the tree of the standby differs from that of the source")
    promoted.webdav(use_volume)
    say("JuiceFS reads and writes in the promoted cluster")


def use_volume(dav: Dav) -> None:
    dav.must("PUT", "reports/new", b"after the failover")
    if (dav.read("reports/new"), dav.read("reports/file-2")) != (b"after the failover", b"reports 2\n" * 101):
        raise Failure("a file in the promoted cluster has other contents than were written")


if __name__ == "__main__":
    sys.exit(main())
