"""Ports for servers that a test starts, reserved across processes. `tests/support/src/ports.rs` takes the same locks."""

import fcntl
import os
import pathlib
import random
import socket
import threading
from collections.abc import Iterator

from harness.workplace import Failure

# Below the ports that the system gives to outgoing connections, which could take a free one at any time.
FIRST_PORT, END_PORT = 10_000, 32_000
# One lock reserves this many, so that a process needs few file descriptors.
BLOCK_PORTS = 20
# Not in TMPDIR, which differs from test to test.
LOCKS = pathlib.Path(f"/tmp/tikv-pitr-port-locks-{os.getuid()}")


def reserved_ports() -> Iterator[int]:
    """The ports of blocks that are locked until this process ends."""
    LOCKS.mkdir(mode=0o700, exist_ok=True)
    blocks = range(FIRST_PORT, END_PORT, BLOCK_PORTS)
    for first in random.SystemRandom().sample(blocks, len(blocks)):
        lock = os.open(LOCKS / str(first), os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            continue
        yield from range(first, first + BLOCK_PORTS)


RESERVED = reserved_ports()
RESERVED_MUTEX = threading.Lock()


def free_port() -> int:
    """A port on which nothing listens, and which no other test gets."""
    with RESERVED_MUTEX:
        for port in RESERVED:
            with socket.socket() as probe:
                try:
                    probe.bind(("127.0.0.1", port))
                except OSError:
                    continue
            return port
    raise Failure(f"all ports from {FIRST_PORT} to {END_PORT} are in use")
