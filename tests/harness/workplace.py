"""A folder with the processes that a test or the demo starts in it, and where the programs are."""

import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target") / os.environ.get("PITR_PROFILE", "debug")
JUICEFS = pathlib.Path(os.environ.get("PITR_VENV") or sys.prefix) / "bin" / "juicefs"
STARTED = time.monotonic()
# The timeout of a request that is not retried. It only ends a test that hangs: a busy machine must not reach it.
ANSWER_SECONDS = 120
# The same for the start of a server.
START_SECONDS = 280


class Failure(Exception):
    """A step did not do what it must; the message says which."""


def say(text):
    print(f"[{time.monotonic() - STARTED:6.1f} s] {text}", flush=True)


def wait_until(what, seconds, condition):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        value = condition()
        if value:
            return value
        time.sleep(0.1)
    raise Failure(f"{what}: not within {seconds} s")


class Workplace:
    """A folder and the processes that were started in it."""

    def __init__(self, folder):
        self.folder = pathlib.Path(folder or tempfile.mkdtemp(prefix="tikv-pitr-demo-")).resolve()
        self.folder.mkdir(parents=True, exist_ok=True)
        if any(self.folder.iterdir()):
            raise SystemExit(f"demo: {self.folder} is not empty; name another folder with --dir")
        self.processes = []

    def path(self, name):
        return self.folder / name

    def spawn(self, name, *command):
        log = open(self.path(f"{name}.log"), "ab")
        process = subprocess.Popen([str(c) for c in command], stdout=log, stderr=log)
        self.processes.append(process)
        return process

    def run(self, *command, timeout=600, ends=(0,)):
        command = [str(c) for c in command]
        done = subprocess.run(command, capture_output=True, text=True, timeout=timeout)
        if done.returncode not in ends:
            tail = (done.stderr or done.stdout).strip()[-2000:]
            raise Failure(f"`{' '.join(command)}` ended with {done.returncode}:\n{tail}")
        return done.stdout

    def tikv_pitr(self, *args, timeout=600, ends=(0,)):
        return self.run(TARGET / "tikv-pitr", *args, timeout=timeout, ends=ends)

    def stop_all(self):
        for process in reversed(self.processes):
            end(process, signal.SIGTERM)


def end(process, sig):
    if process.poll() is None:
        process.send_signal(sig)
        try:
            process.wait(timeout=20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
