"""Denies some threads of a child process the processor, as an overloaded machine does. A signal would stop all of its threads."""

import contextlib
import ctypes
import os
import pathlib
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.workplace import Failure

PTRACE_DETACH = 17
PTRACE_SEIZE = 0x4206
PTRACE_INTERRUPT = 0x4207
# Lets `waitpid` wait for a thread.
WAIT_ALL = 0x40000000
# The names of the threads that write TiKV's own log, and of those that send its change stream, begin with these.
OWN_LOG_THREADS = "backup-stream"
CHANGE_STREAM_THREADS = "cdc"

LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.ptrace.argtypes = [ctypes.c_long] * 4


def ptrace(request: int, thread: int) -> None:
    if LIBC.ptrace(request, thread, 0, 0) != 0:
        raise Failure(f"cannot stop or continue thread {thread}: {os.strerror(ctypes.get_errno())}")


def threads_named(process: int, prefix: str) -> list[int]:
    threads = []
    for folder in pathlib.Path(f"/proc/{process}/task").iterdir():
        # Other threads come and go.
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if (folder / "comm").read_text().startswith(prefix):
                threads.append(int(folder.name))
    if not threads:
        raise Failure(f"process {process} has no thread whose name begins with {prefix}")
    return threads


def starve(process: int, prefix: str, chance: random.Random, ended: threading.Event) -> None:
    while not ended.wait(chance.uniform(0.05, 0.5)):
        with contextlib.ExitStack() as stopped:
            for thread in threads_named(process, prefix):
                # A thread for blocking calls may have ended since the listing.
                if LIBC.ptrace(PTRACE_SEIZE, thread, 0, 0) != 0 and not os.path.exists(f"/proc/{process}/task/{thread}"):
                    continue
                ptrace(PTRACE_INTERRUPT, thread)
                if os.WIFSTOPPED(os.waitpid(thread, WAIT_ALL)[1]):
                    stopped.callback(ptrace, PTRACE_DETACH, thread)
            ended.wait(chance.uniform(2, 3))


@contextlib.contextmanager
def starved(process: int, prefix: str, chance: random.Random) -> Iterator[None]:
    """Stops the threads for 2 to 3 seconds at a time, and lets them run for at most half a second in between."""
    ended = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        starving = pool.submit(starve, process, prefix, random.Random(chance.random()), ended)
        try:
            yield
        finally:
            ended.set()
        starving.result()
