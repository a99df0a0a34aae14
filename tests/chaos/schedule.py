"""Decides the order of the faults from the seed alone."""

import random
from collections.abc import Iterator

from chaos.faults import FAULTS, Target

# They occur together and in this order, so that the cluster has three or four stores.
MEMBERSHIP = ["add-store", "remove-store"]
# The playground cannot have these.
NEED_TIKV = [*MEMBERSHIP, "starve-log"]


def rounds(seed: int, names: list[str]) -> Iterator[list[str]]:
    """The one or two faults of each round, without end. Every kind occurs once before any is repeated."""
    chance = random.Random(f"schedule {seed}")
    while True:
        remaining = [name for name in names if name not in MEMBERSHIP]
        chance.shuffle(remaining)
        cycle = []
        while remaining:
            faults = [remaining.pop()]
            if remaining and target(remaining[-1]) != target(faults[0]) and chance.random() < 0.6:
                faults.append(remaining.pop())
            cycle.append(sorted(faults, key=target))
        if set(names) & set(MEMBERSHIP):
            position = chance.randint(0, len(cycle))
            cycle[position:position] = [[name] for name in MEMBERSHIP]
        yield from cycle


def target(name: str) -> Target:
    return FAULTS[name].target
