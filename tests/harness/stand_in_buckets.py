"""Stand-ins for S3 services that cannot run in a test, and for servers that break one promise of S3.

The vendors follow their documents and the reports of their users. None was compared with the real service. Unknown for all of them, and
not imitated: signatures, checksums, the details of listings, and whether a refusal to overwrite is atomic."""

import os
import time
from contextlib import AbstractContextManager
from typing import Any, ClassVar
from unittest import mock

from harness.counting_bucket import CountingBucket, Handler, Object, Response, error

BUCKET = "bucket"


class Service(Handler):
    """Amazon's behavior, from which the subclasses deviate."""

    server: StandIn
    # A reserved name, which resolves nowhere.
    HOST = "s3.invalid"
    OPTIONS = "region=us-east-1"
    # The answer to a request with the bucket in its path, if the service only takes it in the host name.
    PATH_STYLE_ERROR: ClassVar[tuple[int, str] | None] = None

    def is_hosted(self) -> bool:
        return self.headers["host"] == f"{BUCKET}.{self.HOST}"

    def key_in(self, path: str) -> str:
        return path[1:] if self.is_hosted() else super().key_in(path)

    def respond(self, key: str, query: dict[str, str], body: bytes) -> Response:
        if self.PATH_STYLE_ERROR and not self.is_hosted():
            return error(*self.PATH_STYLE_ERROR)
        if "delete" in query and "content-md5" not in self.headers:
            return error(400, "InvalidRequest")
        if "lifecycle" in query:
            return error(404, "NoSuchLifecycleConfiguration")
        if "versioning" in query:
            status = "<Status>Enabled</Status>" if self.server.is_versioned else ""
            return Response(body=f"<VersioningConfiguration>{status}</VersioningConfiguration>".encode())
        return super().respond(key, query, body)

    def check_overwrite(self, header: str, current: Object | None) -> Response | None:
        """The header of OSS and COS, which has no effect in a versioned bucket."""
        if current and self.headers[header] == "true" and not self.server.is_versioned:
            return error(409, "FileAlreadyExists")
        return None


class AlibabaOss(Service):
    """Imitated: no path style; `NotImplemented` for a conditional write; `x-oss-forbid-overwrite`, which versioning disables.

    Unknown: the status of `NotImplemented`. Most reports show 400, and one shows 501."""

    HOST, OPTIONS = "oss-cn-hangzhou.invalid", "provider=alibaba&region=oss-cn-hangzhou"
    PATH_STYLE_ERROR = 403, "SecondLevelDomainForbidden"

    def check_conditions(self, current: Object | None) -> Response | None:
        if "if-none-match" in self.headers or "if-match" in self.headers:
            return error(400, "NotImplemented")
        return self.check_overwrite("x-oss-forbid-overwrite", current)


class TencentCos(Service):
    """Imitated: no path style; `x-cos-forbid-overwrite`, which versioning disables.

    Unknown: the effect of `If-None-Match` and `If-Match` on a write. They are ignored here, which is the most dangerous case."""

    HOST, OPTIONS = "cos.ap-beijing.invalid", "provider=tencent&region=ap-beijing"
    PATH_STYLE_ERROR = 403, "PathStyleDomainForbidden"

    def check_conditions(self, current: Object | None) -> Response | None:
        return self.check_overwrite("x-cos-forbid-overwrite", current)


class HuaweiObs(Service):
    """Imitated: no path style; every write replaces the object.

    Unknown: whether `If-None-Match` and `If-Match` are ignored, as here, and whether `x-amz-forbid-overwrite` works, as some users report."""

    HOST, OPTIONS = "obs.cn-south-1.invalid", "force-path-style=false&region=cn-south-1"
    PATH_STYLE_ERROR = 404, "NoSuchKey"

    def check_conditions(self, current: Object | None) -> Response | None:
        return None


class CloudflareR2(Service):
    """Imitated: `If-Match` only with quotes; parts of equal size, except the last; status 429 for a second write to a key within a second.

    Unknown: whether that limit also applies to writes that do not overlap, as it does here, and to those whose condition fails, as it does not."""

    HOST, OPTIONS = "account.r2.invalid", "region=auto"

    def respond(self, key: str, query: dict[str, str], body: bytes) -> Response:
        if self.command == "POST" and "uploadId" in query:
            sizes = [len(part) for _, part in sorted(self.server.uploads.get(query["uploadId"], {}).items())]
            if len(set(sizes[:-1])) > 1:
                return error(400, "InvalidPart")
        return super().respond(key, query, body)

    def check_conditions(self, current: Object | None) -> Response | None:
        refusal = super().check_conditions(current)
        if not refusal and current and time.time() - current.modified < 1:
            return error(429, "TooManyRequests")
        return refusal


class StaleListing(Service):
    """A listing lacks the objects of the last hour."""

    def listed_objects(self) -> dict[str, Object]:
        return {key: it for key, it in self.server.objects.items() if time.time() - it.modified > 3600}


class ListingOfDeleted(Service):
    """A listing still has the objects that were deleted."""

    def listed_objects(self) -> dict[str, Object]:
        return self.server.first_versions | self.server.objects

    def put(self, key: str, data: bytes) -> Response:
        self.server.first_versions.setdefault(key, Object(data))
        return super().put(key, data)


class StaleRead(Service):
    """A read returns the first version of an object that was overwritten."""

    def put(self, key: str, data: bytes) -> Response:
        previous = self.server.objects.get(key)
        response = super().put(key, data)
        if previous:
            self.server.objects[key] = previous
        return response


class IgnoredRange(Service):
    """A read returns the whole object."""

    def get(self, stored: Object) -> Response:
        del self.headers["range"]
        return super().get(stored)


class NoMultipart(Service):
    """An object can only be written in one request."""

    def respond(self, key: str, query: dict[str, str], body: bytes) -> Response:
        if "uploads" in query or "uploadId" in query:
            return error(501, "NotImplemented")
        return super().respond(key, query, body)


class BodyLimit(Service):
    """Behind nginx with its default limit."""

    def respond(self, key: str, query: dict[str, str], body: bytes) -> Response:
        if len(body) > 1 << 20:
            return Response(413, b"<html><head><title>413 Request Entity Too Large</title></head></html>")
        return super().respond(key, query, body)


class ThrottledDeletion(Service):
    """Like Google, which counts a deletion as a change of the object, and allows one a second."""

    def respond(self, key: str, query: dict[str, str], body: bytes) -> Response:
        current = self.server.objects.get(key)
        if self.command == "DELETE" and current and time.time() - current.modified < 1:
            return error(429, "SlowDown")
        return super().respond(key, query, body)


class StandIn(CountingBucket):
    """Clients reach it as their proxy, because a bucket in a host name would otherwise need DNS."""

    def __init__(self, service: type[Service]) -> None:
        self.service, self.is_versioned = service, False
        self.first_versions: dict[str, Object] = {}
        super().__init__(service)

    def as_proxy(self) -> AbstractContextManager[Any]:
        """Applies to the processes that are started meanwhile."""
        variables = {"http_proxy": f"http://127.0.0.1:{self.server_port}", "no_proxy": "127.0.0.1"}
        return mock.patch.dict(os.environ, variables | {name.upper(): value for name, value in variables.items()})

    def url_of(self, prefix: str) -> str:
        return f"s3://{BUCKET}/{prefix}?endpoint=http://{self.service.HOST}&{self.service.OPTIONS}&access-key=dummy&secret-access-key=dummy"

    def read_all(self, prefix: str) -> list[bytes]:
        with self.lock:
            return [it.data for key, it in self.objects.items() if key.startswith(prefix)]
