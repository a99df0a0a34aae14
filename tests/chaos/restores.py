"""Restores a point in time into a new cluster, and reads it with client-go."""

import contextlib
import dataclasses
import shutil
import signal
from collections.abc import Iterator
from typing import Any

from chaos.deployment import Deployment
from chaos.oracle import State
from chaos.settings import PROGRESS_SECONDS
from chaos.small_tikv import SmallTikv
from harness.parts import Cluster
from harness.restore_worker import RestoreWorker, is_by_workers
from harness.workplace import Failure, end, wait_until
from interop.launchers.fleet import regions_of
from interop.launchers.pd import RealPd


@dataclasses.dataclass(frozen=True)
class Restored:
    kind: str
    ts: int
    state: State


def check_report(ts: int, report: dict[str, Any]) -> None:
    """A time that was offered must be restored without any reservation."""
    found = report["restored"]["tso"], report["verified"], report["completeness"], report.get("warnings", [])
    if found != (ts, True, "proven", []):
        raise Failure(f"`status` offered {ts}, but its restore reports (time, verified, completeness, warnings) = {found}")


@contextlib.contextmanager
def empty_tikv(deployment: Deployment) -> Iterator[tuple[str, str]]:
    pd = RealPd(deployment.place, "target").start()
    tikv = SmallTikv(deployment.place, "target-tikv", pd.addr).start()
    wait_until("the target has a region", PROGRESS_SECONDS, lambda: regions_of(pd.addr))
    yield pd.addr, tikv.store
    tikv.must_live()
    end(tikv.process, signal.SIGKILL)
    shutil.rmtree(tikv.data)
    pd.destroy()


@contextlib.contextmanager
def empty_playground(deployment: Deployment) -> Iterator[tuple[str, str]]:
    target = Cluster(deployment.place, "target")
    target.program = deployment.settings.playground
    with contextlib.redirect_stdout(None):
        target.start()
    yield target.pd, target.store
    target.destroy()


def restore(deployment: Deployment, ts: int, *, from_copy: bool = False, into_tikv: bool = False, with_worker: bool = False) -> Restored:
    product = deployment.product
    with (empty_tikv if into_tikv else empty_playground)(deployment) as (pd, store):
        url = product.copy if from_copy else product.archive
        worker = RestoreWorker(deployment.place, pd, store, str(url), *product.key_flags, command=product.command) if with_worker else None
        report = product.report("restore", "point", "-u", pd, "-s", url, "--at", f"0{ts}", *product.key_flags)
        check_report(ts, report)
        kind = f"{'copy' if from_copy else 'archive'} into {'TiKV' if into_tikv else 'playground'}"
        if worker:
            worker.kill()
            # On an overloaded machine the command may rightly take over, so only the tally requires some restores by a worker.
            kind += " by a worker" if is_by_workers(report) else " after its worker failed"
        return Restored(kind, ts, deployment.client.dump(pd))
