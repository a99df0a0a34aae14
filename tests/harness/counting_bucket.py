"""An S3 bucket in memory that counts traffic, and can limit the bandwidth of each local process. It checks no signature."""

import collections
import contextlib
import dataclasses
import email.utils
import functools
import http.server
import pathlib
import re
import threading
import time
import urllib.parse
import uuid
from collections.abc import Callable

PAGE_KEYS = 1000
CHUNK_BYTES = 16 << 10
DATA_SUFFIXES = ".sst", ".log"


@dataclasses.dataclass
class Object:
    data: bytes
    etag: str = dataclasses.field(default_factory=lambda: f'"{uuid.uuid4().hex}"')
    modified: float = dataclasses.field(default_factory=time.time)


@dataclasses.dataclass
class Response:
    status: int = 200
    body: bytes = b""
    headers: dict[str, str] = dataclasses.field(default_factory=dict)


def error(status: int, code: str) -> Response:
    return Response(status, f"<Error><Code>{code}</Code></Error>".encode(), {"content-type": "application/xml"})


def kind_of(key: str) -> str:
    return "data" if key.endswith(DATA_SUFFIXES) else "metadata"


class CountingBucket(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, handler: type[Handler] | None = None) -> None:
        super().__init__(("127.0.0.1", 0), handler or Handler)
        self.url = f"s3://bucket/archive?endpoint=http://127.0.0.1:{self.server_port}&region=us-east-1&access-key=dummy&secret-access-key=dummy"
        self.lock = threading.Lock()
        self.objects: dict[str, Object] = {}
        self.uploads: dict[str, dict[int, bytes]] = {}
        # "requests", and the bytes that are "read" and "written", each followed by " data" or " metadata". Also "writes and listings",
        # which have the higher price, and "checkpoints" that were written.
        self.counts: collections.Counter[str] = collections.Counter()
        # Process ids by name. They all get the same URL from PD, so only their sockets tell them apart.
        self.clients: dict[str, int] = {}
        # Bytes of data files, by client.
        self.read_by: collections.Counter[str] = collections.Counter()
        # Bytes a second at which each client reads data files, over all its connections; 0: no limit.
        self.read_rate = 0.0
        self.busy_until: dict[str, float] = {}
        # The total size beyond which writes fail.
        self.quota: int | None = None
        self.refuses_snapshots = self.refuses_writes = False
        # The clients that may not write.
        self.read_only: set[str] = set()
        # The paths of the objects whose reads fail, as with a bad sector.
        self.unreadable: set[str] = set()
        # The clients whose reads of snapshot files hang, and those that have met this.
        self.held: set[str] = set()
        self.waiting: set[str] = set()
        # Called with the prefix of each listing, before it is made.
        self.before_listing: Callable[[str], None] = lambda _: None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def close(self) -> None:
        self.held.clear()
        self.shutdown()
        self.server_close()

    def contents(self, prefix: str = "") -> dict[str, bytes]:
        """By the path in the archive."""
        with self.lock:
            return {key.removeprefix("archive/"): it.data for key, it in self.objects.items() if key.startswith(f"archive/{prefix}")}

    def delete(self, path: str) -> None:
        with self.lock:
            self.objects.pop(f"archive/{path}", None)

    def replace(self, path: str, data: bytes) -> None:
        with self.lock:
            self.objects[f"archive/{path}"] = Object(data)

    def hold(self, client: str) -> None:
        while client in self.held:
            self.waiting.add(client)
            time.sleep(0.05)

    def client_at(self, port: int) -> str:
        """The client that has connected from this port, or "other"."""
        rows = map(str.split, pathlib.Path("/proc/net/tcp").read_text().splitlines())
        sockets = {f"socket:[{row[9]}]" for row in rows if row[1].endswith(f":{port:04X}") and row[2].endswith(f":{self.server_port:04X}")}
        for name, pid in list(self.clients.items()):
            for descriptor in pathlib.Path(f"/proc/{pid}/fd").glob("*"):
                with contextlib.suppress(OSError):
                    if descriptor.readlink().name in sockets:
                        return name
        return "other"

    def throttle(self, client: str, size: int) -> None:
        if rate := self.read_rate:
            with self.lock:
                now = time.monotonic()
                until = self.busy_until[client] = max(now, self.busy_until.get(client, 0)) + size / rate
            time.sleep(until - now)


class Handler(http.server.BaseHTTPRequestHandler):
    server: CountingBucket
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    @functools.cached_property
    def client(self) -> str:
        return self.server.client_at(self.client_address[1])

    def log_message(self, format: str, *args: object) -> None:
        pass

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):
            super().handle()

    def key_in(self, path: str) -> str:
        return path[1:].partition("/")[2]

    def serve(self) -> None:
        bucket, url = self.server, urllib.parse.urlsplit(self.path)
        key = urllib.parse.unquote(self.key_in(url.path))
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            raise ConnectionAbortedError
        if self.command == "GET" and key.endswith(".sst"):
            bucket.hold(self.client)
        query = dict(urllib.parse.parse_qsl(url.query, keep_blank_values=True))
        if "list-type" in query:
            bucket.before_listing(query.get("prefix", ""))
        with bucket.lock:
            bucket.counts.update({f"requests {kind_of(key)}": 1, f"written {kind_of(key)}": length})
            bucket.counts["writes and listings"] += self.command == "PUT" or "list-type" in url.query or (self.command == "POST" and bool(key))
            bucket.counts["checkpoints"] += self.command == "PUT" and key.endswith(".ts")
            response = self.respond(key, query, body)

        self.send_response(response.status)
        for name, value in (response.headers | {"content-length": str(len(response.body))}).items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.send_body(response.body, kind_of(key) if self.command == "GET" else "metadata")

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = serve

    def send_body(self, body: bytes, kind: str) -> None:
        bucket = self.server
        for start in range(0, len(body), CHUNK_BYTES):
            chunk = body[start : start + CHUNK_BYTES]
            if kind == "data":
                bucket.throttle(self.client, len(chunk))
            self.wfile.write(chunk)
            with bucket.lock:
                bucket.counts[f"read {kind}"] += len(chunk)
                if kind == "data":
                    bucket.read_by[self.client] += len(chunk)

    def respond(self, key: str, query: dict[str, str], body: bytes) -> Response:
        objects, uploads = self.server.objects, self.server.uploads
        match self.command:
            case "GET" if key.removeprefix("archive/") in self.server.unreadable:
                return error(500, "InternalError")
            case "GET" if "list-type" in query:
                return self.list_objects(query)
            case "GET" | "HEAD" if key:
                return self.get(objects[key]) if key in objects else error(404, "NoSuchKey")
            case "PUT" if "partNumber" in query:
                uploads.setdefault(query["uploadId"], {})[int(query["partNumber"])] = body
                return Response(headers={"etag": '"part"'})
            case "PUT" if "x-amz-copy-source" not in self.headers:
                return self.put(key, body)
            case "POST" if "uploads" in query:
                return Response(body=f"<Result><UploadId>{uuid.uuid4().hex}</UploadId></Result>".encode())
            case "POST" if "uploadId" in query:
                response = self.put(key, b"".join(part for _, part in sorted(uploads.get(query["uploadId"], {}).items())))
                # The client may repeat a request that has failed.
                if response.status == 200:
                    uploads.pop(query["uploadId"], None)
                return response
            case "POST" if "delete" in query:
                names = re.findall("<Key>(.*?)</Key>", body.decode())
                for name in names:
                    objects.pop(name, None)
                deleted = "".join(f"<Deleted><Key>{name}</Key></Deleted>" for name in names)
                return Response(body=f"<DeleteResult>{deleted}</DeleteResult>".encode())
            case "DELETE" if "uploadId" in query:
                uploads.pop(query["uploadId"], None)
                return Response(204)
            case "DELETE":
                objects.pop(key, None)
                return Response(204)
        # The settings of the bucket.
        return error(403, "AccessDenied")

    def check_conditions(self, current: Object | None) -> Response | None:
        """The refusal of a write whose condition does not hold."""
        etag = current.etag if current else None
        if (current and "if-none-match" in self.headers) or self.headers.get("if-match", etag) != etag:
            return error(412, "PreconditionFailed")
        return None

    def put(self, key: str, data: bytes) -> Response:
        if refusal := self.check_conditions(self.server.objects.get(key)):
            return refusal
        if self.server.refuses_snapshots and key.startswith("archive/bases/") and key.endswith(".sst"):
            return error(403, "AccessDenied")
        if self.server.refuses_writes or (self.server.read_only and self.client in self.server.read_only):
            return error(403, "AccessDenied")
        if self.server.quota is not None and sum(len(it.data) for it in self.server.objects.values()) + len(data) > self.server.quota:
            return error(507, "XMinioStorageFull")
        stored = self.server.objects[key] = Object(data)
        body = f"<Result><ETag>{stored.etag}</ETag></Result>" if self.command == "POST" else ""
        return Response(200, body.encode(), {"etag": stored.etag})

    def get(self, stored: Object) -> Response:
        headers = {"etag": stored.etag, "last-modified": email.utils.formatdate(stored.modified, usegmt=True)}
        if "range" not in self.headers:
            return Response(200, stored.data, headers)
        size = len(stored.data)
        first, last = self.headers["range"].removeprefix("bytes=").split("-")
        start, end = (int(first), min(size, int(last or size) + 1)) if first else (max(0, size - int(last)), size)
        if start >= end:
            return error(416, "InvalidRange")
        return Response(206, stored.data[start:end], headers | {"content-range": f"bytes {start}-{end - 1}/{size}"})

    def listed_objects(self) -> dict[str, Object]:
        return self.server.objects

    def list_objects(self, query: dict[str, str]) -> Response:
        objects, prefix = self.listed_objects(), query.get("prefix", "")
        after = query.get("continuation-token") or query.get("start-after", "")
        limit = min(PAGE_KEYS, int(query.get("max-keys", PAGE_KEYS)))
        entries: list[str] = []
        for key in sorted(key for key in objects if key.startswith(prefix)):
            if key <= after:
                continue
            if len(entries) == limit:
                entries.append(f"<IsTruncated>true</IsTruncated><NextContinuationToken>{after}</NextContinuationToken>")
                break
            if "delimiter" in query and (slash := key.find("/", len(prefix))) >= 0:
                entries.append(f"<CommonPrefixes><Prefix>{key[:slash]}/</Prefix></CommonPrefixes>")
                after = f"{key[:slash]}/\xff"
            else:
                it, after = objects[key], key
                date = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(it.modified))
                entries.append(f"<Contents><Key>{key}</Key><Size>{len(it.data)}</Size><ETag>{it.etag}</ETag><LastModified>{date}</LastModified></Contents>")
        return Response(body=f"<ListBucketResult>{''.join(entries)}</ListBucketResult>".encode())
