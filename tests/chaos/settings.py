"""The settings of one run."""

import dataclasses
import pathlib

from interop.launchers import tikv_stores

FIRST_WITH_PIPELINED = 8, 0
SIDECARS, BUILTIN = MODES = "sidecars", "builtin"
# What the seed decides, unless an option does.
VARIED = {
    "encryption": ("none", "key-file", "kms", "data-key"),
    "retention": ("off", "on"),
    "copy": ("off", "on"),
    "existing_keys": ("none", "some", "all"),
    "flushes": ("fixed", "default"),
}
# Only ends a wait that would never end: a busy machine must not reach it.
PROGRESS_SECONDS = 900


@dataclasses.dataclass(frozen=True)
class Settings:
    seed: int
    seconds: float
    mode: str
    real_tikv: bool
    program: pathlib.Path
    playground: pathlib.Path
    rate: float
    faults: list[str]
    encryption: str
    retention: str
    copy: str
    existing_keys: str
    # "default" sets no flush interval in `serve` or TiKV, so the coordinator requests the flushes.
    flushes: str = "fixed"

    @property
    def flush_seconds(self) -> int:
        if self.flushes == "default":
            return 5
        # TiKV accepts no shorter interval for its own log.
        return 10 if self.mode == BUILTIN else 5 if self.real_tikv else 2

    @property
    def protocols(self) -> list[str]:
        classic = [f"{locking}/{commit}" for locking in ("optimistic", "pessimistic") for commit in ("2pc", "async_commit", "1pc")]
        return [*classic, "pipelined"] if self.real_tikv and tikv_stores.release() >= FIRST_WITH_PIPELINED else classic

    def __str__(self) -> str:
        return " ".join(f"--{name.replace('_', '-')} {getattr(self, name)}" for name in ("mode", "seed", *VARIED))
