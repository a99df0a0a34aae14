"""The process of a job, with its own temporary folder and a time limit for each test. Its process group ends with it."""

import contextlib
import dataclasses
import os
import pathlib
import select
import shutil
import signal
import subprocess
import tempfile
import threading
import time

from runner.jobs import Job, Result

OUTPUT_FILE = ".output"
# How much of the end of its output is read.
OUTPUT_BYTES = 64 << 10
# How long a test that is ended early may take to stop its servers and unmount its volumes.
CLEANUP_SECONDS = 20
MEMORY_FOLDER, MEMORY_FOLDER_BYTES = "/dev/shm", 8 << 30


def memory_folder() -> str | None:
    """A folder in memory, if there is a suitable one and the user has chosen no other. On a disk, tests wait for every fsync."""
    if "TMPDIR" in os.environ or not os.access(MEMORY_FOLDER, os.W_OK):
        return None
    status = os.statvfs(MEMORY_FOLDER)
    has_room = status.f_bavail * status.f_frsize >= MEMORY_FOLDER_BYTES
    # Some tests run scripts that they have written.
    return MEMORY_FOLDER if has_room and not status.f_flag & os.ST_NOEXEC else None


class Process:
    def __init__(self, job: Job) -> None:
        self.job = job
        # A short name, because the paths of Unix sockets below it are limited. Open to all, because some tests change their user.
        self.scratch = pathlib.Path(tempfile.mkdtemp(prefix="pitr-", dir=job.temp_folder))
        self.scratch.chmod(0o755)
        environment = os.environ | job.variables | {"TMPDIR": str(self.scratch)}
        with open(self.scratch / OUTPUT_FILE, "ab") as output:
            self.child = subprocess.Popen(
                job.command, cwd=job.folder, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True,
            )
        # Readable once the process has ended. It is reaped only after its group is killed, so that its id cannot be reused before.
        # Not os.pidfd_open, which builds of Python for old versions of glibc lack.
        self.exit_event, writer = os.pipe()
        threading.Thread(target=self.close_at_exit, args=[writer], daemon=True).start()
        self.began = self.test_began = time.monotonic()
        self.finished_tests = 0

    def close_at_exit(self, descriptor: int) -> None:
        # `kill` may have reaped the process already.
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, self.child.pid, os.WEXITED | os.WNOWAIT)
        os.close(descriptor)

    def fileno(self) -> int:
        return self.exit_event

    def is_overdue(self) -> bool:
        if (finished := len(self.job.progress(self.scratch))) > self.finished_tests:
            self.finished_tests, self.test_began = finished, time.monotonic()
        return time.monotonic() - self.test_began > self.job.limit_seconds

    def terminate(self) -> None:
        os.kill(self.child.pid, signal.SIGTERM)

    def kill(self) -> int:
        """Waits for a process that has ended or was told to, and kills its group; its exit status."""
        select.select([self], [], [], CLEANUP_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        os.close(self.exit_event)
        return self.child.wait()

    def output(self) -> str:
        with open(self.scratch / OUTPUT_FILE, "rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - OUTPUT_BYTES))
            return file.read().decode(errors="replace")

    def finish(self, *, overdue: bool) -> list[Result]:
        """A result for every test of the job. The temporary folder is kept if one has failed."""
        results = self.job.progress(self.scratch)[: len(self.job.tests) - 1]
        if overdue:
            self.terminate()
        status, output, now = self.kill(), self.output(), time.monotonic()
        if overdue:
            cause = f"killed at its time limit of {self.job.limit_seconds:g} s"
        else:
            results = self.job.results(self.scratch, status, output, now - self.began)
            cause = f"the process ended with status {status}" + ("" if status else " and did not run the test")
        if missing := self.job.tests[len(results) :]:
            results.append(Result(missing[0], "FAIL", now - self.test_began, cause))
            results += [Result(test, "FAIL", detail=f"not run, because its process ended in {missing[0].name}") for test in missing[1:]]
        if all(result.outcome != "FAIL" for result in results):
            self.discard()
            return results
        return [
            dataclasses.replace(result, detail=f"{output}{result.detail.rstrip()}\nits files are in {self.scratch}") if result.outcome == "FAIL" else result
            for result in results
        ]

    def discard(self) -> None:
        shutil.rmtree(self.scratch, ignore_errors=True)
