"""Runs tikv-pitr on a cluster under faults, and compares its restores with the journal of an independent client.

The stores are the tikv-server in TIKV_SERVER, or without it those of the playground."""

import argparse
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest

from chaos.deployment import Deployment
from chaos.faults import FAULTS
from chaos.run import Run
from chaos.schedule import NEED_TIKV
from chaos.settings import BUILTIN, MODES, SIDECARS, VARIED, Settings
from harness.workplace import ROOT, Failure, Workplace, end, say
from interop.launchers.storages import Minio


def parse(arguments: list[str], real_tikv: bool) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m chaos", description=__doc__)
    faults = [name for name in FAULTS if real_tikv or name not in NEED_TIKV]
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000), help="decides faults, settings and data (default: random)")
    parser.add_argument("--minutes", type=float, default=10, help="duration of each mode, extended until every fault has occurred (default: 10)")
    parser.add_argument("--mode", choices=MODES, help="who writes the log (default: one after the other)")
    parser.add_argument("--program", type=pathlib.Path, default=ROOT / "bin/tikv-pitr", help="the program under test (default: the one in bin)")
    parser.add_argument("--playground", type=pathlib.Path, default=ROOT / "bin/tikv-pitr-playground", help="default: the one in bin")
    parser.add_argument("--rate", type=float, default=2, help="transactions per second, at most (default: 2)")
    parser.add_argument("--faults", nargs="+", choices=faults, default=faults, metavar="FAULT", help=f"only some of: {', '.join(faults)}")
    for name, choices in VARIED.items():
        parser.add_argument(f"--{name.replace('_', '-')}", choices=choices, help="default: decided by the seed")
    parser.add_argument("--keep", action="store_true", help="keep the logs and data of a run that passes, too")
    args = parser.parse_args(arguments)
    if args.mode == BUILTIN and not real_tikv:
        parser.error("the playground has no log backup of its own; set TIKV_SERVER for --mode builtin")
    if args.rate <= 0:
        parser.error("--rate must be above 0")
    for path in args.program, args.playground:
        if not path.is_file():
            parser.error(f"{path} does not exist; run make build")
    return args


def choose_settings(args: argparse.Namespace, mode: str, real_tikv: bool, place: Workplace) -> Settings:
    varied = {name: getattr(args, name) or random.Random(f"{name} {mode} {args.seed}").choice(choices) for name, choices in VARIED.items()}
    if not args.flushes:
        # Of the two modes of a run, one always has the defaults.
        varied["flushes"] = VARIED["flushes"][(args.seed + MODES.index(mode)) % 2]
    # Copies, so that a build during the run does not change what is tested.
    program = shutil.copy(args.program, place.path("tikv-pitr"))
    playground = shutil.copy(args.playground, place.path("tikv-pitr-playground"))
    return Settings(args.seed, args.minutes * 60, mode, real_tikv, program, playground, args.rate, args.faults, **varied)


def isolate_environment() -> None:
    """No process may use the credentials or keys of the user, or ask a cloud for some."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "TIKV_PITR_MASTER_KEY", "TIKV_PITR_COPY_"))]:
        del os.environ[name]
    os.environ.update(AWS_ACCESS_KEY_ID=Minio.KEY, AWS_SECRET_ACCESS_KEY=Minio.KEY, AWS_REGION="us-east-1", AWS_EC2_METADATA_DISABLED="true")


def run_modes(arguments: list[str], real_tikv: bool) -> None:
    args = parse(arguments, real_tikv)
    isolate_environment()
    for mode in [args.mode] if args.mode else MODES if real_tikv else [SIDECARS]:
        place = Workplace(tempfile.mkdtemp(prefix=f"tikv-pitr-chaos-{mode}-"))
        settings = choose_settings(args, mode, real_tikv, place)
        say(f"chaos on {'TiKV' if real_tikv else 'the playground'}: {settings}; logs in {place.folder}")
        run = Run(Deployment(place, settings))
        try:
            run.execute()
        finally:
            for process in reversed(place.processes):
                end(process, signal.SIGKILL)
            print(run.tally.summary(run.client.journal.read()), flush=True)
            print(f"audits that confirmed the log: {len(run.deployment.confirmations)}", flush=True)
            print(f"runs of `verify live` that confirmed it: {len(run.deployment.live_comparisons)}", flush=True)
        say(f"chaos passed: {settings}")
        if not args.keep:
            shutil.rmtree(place.folder)


def main() -> int:
    # So that the servers are killed, as after Ctrl-C.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        run_modes(sys.argv[1:], real_tikv=bool(os.environ.get("TIKV_SERVER")))
    except (Failure, subprocess.TimeoutExpired, unittest.SkipTest) as error:
        say(f"chaos FAILED: {error}")
        return 1
    except KeyboardInterrupt:
        say("chaos was interrupted")
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
