"""Runs stock br."""

import json
import os
import subprocess

from harness.workplace import Failure
from interop.launchers.certificates import Plain
from interop.launchers.programs import program
from interop.launchers.storages import Minio


class Br:
    """BR as its operators call it: with every check that it makes."""

    def __init__(self, place, pd, security=Plain):
        self.program, self.place, self.pd = program("br"), place, pd
        self.security = security
        self.calls = 0

    def command(self, *args):
        self.calls += 1
        log = self.place.path(f"br-{self.calls}.log")
        return [self.program, *args, "--log-file", log, "--log-level", "info"]

    def run(self, *args, pd=True, timeout=120):
        """Runs a verb to its end; what it printed."""
        target = ["-u", self.pd, *self.security.flags] if pd else []
        environment = {
            **os.environ, "AWS_ACCESS_KEY_ID": Minio.KEY, "AWS_SECRET_ACCESS_KEY": Minio.KEY,
        }
        command = [str(c) for c in self.command(*args, *target)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, env=environment)
        if done.returncode != 0:
            raise Failure(f"`{' '.join(command)}` ended with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def status(self, task):
        """`br log status --json` of one task."""
        out = self.run("log", "status", "--task-name", task, "--json")
        tasks = json.loads(out[out.index("["):out.rindex("]") + 1])
        return next((t for t in tasks if t["name"] == task), None)

    def advancer(self, task):
        """Starts stock's checkpoint coordinator."""
        return self.place.spawn(
            f"advancer-{self.calls}",
            *self.command(
                "log", "advancer", "--task-name", task, "-u", self.pd, "--tick-interval", "1s",
                "--try-advance-threshold", "1s", "--backoff-time", "1s",
            ),
        )
