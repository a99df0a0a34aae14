"""Starts the command of a container with its own mounts, processes and host name, as a container runtime does.

The root folder is this machine's, under a layer in memory that takes what the container writes.
"""

import dataclasses
import os
import pathlib
import signal
import subprocess
from typing import IO

# Arguments: a folder to mount on, a file for what goes wrong before the command runs, the host name, `ro` or `rw` for the root folder, the
# command's PATH and program, then SOURCE TARGET ro|rw for each mount, `--`, and what to execute in the new root folder.
SETUP = r"""
set -euo pipefail
exec 4>&2 2>"$2"
base=$1 problem=$2 name=$3 root_mode=$4 path=$5 program=$6
shift 6
mount -t tmpfs -o mode=0755 tmpfs "$base"
mkdir "$base/upper" "$base/work" "$base/root"
root=$base/root
mount -t overlay -o "lowerdir=/,upperdir=$base/upper,workdir=$base/work" overlay "$root"
mount -t proc proc "$root/proc"
mount --rbind /sys "$root/sys"
mount -t tmpfs -o mode=0755 tmpfs "$root/dev"
for device in null zero full random urandom; do
  : >"$root/dev/$device"
  mount --bind "/dev/$device" "$root/dev/$device"
done
mkdir -m 1777 "$root/dev/shm"
ln -s /proc/self/fd "$root/dev/fd"
for number in 0:stdin 1:stdout 2:stderr; do ln -s "/proc/self/fd/${number%:*}" "$root/dev/${number#*:}"; done
# Unknown names must fail here, and not be asked for outside of this machine.
sed -i 's/^hosts:.*/hosts: files/' "$root/etc/nsswitch.conf"
while [ "$1" != -- ]; do
  # A link such as /var/run leads out of the new root folder unless it is followed in there.
  target=$root$(chroot "$root" realpath -m -- "$2")
  if [ -d "$1" ]; then
    mkdir -p "$target"
  else
    mkdir -p "${target%/*}"
    [ -e "$target" ] || : >"$target"
  fi
  mount --bind "$1" "$target"
  [ "$3" = rw ] || mount -o remount,bind,ro "$target"
  shift 3
done
shift
# A link, so that the file can be replaced while somebody reads it.
[ ! -d "$root/etc/cluster-names" ] || ln -sf cluster-names/hosts "$root/etc/hosts"
echo "$name" >/proc/sys/kernel/hostname
[ "$root_mode" = rw ] || mount -o remount,bind,ro "$root"
if ! chroot "$root" /usr/bin/env PATH="$path" /bin/bash -c 'type -P -- "$0"' "$program" >/dev/null; then
  echo "exec: \"$program\": executable file not found in \$PATH" >&2
  exit 1
fi
rm "$problem"
exec chroot "$root" "$@" 2>&4 4>&-
"""

# The first process that is started here is the first of the new process namespace. Its exit code is that of this script, which unshare's own
# --fork would lose after a signal; and what the shell says of a signal is not the container's output.
START = r"""
setpriv --pdeathsig KILL bash -c "$0" bash "$@" &
exec >/dev/null 2>&1
wait $!
"""


@dataclasses.dataclass(frozen=True)
class Mount:
    source: pathlib.Path
    target: str
    read_only: bool = False


@dataclasses.dataclass(frozen=True)
class Identity:
    """Who a process is, and what it may become."""

    user: int = 0
    group: int = 0
    groups: tuple[int, ...] = ()
    new_privileges: bool = True
    capabilities: bool = True

    def command(self) -> list[str]:
        groups = ",".join(str(group) for group in (self.group, *self.groups))
        # Whoever becomes another user outlives its parent, unless it says again that it must not.
        command = ["setpriv", "--pdeathsig", "KILL", "--reuid", str(self.user), "--regid", str(self.group), "--groups", groups]
        if not self.new_privileges:
            command.append("--no-new-privs")
        if not self.capabilities:
            command += ["--bounding-set=-all", "--inh-caps=-all"]
        return command


@dataclasses.dataclass(frozen=True)
class Task:
    """What a container runs."""

    command: list[str]
    environment: dict[str, str]
    folder: str
    identity: Identity
    mounts: list[Mount]
    host_name: str
    read_only: bool

    def inside(self, command: list[str]) -> list[str]:
        """A command line that runs a command as this task runs its own; for use in the container's root folder."""
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return [*self.identity.command(), "env", "-i", "--default-signal", f"--chdir={self.folder}", *variables, *command]


class Sandbox:
    """A started task. `folder` is for this start alone."""

    def __init__(self, task: Task, folder: pathlib.Path, output: IO[bytes]) -> None:
        self.task, self.problem = task, folder / "problem"
        base = folder / "root"
        base.mkdir(parents=True)
        self.problem.touch()
        mounts = [word for m in task.mounts for word in (str(m.source), m.target, "ro" if m.read_only else "rw")]
        mode = "ro" if task.read_only else "rw"
        self.process = subprocess.Popen(
            [
                # All of it ends with the thread that started it, should that not come to stop it.
                "setpriv", "--pdeathsig", "KILL",
                "unshare", "--mount", "--pid", "--uts", "--ipc", "--propagation", "private",
                "bash", "-c", START, SETUP, str(base), str(self.problem), task.host_name, mode, task.environment["PATH"], task.command[0],
                *mounts, "--", *task.inside(task.command),
            ],
            stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True,
        )

    def started(self) -> bool:
        """Whether the command itself has begun."""
        return not self.problem.exists()

    def start_error(self) -> str:
        return self.problem.read_text().strip() or "the container ended before its command began"

    def exit_code(self) -> int | None:
        """As a shell has it: 128 and the signal's number after a signal. None while it runs."""
        return self.process.poll()

    def first_process(self) -> int | None:
        """The one whose end is that of the container."""
        parent = self.process.pid
        try:
            children = pathlib.Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
        except OSError:
            return None
        return int(children[0]) if children else None

    def send(self, number: signal.Signals) -> None:
        first = self.first_process()
        if first:
            try:
                os.kill(first, number)
            except ProcessLookupError:
                pass

    def kill(self) -> None:
        """Ends every process of the container."""
        while self.process.poll() is None:
            self.send(signal.SIGKILL)
            try:
                self.process.wait(timeout=0.1)
            except subprocess.TimeoutExpired:
                # It may just be starting its first process.
                pass

    def execute(self, command: list[str], seconds: float) -> bool:
        """Runs another command in the container; whether it ended well, and in time."""
        first = self.first_process()
        if not first:
            return False
        enter = ["nsenter", "--target", str(first), "--mount", "--pid", "--uts", "--ipc", "--root", "--wd=/"]
        try:
            done = subprocess.run([*enter, *self.task.inside(command)], timeout=seconds, capture_output=True)
        except subprocess.TimeoutExpired:
            return False
        return done.returncode == 0
