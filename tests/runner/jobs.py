"""A job is one process that runs one test, or several that share a server."""

import dataclasses
import pathlib
from typing import Literal

# Generous, because it only ends tests that hang: a busy machine must not reach it.
DEFAULT_LIMIT_SECONDS = 600.0
Outcome = Literal["ok", "FAIL", "absent"]


@dataclasses.dataclass(frozen=True)
class Test:
    """`group` is a crate, a Python module, or the peer of an interop test."""

    group: str
    name: str

    def __str__(self) -> str:
        return f"{self.group} {self.name}"


@dataclasses.dataclass(frozen=True)
class Result:
    """`detail` is the report of a failure, or the reason of an absence."""

    test: Test
    outcome: Outcome
    seconds: float = 0.0
    detail: str = ""


@dataclasses.dataclass
class Job:
    """A process that runs one test, which passes if the exit status is 0."""

    tests: list[Test]
    command: list[str]
    folder: pathlib.Path
    variables: dict[str, str] = dataclasses.field(default_factory=dict)
    # Where its temporary folder is made; by default that of the system.
    temp_folder: str | None = None
    # For each test, not for the process.
    limit_seconds: float = DEFAULT_LIMIT_SECONDS
    # The order of the first run, before there are measured times: longest first.
    estimated_seconds: float = 0.0

    def progress(self, scratch: pathlib.Path) -> list[Result]:
        """The results that a process has reported while it runs."""
        return []

    def results(self, scratch: pathlib.Path, status: int, output: str, seconds: float) -> list[Result]:
        """The results of a process that has ended by itself. Tests that are missing here have failed."""
        return [Result(self.tests[0], "ok", seconds)] if status == 0 else []
