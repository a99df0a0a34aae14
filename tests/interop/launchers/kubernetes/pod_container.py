"""One container of a pod through all its restarts: its process, its probes, and the status that is reported of it."""

import dataclasses
import datetime
import pathlib
import signal
import time
from collections.abc import Callable

from interop.launchers.kubernetes.kubernetes_client import Object
from interop.launchers.kubernetes.pod_probes import Probe, attempt_for
from interop.launchers.kubernetes.pod_sandbox import Mount, Sandbox, Task

# What a kubelet keeps of a termination message.
LONGEST_MESSAGE = 4096


@dataclasses.dataclass(frozen=True)
class Image:
    """`folder` has the programs that come first in PATH. A user with a name, unlike one with a number, is not known to be other than root."""

    folder: pathlib.Path | None = None
    entry_point: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    user: str = "0"


def now() -> str:
    return datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class Container:
    """`make_task` says what to run, with the file for the termination message among its mounts; it raises NotReady while it cannot."""

    def __init__(
        self, spec: Object, folder: pathlib.Path, address: str, grace: float, make_task: Callable[[Mount], Task], before: Object | None
    ) -> None:
        self.spec, self.folder, self.address, self.grace, self.make_task = spec, folder, address, grace, make_task
        self.name = spec["name"]
        self.log = folder / "output.log"
        folder.mkdir(parents=True, exist_ok=True)
        self.sandbox: Sandbox | None = None
        self.restarts = 0
        self.state: Object = {"waiting": {"reason": "PodInitializing"}}
        self.last_state: Object = {}
        self.probes: dict[str, Probe] = {}
        self.kill_at: float | None = None
        self.asked = self.killed = False
        self.start_again_at = 0.0
        if before:
            self.take_over(before)

    def take_over(self, before: Object) -> None:
        """Goes on from what was reported of a container whose node went down."""
        self.restarts, self.last_state, self.state = before["restartCount"], before.get("lastState", {}), before["state"]
        if "waiting" in self.state and "terminated" in self.last_state:
            self.state = self.last_state
        if "running" in self.state:
            self.state = {"terminated": {
                "exitCode": 137, "reason": "ContainerStatusUnknown", "message": "The container could not be located when the pod was terminated",
                "startedAt": self.state["running"]["startedAt"], "finishedAt": now(),
            }}

    def running(self) -> bool:
        return self.sandbox is not None

    def exit_code(self) -> int | None:
        """None before its first end, and while it runs."""
        return self.state["terminated"]["exitCode"] if "terminated" in self.state else None

    def wait_because(self, reason: str, message: str) -> None:
        if "terminated" not in self.state:
            self.state = {"waiting": {"reason": reason, "message": message}}

    def start(self) -> None:
        again = "terminated" in self.state
        message = self.folder / "termination-message"
        # Anybody may write it: the container may run as any user.
        message.write_bytes(b"")
        message.chmod(0o666)
        task = self.make_task(Mount(message, self.spec.get("terminationMessagePath", "/dev/termination-log")))
        if again:
            self.last_state, self.restarts = self.state, self.restarts + 1
        self.state = {"waiting": {"reason": "ContainerCreating"}}
        self.kill_at = None
        self.asked = self.killed = False
        with self.log.open("ab") as output:
            self.output_start = output.tell()
            self.sandbox = Sandbox(task, self.folder / f"run-{time.monotonic_ns()}", output)

    def look(self) -> None:
        """Takes note of what became of the process."""
        sandbox = self.sandbox
        if not sandbox:
            return
        code = sandbox.exit_code()
        if code is not None:
            self.ended(sandbox, code)
            return
        if "running" not in self.state and sandbox.started():
            self.state = {"running": {"startedAt": now()}}
            self.began = time.monotonic()
            self.probe("startupProbe")
        if self.started():
            self.probe("readinessProbe")
            self.probe("livenessProbe")
        if any(probe.failed for kind, probe in self.probes.items() if kind != "readinessProbe") and self.kill_at is None:
            self.stop(self.grace)
        if self.kill_at is None:
            return
        if not self.asked and sandbox.started():
            # Before that, the signal would reach only what prepares the container.
            sandbox.send(signal.SIGTERM)
            self.asked = True
        if time.monotonic() >= self.kill_at:
            self.kill()

    def ended(self, sandbox: Sandbox, code: int) -> None:
        for probe in self.probes.values():
            probe.stopped.set()
        self.probes = {}
        began = self.state.get("running", {}).get("startedAt")
        end: Object = {"exitCode": code, "reason": "Error" if code else "Completed", "startedAt": began or now(), "finishedAt": now()}
        if not sandbox.started():
            end |= {"exitCode": 137} if self.killed else {"exitCode": 128, "reason": "StartError", "message": sandbox.start_error()}
        message = self.message(end["exitCode"])
        if message:
            end["message"] = message
        # Doubled each time, and forgotten after ten good minutes.
        quick = self.restarts if began and time.monotonic() - self.began < 600 else 0
        self.start_again_at = time.monotonic() + (min(2 ** (quick - 1), 60) if quick else 0)
        self.state, self.sandbox = {"terminated": end}, None

    def message(self, code: int) -> str:
        """What it left for whoever wants to know why it ended."""
        message = (self.folder / "termination-message").read_bytes()[:LONGEST_MESSAGE]
        if not message and code and self.spec.get("terminationMessagePolicy") == "FallbackToLogsOnError":
            message = self.log.read_bytes()[self.output_start:][-2048:]
        return message.decode(errors="replace")

    def probe(self, kind: str) -> None:
        """Starts a probe once."""
        if kind not in self.probes and kind in self.spec and self.sandbox:
            attempt = attempt_for(self.spec[kind], self.spec, self.address, self.sandbox.execute)
            self.probes[kind] = Probe(self.spec[kind], attempt, eager=kind != "livenessProbe")
            self.probes[kind].start()

    def passes(self, kind: str) -> bool:
        return kind not in self.spec or (kind in self.probes and self.probes[kind].passes)

    def started(self) -> bool:
        return "running" in self.state and self.passes("startupProbe")

    def ready(self) -> bool:
        return self.started() and self.passes("readinessProbe")

    def stop(self, grace_seconds: float) -> None:
        """Asks it to end, and kills it after the grace period. A second call can only shorten that."""
        if not self.sandbox:
            return
        end = time.monotonic() + grace_seconds
        self.kill_at = end if self.kill_at is None else min(self.kill_at, end)

    def kill(self) -> None:
        if self.sandbox:
            self.killed = True
            self.sandbox.kill()

    def status(self, restarts: bool) -> Object:
        """`restarts` says whether it runs again after an end."""
        image = self.spec["image"]
        state, last_state = self.state, self.last_state
        if restarts and "terminated" in state:
            state, last_state = {"waiting": {"reason": "CrashLoopBackOff", "message": "back-off restarting failed container"}}, state
        return {
            "name": self.name, "image": image, "imageID": f"local/{image}", "restartCount": self.restarts, "ready": self.ready(),
            "started": self.started(), "state": state, "lastState": last_state,
        }
