"""Finds the tests of the Rust workspace. Each runs in a process of its own.

`#[ignore = "needs A, B"]` moves a test to the interop tier. A requirement is a peer of scripts/interop, `root`, or the name of a variable.
A test that needs only Python is ignored for `cargo test`, but belongs to the ordinary tiers."""

import json
import os
import pathlib
import re
import subprocess
import unittest
from collections.abc import Iterator

from harness.workplace import ROOT, Failure
from interop.launchers.programs import program
from runner.jobs import Job, Result, Test

CARGO = ["cargo", "test", "--locked", "--workspace"]
# The reason with which a function is ignored that is no test.
CHILD_PROCESS = "a child process of another test"
NEEDS_PYTHON = "needs python"


class RustTest(Job):
    def results(self, scratch: pathlib.Path, status: int, output: str, seconds: float) -> list[Result]:
        # A test program also exits with 0 if its filter matches nothing.
        has_run = "\ntest result: ok. 1 passed; 0 failed" in output
        return super().results(scratch, status, output, seconds) if has_run else []


class Doctests(Job):
    """One process for all examples in the documentation, because only cargo can compile them."""

    def results(self, scratch: pathlib.Path, status: int, output: str, seconds: float) -> list[Result]:
        has_run = re.search(r"^test result: ok\. [1-9]", output, re.M)
        return super().results(scratch, status, output, seconds) if has_run else []


def doctests() -> Job:
    return Doctests([Test("workspace", "doctests")], [*CARGO, "--doc"], ROOT, estimated_seconds=30, limit_seconds=900)


def test_programs() -> list[tuple[str, pathlib.Path]]:
    """Compiles the test programs; each with the folder of its crate."""
    command = [*CARGO, "--no-run", "--message-format", "json-render-diagnostics"]
    built = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
    if built.returncode != 0:
        raise Failure("the Rust tests do not compile")
    messages = [json.loads(line) for line in built.stdout.splitlines() if line.startswith("{")]
    return [
        (message["executable"], pathlib.Path(message["manifest_path"]).parent)
        for message in messages
        if message["reason"] == "compiler-artifact" and message["profile"]["test"] and message["executable"]
    ]


def listed_tests(executable: str) -> dict[str, str | None]:
    """The tests of a program, each with the reason for which it is ignored, if it is."""

    def printed(*arguments: str) -> str:
        return subprocess.run([executable, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout

    def names(*arguments: str) -> list[str]:
        return re.findall(r"^(.+): test$", printed("--list", *arguments), re.M)

    tests: dict[str, str | None] = dict.fromkeys(names())
    if ignored := names("--ignored"):
        # Only a run that skips them prints the reasons.
        reasons = dict(re.findall(r"^test (\S+) \.\.\. ignored, (.*)$", printed("--exact", *ignored), re.M))
        tests |= {name: reasons.get(name, "") for name in ignored}
    return tests


def require(requirement: str) -> None:
    """Raises SkipTest if this machine lacks it."""
    if requirement == "root":
        if os.geteuid() != 0:
            raise unittest.SkipTest("it needs root")
    elif requirement.isupper():
        if not os.environ.get(requirement, "").strip():
            raise unittest.SkipTest(f"{requirement} is not set")
    else:
        program(requirement)


def job_of(test: Test, executable: str, folder: pathlib.Path, name: str) -> Job:
    command = [executable, "--exact", name, "--include-ignored", "--nocapture"]
    # The integration tests of the daemon start processes and wait for them.
    estimate = 10 if folder.name == "sidecar" and pathlib.Path(executable).name.startswith("it-") else 0
    return RustTest([test], command, folder, {"CARGO_MANIFEST_DIR": str(folder)}, estimated_seconds=estimate)


def interop_job(test: Test, job: Job, requirements: list[str]) -> Job | Result:
    try:
        for requirement in requirements:
            require(requirement)
    except unittest.SkipTest as reason:
        return Result(test, "absent", detail=str(reason))
    except Failure as error:
        return Result(test, "FAIL", detail=str(error))
    return job


def tests_of(executable: str, folder: pathlib.Path, *, interop: bool) -> Iterator[Job | Result]:
    """The tests of one tier in a program: a job for each that can run here, and a result for each other one."""
    crate = os.path.relpath(folder, ROOT)
    for name, reason in listed_tests(executable).items():
        if reason is not None and reason.startswith("needs ") and reason != NEEDS_PYTHON:
            if interop:
                requirements = reason.removeprefix("needs ").split(", ")
                test = Test(requirements[0], f"{folder.name}::{name}")
                yield interop_job(test, job_of(test, executable, folder, name), requirements)
        elif not interop and reason != CHILD_PROCESS:
            test = Test(crate, name)
            if reason in (None, NEEDS_PYTHON):
                yield job_of(test, executable, folder, name)
            else:
                yield Result(test, "FAIL", detail=f'it is ignored ("{reason}"), so no tier runs it: write #[ignore = "needs …"]')


def find(*, interop: bool) -> Iterator[Job | Result]:
    for executable, folder in test_programs():
        yield from tests_of(executable, folder, interop=interop)
    if not interop:
        yield doctests()
