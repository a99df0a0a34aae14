"""The faults. Each is a generator that injects its fault, yields while it lasts, and then ends it."""

import dataclasses
import enum
import functools
import random
import signal
import subprocess
import time
from collections.abc import Callable, Generator

from chaos import regions
from chaos.clusters import REPLICAS, TikvSource
from chaos.deployment import Deployment
from chaos.settings import BUILTIN
from harness.starvation import CHANGE_STREAM_THREADS, OWN_LOG_THREADS, starved
from harness.workplace import end

Injection = Generator[None]


class Target(enum.IntEnum):
    """Overlapping faults begin in this order and end in reverse, so that each finds running what it needs."""

    LOG = enum.auto()
    CLIENT = enum.auto()
    SERVE = enum.auto()
    REGIONS = enum.auto()
    STORE = enum.auto()
    STORAGE = enum.auto()
    PD = enum.auto()
    # Never overlaps with another fault.
    MEMBERSHIP = enum.auto()


@dataclasses.dataclass(frozen=True)
class Fault:
    target: Target
    inject: Callable[[Deployment, random.Random], Injection]


def suspend(process: subprocess.Popen[bytes]) -> Injection:
    process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def busy_store(deployment: Deployment, chance: random.Random) -> int:
    """A store that leads a region: the loss of a mere follower does not affect the log."""
    stores = deployment.source.stores.keys()
    return chance.choice(sorted(stores & set(map(regions.leader_of, deployment.source.regions())) or stores))


def end_store(how: signal.Signals, deployment: Deployment, chance: random.Random) -> Injection:
    store = busy_store(deployment, chance)
    deployment.source.stop_store(store, how)
    yield
    deployment.source.restart_store(store)


def pause_store(deployment: Deployment, chance: random.Random) -> Injection:
    yield from suspend(deployment.source.process(busy_store(deployment, chance)))


def starve_log(deployment: Deployment, chance: random.Random) -> Injection:
    """Prewrites then wait in a queue while TiKV decides how far its log is complete."""
    threads = OWN_LOG_THREADS if deployment.settings.mode == BUILTIN else CHANGE_STREAM_THREADS
    with starved(deployment.source.process(busy_store(deployment, chance)).pid, threads, chance):
        yield


def kill_pd(deployment: Deployment, chance: random.Random) -> Injection:
    end(deployment.source.fleet.pd_server.process, signal.SIGKILL)
    yield
    deployment.source.fleet.pd_server.start()


def pause_pd(deployment: Deployment, chance: random.Random) -> Injection:
    yield from suspend(deployment.source.fleet.pd_server.process)


def end_serves(how: signal.Signals, deployment: Deployment, chance: random.Random) -> Injection:
    running = sorted(deployment.product.serves)
    for store in chance.sample(running, chance.randint(1, len(running))):
        deployment.product.stop_serve(store, how)
    yield
    deployment.product.start_serves(deployment.source.stores)


def pause_serve(deployment: Deployment, chance: random.Random) -> Injection:
    serves = deployment.product.serves
    yield from suspend(serves[chance.choice(sorted(serves))])


def kill_storage(deployment: Deployment, chance: random.Random) -> Injection:
    end(deployment.storage.process, signal.SIGKILL)
    yield
    deployment.storage.start()


def pause_storage(deployment: Deployment, chance: random.Random) -> Injection:
    yield from suspend(deployment.storage.process)


def kill_client(deployment: Deployment, chance: random.Random) -> Injection:
    """Leaves locks that only the product will resolve, and commits with an unknown outcome."""
    deployment.client.stop(signal.SIGKILL)
    yield
    deployment.client.start()


def pause_log(deployment: Deployment, chance: random.Random) -> Injection:
    for verb in ["pause", "resume"] * chance.randint(1, 3):
        deployment.product.change_log(verb)
        time.sleep(chance.uniform(0, 2))
    deployment.product.change_log("pause")
    yield
    deployment.product.change_log("resume")


def pause_log_in_flush(deployment: Deployment, chance: random.Random) -> Injection:
    """A flush is too short to be hit by chance, so the storage holds it up."""
    for _ in suspend(deployment.storage.process):
        time.sleep(1.5 * deployment.settings.flush_seconds)
        deployment.product.change_log("pause")
        time.sleep(1)
    yield
    deployment.product.change_log("resume")


def change_regions(changes: list[regions.Change], deployment: Deployment, chance: random.Random) -> Injection:
    for change in changes:
        regions.apply(deployment, change, chance)
    yield


def add_store(deployment: Deployment, chance: random.Random) -> Injection:
    source = deployment.source
    assert isinstance(source, TikvSource)
    source.add_store()
    yield
    deployment.product.start_serves(source.stores)


def remove_store(deployment: Deployment, chance: random.Random) -> Injection:
    """Scales in one of the older stores, so that all its regions move."""
    source = deployment.source
    store = chance.choice(sorted(source.stores)[:REPLICAS])
    source.ask_pd(f"store/{store}", method="DELETE")
    # The sidecar of a removed store exits by itself.
    sidecar = deployment.product.serves.pop(store, None)
    yield
    deployment.wait(f"store {store} is removed", lambda: source.ask_pd(f"store/{store}")["store"]["state_name"] == "Tombstone")
    source.stop_store(store, signal.SIGKILL)
    del source.stores[store]
    if sidecar:
        end(sidecar, signal.SIGKILL)


FAULTS = {
    "kill-store": Fault(Target.STORE, functools.partial(end_store, signal.SIGKILL)),
    "stop-store": Fault(Target.STORE, functools.partial(end_store, signal.SIGTERM)),
    "pause-store": Fault(Target.STORE, pause_store),
    "starve-log": Fault(Target.STORE, starve_log),
    "kill-pd": Fault(Target.PD, kill_pd),
    "pause-pd": Fault(Target.PD, pause_pd),
    "kill-serve": Fault(Target.SERVE, functools.partial(end_serves, signal.SIGKILL)),
    "stop-serve": Fault(Target.SERVE, functools.partial(end_serves, signal.SIGTERM)),
    "pause-serve": Fault(Target.SERVE, pause_serve),
    "kill-storage": Fault(Target.STORAGE, kill_storage),
    "pause-storage": Fault(Target.STORAGE, pause_storage),
    "kill-client": Fault(Target.CLIENT, kill_client),
    "pause-log": Fault(Target.LOG, pause_log),
    "pause-log-in-flush": Fault(Target.LOG, pause_log_in_flush),
    "move-leaders": Fault(Target.REGIONS, functools.partial(change_regions, [regions.move_leader] * 6)),
    "split-and-merge": Fault(Target.REGIONS, functools.partial(change_regions, [regions.split, regions.merge] * 2)),
    "add-store": Fault(Target.MEMBERSHIP, add_store),
    "remove-store": Fault(Target.MEMBERSHIP, remove_store),
}
