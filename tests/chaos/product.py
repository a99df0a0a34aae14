"""The program under test, used only through the commands of the README and the guides."""

import json
import secrets
import signal
import subprocess
from collections.abc import Callable
from typing import Any

from chaos.settings import BUILTIN, PROGRESS_SECONDS, Settings
from harness.ports import free_port
from harness.workplace import Failure, Workplace, end, say
from interop.launchers.kms import Kms

NOT_PROTECTED, TEMPORARY_FAILURE = 21, 75
# Stands for the store ID of the one `serve` of a cluster that writes its own log.
COORDINATOR = 0


class ServeExited(Failure):
    """A `serve` has ended by itself."""


class Product:
    def __init__(self, place: Workplace, pd: str, url_of: Callable[[str], str], settings: Settings) -> None:
        self.place, self.pd, self.settings = place, pd, settings
        self.archive: str = url_of("prod")
        self.copy: str | None = url_of("second") if settings.copy == "on" else None
        self.key_flags: list[str] = []
        self.serves: dict[int, subprocess.Popen[bytes]] = {}
        self.status_ports: dict[int, int] = {}
        place.path("temp").mkdir(exist_ok=True)
        self.command = ["env", f"XDG_CACHE_HOME={place.path('cache')}", f"TMPDIR={place.path('temp')}", str(settings.program)]

    def use_encryption(self, kind: str) -> None:
        file = self.place.path("archive.key")
        file.touch(0o600)
        file.write_text(secrets.token_hex(32) + "\n")
        if kind == "kms":
            self.key_flags = ["--master-key", Kms(self.place).new_key()]
        elif kind == "key-file":
            self.key_flags = ["--master-key", f"local://{file}"]
        elif kind == "data-key":
            self.key_flags = ["--log.crypter.method", "aes256-ctr", "--log.crypter.key-file", str(file)]

    def start_serves(self, stores: dict[int, str]) -> None:
        """Starts those that these stores need and that do not run."""
        if self.settings.mode == BUILTIN:
            needed = {COORDINATOR: ["--set", "lock-standstill=20s"] if self.settings.flushes == "fixed" else []}
        else:
            needed = {store: ["--store-address", address] for store, address in stores.items()}
        for store in sorted(needed.keys() - self.serves.keys()):
            if store not in self.status_ports:
                self.status_ports[store] = free_port()
            flags = *self.serve_flags(), *needed[store], "--status-addr", f"127.0.0.1:{self.status_ports[store]}"
            self.serves[store] = self.place.spawn(f"serve-{store}", *self.command, "serve", *flags)

    def serve_flags(self) -> list[str]:
        flags = ["-u", self.pd, "-s", self.archive, *self.key_flags]
        # Only intervals differ from the defaults, so that a run of minutes has many flushes and several snapshots.
        intervals = {"snapshot-interval": 180, "claim-renewal": 10}
        if self.settings.retention == "on":
            flags += ["--retention", "1h"]
        elif self.settings.flushes == "default":
            flags += ["--retention", "7d"]
        if self.settings.flushes == "fixed":
            intervals["log-backup.max-flush-interval"] = self.settings.flush_seconds
        elif self.copy:
            flags += ["--copy-retention", "7d"]
        if self.copy:
            flags += ["--copy-to", self.copy]
            intervals["copy.interval"] = 15
        return flags + [f"--set={key}={seconds}s" for key, seconds in intervals.items()]

    def stop_serve(self, store: int, how: signal.Signals) -> None:
        self.check_alive()
        end(self.serves.pop(store), how)

    def check_alive(self) -> None:
        for store, process in self.serves.items():
            if process.poll() is not None:
                del self.serves[store]
                tail = self.place.path(f"serve-{store}.log").read_text(errors="replace")[-1500:]
                raise ServeExited(f"serve-{store} exited with {process.returncode}:\n{tail}")

    def run(self, *args: object) -> subprocess.CompletedProcess[str]:
        words = [str(arg) for arg in args]
        done = subprocess.run([*self.command, *words, "--json"], capture_output=True, text=True, timeout=PROGRESS_SECONDS)
        with self.place.path("commands.log").open("a") as log:
            log.write(f"$ tikv-pitr {' '.join(words)}\n{done.stderr}{done.stdout}exit code {done.returncode}\n")
        return done

    def report(self, *args: object, attempts: int = 1) -> dict[str, Any]:
        """The document of a command that must succeed. Further attempts follow only a failure that it calls temporary."""
        done = self.run(*args)
        if done.returncode == TEMPORARY_FAILURE and attempts > 1:
            say(f"repeating a command after a temporary failure: {done.stderr[-300:]}")
            return self.report(*args, attempts=attempts - 1)
        if done.returncode != 0:
            raise Failure(f"`tikv-pitr {' '.join(map(str, args))}` exited with {done.returncode}:\n{done.stderr[-2000:]}{done.stdout[-2000:]}")
        return dict(json.loads(done.stdout))

    def change_log(self, verb: str) -> None:
        self.report("log", verb, "-u", self.pd, "--task-name", "pitr", attempts=5)

    def status(self) -> dict[str, Any] | None:
        """None while PD is unavailable."""
        done = self.run("status", "-u", self.pd)
        if done.returncode == TEMPORARY_FAILURE:
            return None
        if done.returncode not in (0, NOT_PROTECTED):
            raise Failure(f"`status` exited with {done.returncode}:\n{done.stderr[-2000:]}{done.stdout[:2000]}")
        return dict(json.loads(done.stdout))
