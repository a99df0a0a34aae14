"""Starts real PD servers."""

import json
import shutil
import signal
import urllib.parse
import urllib.request

from harness.ports import free_port
from harness.workplace import START_SECONDS, Failure, end, wait_until
from interop.launchers.programs import program


class RealPd:
    """A pd-server, as `make interop-build` made it; `security` as in certificates.py. Alone in its
    cluster, or another member of the one that is served at `join`."""

    def __init__(self, place, name, security=None, join=None):
        self.place, self.name, self.security, self.join = place, f"{name}-pd", security, join
        self.scheme = security.scheme if security else "http"
        self.client, self.peer = free_port(), free_port()
        self.addr = f"127.0.0.1:{self.client}"
        self.peer_url = f"{self.scheme}://127.0.0.1:{self.peer}"
        self.data = place.path(self.name)
        self.founders = [self]
        self.flags: list[str] = []

    def start(self):
        self.spawn()
        wait_healthy([self])
        return self

    def spawn(self) -> None:
        client = f"{self.scheme}://{self.addr}"
        founders = ",".join(f"{member.name}={member.peer_url}" for member in self.founders)
        cluster = f"--join={self.scheme}://{self.join}" if self.join else f"--initial-cluster={founders}"
        self.process = self.place.spawn(
            self.name, program("pd"), f"--name={self.name}", f"--data-dir={self.data}",
            f"--client-urls={self.scheme}://127.0.0.1:{self.client}", f"--advertise-client-urls={client}",
            f"--peer-urls={self.peer_url}", f"--advertise-peer-urls={self.peer_url}", cluster,
            *(self.security.pd_flags if self.security else []), *self.flags,
        )

    def healthy(self):
        if self.process.poll() is not None:
            raise Failure(f"PD {self.name} ended; see {self.place.path(self.name)}.log")
        try:
            url = f"{self.scheme}://{self.addr}/pd/api/v1/health"
            context = self.security.context if self.security else None
            with urllib.request.urlopen(url, timeout=10, context=context) as r:
                members = json.load(r)
            return len(members) >= len(self.founders) and all(member["health"] for member in members)
        except OSError:
            return False

    def destroy(self):
        end(self.process, signal.SIGKILL)
        shutil.rmtree(self.data)


def start_together(members: list[RealPd]) -> None:
    """Starts a new cluster. None of its members is healthy before a majority runs."""
    for member in members:
        member.founders = members
        member.spawn()
    wait_healthy(members)


def wait_healthy(members: list[RealPd]) -> None:
    for member in members:
        wait_until(f"PD {member.name} is healthy", START_SECONDS, member.healthy)
