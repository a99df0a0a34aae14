"""Starts real PD servers."""

import json
import shutil
import signal
import urllib.parse
import urllib.request

from harness.ports import free_port
from harness.workplace import ROOT, Failure, end, wait_until


class RealPd:
    """A pd-server, as `make interop-build` made it; `security` as in certificates.py. Alone in its
    cluster, or another member of the one that is served at `join`."""

    def __init__(self, place, name, security=None, join=None):
        self.place, self.name, self.security, self.join = place, f"{name}-pd", security, join
        self.scheme = security.scheme if security else "http"
        self.client, self.peer = free_port(), free_port()
        self.addr = f"127.0.0.1:{self.client}"
        self.data = place.path(self.name)

    def start(self):
        program = self.place.run(ROOT / "scripts" / "interop", "path", "pd").strip()
        client, peer = f"{self.scheme}://{self.addr}", f"{self.scheme}://127.0.0.1:{self.peer}"
        cluster = f"--join={self.scheme}://{self.join}" if self.join else f"--initial-cluster={self.name}={peer}"
        self.process = self.place.spawn(
            self.name, program, f"--name={self.name}", f"--data-dir={self.data}",
            f"--client-urls={client}", f"--advertise-client-urls={client}",
            f"--peer-urls={peer}", f"--advertise-peer-urls={peer}", cluster,
            *(self.security.pd_flags if self.security else []),
        )
        wait_until(f"PD {self.name} is healthy", 60, self.healthy)
        return self

    def healthy(self):
        if self.process.poll() is not None:
            raise Failure(f"PD {self.name} ended; see {self.place.path(self.name)}.log")
        try:
            url = f"{self.scheme}://{self.addr}/pd/api/v1/health"
            context = self.security.context if self.security else None
            with urllib.request.urlopen(url, timeout=2, context=context) as r:
                return all(member["health"] for member in json.load(r))
        except OSError:
            return False

    def destroy(self):
        end(self.process, signal.SIGKILL)
        shutil.rmtree(self.data)
