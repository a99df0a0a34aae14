"""Starts a real server for a Rust test (`tests/support/src/launcher.rs`), so that each server has one launcher.

It prints one line of JSON with the ports when the server is ready, answers each command on standard input with another line, and kills the
server when its input ends: also if the test was killed."""

import argparse
import json
import signal
import sys
from collections.abc import Sequence

from harness.workplace import Failure, Workplace, end
from interop.launchers.certificates import Given
from interop.launchers.pd import RealPd, start_together, wait_healthy
from interop.launchers.storages import Azurite, Gcs, Minio

STORAGES = {kind.NAME: kind for kind in (Azurite, Gcs, Minio)}


def reply(ports: Sequence[int]) -> None:
    print(json.dumps(ports), flush=True)


def serve_pd(place: Workplace, args: argparse.Namespace) -> None:
    """The commands are `end MEMBER SIGNAL` and `restart MEMBER`."""
    security = Given(place, *args.tls, args.allowed_cn) if args.tls else None
    members = [RealPd(place, f"member-{number}", security) for number in range(args.members)]
    start_together(members)
    ports = [member.client for member in members]
    reply(ports)
    for line in sys.stdin:
        match line.split():
            case ["end", number, name]:
                end(members[int(number)].process, signal.Signals[f"SIG{name}"])
            case ["restart", number]:
                members[int(number)].spawn()
                wait_healthy(members)
            case _:
                raise Failure(f"unknown command: {line.strip()}")
        reply(ports)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", choices=["pd", *STORAGES])
    parser.add_argument("--members", type=int, default=1)
    parser.add_argument("--tls", nargs=3, metavar=("CA", "CERT", "KEY"))
    parser.add_argument("--allowed-cn", nargs="*", default=[])
    parser.add_argument("--folder", required=True, help="an empty folder for data and logs")
    args = parser.parse_args()
    place = Workplace(args.folder)
    try:
        if args.server == "pd":
            serve_pd(place, args)
        else:
            reply([STORAGES[args.server](place).start().port])
            sys.stdin.read()
    finally:
        for process in place.processes:
            end(process, signal.SIGKILL)


if __name__ == "__main__":
    main()
