"""Ports for servers that a test starts."""

import fcntl
import functools
import os
import pathlib
import random
import socket
import tempfile

GIVEN = set()


@functools.cache
def port_locks() -> int:
    """A file with one byte to lock for each port: tests run in several processes, and a port is free until its server starts."""
    path = pathlib.Path(tempfile.gettempdir()) / f"tikv-pitr-ports-{os.getuid()}"
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)


def free_port():
    """No other caller gets it, and it is below those that the system gives to whoever dials: a free one of these may be taken a
    moment later."""
    locks = port_locks()
    while True:
        port = random.randrange(10_000, 32_000)
        with socket.socket() as s:
            try:
                fcntl.lockf(locks, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, port)
                s.bind(("127.0.0.1", port))
            except OSError:
                continue
        if port not in GIVEN:
            GIVEN.add(port)
            return port
