"""Speaks to an API server: requests, and threads that follow a kind of object."""

import http.client
import json
import pathlib
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

# An object as the API server sends it.
Object = dict[str, Any]

MERGE = "application/merge-patch+json"
# Lists whose items have a key, such as conditions, are merged by it.
STRATEGIC_MERGE = "application/strategic-merge-patch+json"


class ApiError(Exception):
    """The API server refused a request."""

    def __init__(self, request: str, status: int, answer: str) -> None:
        super().__init__(f"{request}: {status}: {answer}")
        self.status = status
        try:
            self.message = json.loads(answer)["message"]
        except (ValueError, KeyError, TypeError):
            self.message = answer


class KubernetesClient:
    """Acts as the owner of a token. Paths are those of the API: /api/v1/namespaces/default/pods."""

    def __init__(self, port: int, authority: pathlib.Path, token: str) -> None:
        self.port, self.token = port, token
        self.context = ssl.create_default_context(cafile=str(authority))

    def get(self, path: str) -> Object:
        return self.request("GET", path)

    def find(self, path: str) -> Object | None:
        """The object, or None if there is none."""
        try:
            return self.get(path)
        except ApiError as error:
            if error.status == 404:
                return None
            raise

    def create(self, path: str, body: Object) -> Object:
        return self.request("POST", path, body)

    def patch(self, path: str, body: Object, kind: str = MERGE) -> Object:
        return self.request("PATCH", path, body, kind)

    def delete(self, path: str, options: Object | None = None) -> Object:
        return self.request("DELETE", path, options)

    def request(self, method: str, path: str, body: Object | None = None, kind: str = "application/json") -> Object:
        """As every client does, it repeats what the server has no time for yet, such as the objects of a new definition."""
        end = time.monotonic() + 30
        while True:
            try:
                return self.request_once(method, path, body, kind)
            except ApiError as error:
                if error.status != 429 or time.monotonic() > end:
                    raise
            time.sleep(0.2)

    def request_once(self, method: str, path: str, body: Object | None, kind: str) -> Object:
        connection = self.connect(timeout=30)
        try:
            answer = self.send(connection, method, path, body, kind)
            return json.loads(answer.read())
        finally:
            connection.close()

    def connect(self, timeout: float | None) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=timeout, context=self.context)

    def send(
        self, connection: http.client.HTTPSConnection, method: str, path: str, body: Object | None = None, kind: str = "application/json"
    ) -> http.client.HTTPResponse:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        answer = connection.getresponse()
        if answer.status >= 300:
            raise ApiError(f"{method} {path}", answer.status, answer.read().decode())
        return answer


class Follower(threading.Thread):
    """Keeps the current objects of a path, by namespace and name, and calls `changed` after every change."""

    def __init__(self, client: KubernetesClient, path: str, changed: Callable[[], None]) -> None:
        super().__init__(name=f"follows {path}", daemon=True)
        self.client, self.path, self.changed = client, path, changed
        self.objects: dict[tuple[str, str], Object] = {}
        self.listed, self.stopped = threading.Event(), threading.Event()
        self.connection: http.client.HTTPSConnection | None = None

    def run(self) -> None:
        while not self.stopped.is_set():
            try:
                self.follow()
            except (OSError, http.client.HTTPException, ApiError, ValueError):
                # The server may be restarting, or has forgotten the version from which we watch.
                self.stopped.wait(0.2)

    def follow(self) -> None:
        current = self.client.get(self.path)
        self.objects = {key(item): item for item in current["items"]}
        self.listed.set()
        self.changed()
        for event in self.events(current["metadata"]["resourceVersion"]):
            if event["type"] == "ERROR":
                return
            item = event["object"]
            # A new dictionary: other threads iterate over the old one.
            objects = {name: other for name, other in self.objects.items() if name != key(item)}
            self.objects = objects if event["type"] == "DELETED" else objects | {key(item): item}
            self.changed()

    def events(self, version: str) -> Iterator[Object]:
        connection = self.connection = self.client.connect(timeout=None)
        try:
            answer = self.client.send(connection, "GET", f"{self.path}?watch=1&resourceVersion={version}")
            while not self.stopped.is_set() and (line := answer.readline()):
                yield json.loads(line)
        finally:
            connection.close()

    def stop(self) -> None:
        self.stopped.set()
        connection = self.connection
        if connection and connection.sock:
            try:
                # Wakes the thread that reads. The method of the TLS socket would take its state away from it.
                socket.socket.shutdown(connection.sock, socket.SHUT_RDWR)
            except OSError:
                pass
        self.join(timeout=10)


def key(item: Object) -> tuple[str, str]:
    return item["metadata"].get("namespace", ""), item["metadata"]["name"]
