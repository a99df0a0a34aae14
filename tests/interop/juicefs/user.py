"""A user of a mounted volume, who pastes commands into a shell."""

import contextlib
import os
import pathlib
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator

from harness.workplace import JUICEFS, TARGET
from interop.juicefs.logged_volume import LoggedVolume

ROOT_USER, NOBODY = 0, 65534
TURN_SECONDS = 0.01


def as_user(uid: int) -> list[str]:
    """The prefix of a command. With its `user` argument, `subprocess` would fork, and the threads of gRPC can abort the child."""
    return ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]


def printed_command(text: str, word: str) -> str:
    """The last command in some advice that has this word."""
    commands: list[str] = [command for command in re.findall(r"`(tikv-pitr [^`]+)`", text) if word in command.split()]
    if not commands:
        raise AssertionError(f"no command with {word} is printed:\n{text}")
    return commands[-1]


def share(archive: pathlib.Path, group: int) -> None:
    """Lets a group read an archive, and what is added to it later."""
    # The second pass finds what the running log has created during the first.
    for _attempt in range(2):
        for folder, _, files in os.walk(archive):
            for path in folder, *(os.path.join(folder, file) for file in files):
                with contextlib.suppress(FileNotFoundError):
                    os.chown(path, -1, group)
                    os.chmod(path, 0o2750 if path == folder else 0o640)


class User:
    """Root or an ordinary user, with a home directory, and with both programs in `PATH`."""

    def __init__(self, volume: LoggedVolume, uid: int) -> None:
        self.home: pathlib.Path = volume.place.path("home")
        self.uid, programs = uid, volume.place.path("bin")
        for folder in self.home, programs:
            folder.mkdir()
        os.chown(self.home, uid, uid)
        volume.place.folder.chmod(0o755)
        share(volume.place.path("archive"), uid)
        # The programs may be in a private home directory.
        for program in TARGET / "tikv-pitr", JUICEFS:
            try:
                os.link(program.resolve(), programs / program.name)
            except OSError:
                shutil.copy(program, programs)
        self.environment = {"HOME": str(self.home), "TMPDIR": str(self.home), "PATH": f"{programs}:{os.defpath}", "TIKV_PITR_PD": volume.cluster.pd}

    @contextlib.contextmanager
    def working(self) -> Iterator[None]:
        """Lets this process access files as the user."""
        os.setegid(self.uid)
        os.seteuid(self.uid)
        try:
            yield
        finally:
            os.seteuid(ROOT_USER)
            os.setegid(ROOT_USER)

    def own(self, folder: pathlib.Path) -> pathlib.Path:
        """Creates a folder for the user."""
        folder.mkdir()
        os.chown(folder, self.uid, self.uid)
        return folder

    def start(self, command: str, output: int) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*as_user(self.uid), "bash", "-c", command], cwd=self.home, env=self.environment,
            stdin=subprocess.DEVNULL, stdout=output, stderr=output, text=True, errors="replace",
        )

    def run(self, command: str, ends: tuple[int, ...] = (0,)) -> subprocess.CompletedProcess[str]:
        with self.start(command, subprocess.PIPE) as process:
            stdout, stderr = process.communicate()
        # The runner shows it if the test fails.
        print(f"$ {command}\n{stdout[-4000:]}{stderr[-4000:]}", flush=True)
        if process.returncode not in ends:
            raise AssertionError(f"`{command}` ended with {process.returncode}:\n{stderr[-2000:]}")
        return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)

    def kill_when(self, command: str, is_reached: Callable[[], bool]) -> None:
        """Runs a command in short turns, so that it cannot end between two checks, and kills it."""
        with self.start(f"exec {command}", subprocess.DEVNULL) as process:
            try:
                while not is_reached():
                    if process.poll() is not None:
                        raise AssertionError(f"`{command}` ended with {process.returncode} before it could be killed")
                    process.send_signal(signal.SIGCONT)
                    time.sleep(TURN_SECONDS)
                    process.send_signal(signal.SIGSTOP)
            finally:
                process.kill()
