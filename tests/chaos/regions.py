"""Moves leaders, splits and merges. PD may refuse or drop a request, so each is repeated until it shows in the regions."""

import contextlib
import random
from collections.abc import Callable
from typing import Any

from chaos.deployment import Deployment
from harness.import_client import encode_key

Regions = list[dict[str, Any]]
# The path of a command, and a test of whether it has had its effect.
Request = tuple[str, Callable[[Regions], bool]]
Change = Callable[[Regions, random.Random], Request]


def random_key(chance: random.Random) -> str:
    """Encoded, and in hex as PD shows it. The client writes keys that begin with `r` most often."""
    first = b"r" if chance.random() < 0.25 else chance.randbytes(1)
    return str(encode_key(first + chance.choice([b"", b"/txn", b"eports02"])).hex().upper())


def region_of(regions: Regions, key: str) -> dict[str, Any]:
    return next((region for region in reversed(regions) if region["start_key"] <= key), regions[0])


def leader_of(region: dict[str, Any]) -> int:
    return int(region.get("leader", {}).get("store_id", 0))


def move_leader(regions: Regions, chance: random.Random) -> Request:
    key = random_key(chance)
    region = region_of(regions, key)
    store = chance.choice([peer["store_id"] for peer in region["peers"] if peer["store_id"] != leader_of(region)])
    return f"/regions/{region['id']}/leader/{store}", lambda later: leader_of(region_of(later, key)) == store


def split(regions: Regions, chance: random.Random) -> Request:
    key, known = random_key(chance), {region["id"] for region in regions}
    return f"/regions/{region_of(regions, key)['id']}/split?key={key.lower()}", lambda later: any(region["id"] not in known for region in later)


def merge(regions: Regions, chance: random.Random) -> Request:
    index = chance.randrange(len(regions) - 1)
    left, right = regions[index]["id"], regions[index + 1]["id"]
    return f"/regions/{left}/merge/{right}", lambda later: all(region["id"] != left for region in later)


def apply(deployment: Deployment, change: Change, chance: random.Random) -> None:
    checks: list[Callable[[Regions], bool]] = []

    def is_applied() -> bool:
        regions = deployment.source.regions()
        if any(check(regions) for check in checks):
            return True
        # PD has only one region for an instant during a split, and a slow request must not be followed by many more.
        if len(regions) > 1 and not any("admin" in str(operator) for operator in deployment.source.ask_pd("operators") or []):
            path, check = change(regions, chance)
            with contextlib.suppress(OSError):
                if deployment.source.fleet.command(path):
                    checks.append(check)
        return False

    deployment.wait(f"a region changes ({change.__name__})", is_applied, 0.5)
