"""Asks a container whether it has started, is ready, or still lives."""

import http.client
import socket
import ssl
import threading
import time
from collections.abc import Callable

from interop.launchers.kubernetes.kubernetes_client import Object

# How often a container is asked that has not been ready yet, so that tests wait no longer than needed.
EAGER_SECONDS = 0.5


class Probe(threading.Thread):
    """Runs one probe of a container until it is stopped."""

    def __init__(self, probe: Object, attempt: Callable[[float], bool], eager: bool) -> None:
        super().__init__(daemon=True)
        self.attempt, self.eager = attempt, eager
        # Between a first failure and the last that is allowed, neither changes.
        self.passes = self.failed = False
        self.delay, self.period = probe.get("initialDelaySeconds", 0), probe.get("periodSeconds", 10)
        self.timeout = probe.get("timeoutSeconds", 1)
        self.needed, self.allowed = probe.get("successThreshold", 1), probe.get("failureThreshold", 3)
        self.stopped = threading.Event()

    def run(self) -> None:
        self.stopped.wait(self.delay)
        successes = failures = 0
        first_failure = 0.0
        while not self.stopped.is_set():
            if self.attempt(self.timeout):
                successes, failures = successes + 1, 0
                if successes >= self.needed:
                    self.passes, self.failed = True, False
            else:
                if not failures:
                    first_failure = time.monotonic()
                successes, failures = 0, failures + 1
                if failures >= self.allowed and time.monotonic() - first_failure >= (self.allowed - 1) * self.period:
                    self.passes, self.failed = False, True
            hurry = self.eager and not self.passes
            self.stopped.wait(min(self.period, EAGER_SECONDS) if hurry else self.period)


def attempt_for(probe: Object, container: Object, address: str, execute: Callable[[list[str], float], bool]) -> Callable[[float], bool]:
    """How to ask. A KeyError names a kind of probe that is missing here."""
    if "exec" in probe:
        return lambda seconds: execute(probe["exec"]["command"], seconds)
    if "tcpSocket" in probe:
        target = probe["tcpSocket"]
        return lambda seconds: accepts(target.get("host", address), port_of(container, target["port"]), seconds)
    request = probe["httpGet"]
    return lambda seconds: answers(request, request.get("host", address), port_of(container, request["port"]), seconds)


def port_of(container: Object, port: int | str) -> int:
    if isinstance(port, int):
        return port
    return next(known["containerPort"] for known in container.get("ports", []) if known.get("name") == port)


def accepts(host: str, port: int, seconds: float) -> bool:
    try:
        socket.create_connection((host, port), seconds).close()
        return True
    except OSError:
        return False


def answers(request: Object, host: str, port: int, seconds: float) -> bool:
    connection: http.client.HTTPConnection
    if request.get("scheme") == "HTTPS":
        # A kubelet does not check certificates either.
        connection = http.client.HTTPSConnection(host, port, timeout=seconds, context=ssl._create_unverified_context())
    else:
        connection = http.client.HTTPConnection(host, port, timeout=seconds)
    try:
        connection.request("GET", request.get("path", "/"), headers={h["name"]: h["value"] for h in request.get("httpHeaders", [])})
        return 200 <= connection.getresponse().status < 400
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
