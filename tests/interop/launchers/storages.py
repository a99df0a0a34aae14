"""Starts real storage servers."""

import base64
import hashlib
import hmac
import io
import json
import re
import time
import urllib.parse
import urllib.request
import zipfile

from harness.ports import free_port
from harness.workplace import ANSWER_SECONDS, START_SECONDS, Failure, wait_until
from interop.launchers.programs import program


class StorageServer:
    """One that has one bucket."""

    BUCKET = "logs"

    def __init__(self, place):
        self.program, self.place = program(self.NAME), place
        self.port = free_port()
        self.addr = f"127.0.0.1:{self.port}"

    def start(self):
        self.process = self.place.spawn(self.NAME, *self.command())
        wait_until(f"{self.NAME} serves", START_SECONDS, self.serves)
        return self

    def serves(self):
        method, path = self.GREETING
        try:
            with urllib.request.urlopen(urllib.request.Request(f"http://{self.addr}{path}", method=method), timeout=10) as answer:
                return answer.status in (200, 201)
        except OSError:
            return False


class Gcs(StorageServer):
    """Google Cloud Storage, as fake-gcs-server has it: it takes every token."""

    NAME, GREETING = "gcs", ("GET", "/_internal/healthcheck")
    KEY = "gcs-test-key"

    def command(self):
        return self.program, "-address", self.addr, "-bucket", self.BUCKET

    def keep_deleted(self):
        """From now on, what is deleted from the bucket stays as a version."""
        body, headers = json.dumps({"versioning": {"enabled": True}}).encode(), {"Content-Type": "application/json"}
        url = f"http://{self.addr}/storage/v1/b/{self.BUCKET}"
        urllib.request.urlopen(urllib.request.Request(url, body, headers, method="PATCH"), timeout=ANSWER_SECONDS).close()

    def url(self, prefix):
        account = self.place.path("account.json")
        account.write_text(json.dumps({
            "type": "service_account", "disable_oauth": True, "client_email": "", "private_key_id": "", "private_key": self.KEY,
        }))
        return f"gcs://{self.BUCKET}/{prefix}?endpoint=http://{self.addr}&credentials-file={account}"


class Azurite(StorageServer):
    """Azure Blob Storage. Its account is the same everywhere, and so is the signature that makes the container."""

    ACCOUNT = "devstoreaccount1"
    KEY = "Eby8vdM02xNOcqFlqUwJPLlmEtlCDXJ1OUzFT50uSRZ6IFsuFq2UVErCz4I6tq/K1SZFPTOtr/KBHBeksoGMGw=="
    SIGNATURE = (
        "sv=2018-11-09&ss=b&srt=sco&sp=rwdlac&se=2099-01-01T00:00:00Z&sig=CPoOux8rQhR0b5pwICKRhVPCypVOv2XSgLfWcXpc32c%3D"
    )
    NAME, GREETING = "azurite", ("PUT", f"/{ACCOUNT}/{StorageServer.BUCKET}?restype=container&{SIGNATURE}")

    def command(self):
        where = "--blobHost", "127.0.0.1", "--blobPort", self.port
        return self.program, *where, "--silent", "--skipApiVersionCheck", "--inMemoryPersistence"

    def url(self, prefix):
        return f"{self.url_without_keys(prefix)}&account-key={self.KEY}"

    def url_without_keys(self, prefix):
        return f"azure://{self.BUCKET}/{prefix}?endpoint=http://{self.addr}/{self.ACCOUNT}&account-name={self.ACCOUNT}"

    def keys_for(self, permissions):
        """A shared access signature with these letters, as environment variables."""
        end, version = "2099-01-01T00:00:00Z", "2018-11-09"
        text = "\n".join((self.ACCOUNT, permissions, "b", "co", "", end, "", "", version, ""))
        sign = base64.b64encode(hmac.digest(base64.b64decode(self.KEY), text.encode(), "sha256")).decode()
        token = {"sv": version, "ss": "b", "srt": "co", "sp": permissions, "se": end, "sig": sign}
        return {"AZURE_STORAGE_ACCOUNT": self.ACCOUNT, "AZURE_STORAGE_SAS_TOKEN": urllib.parse.urlencode(token)}


class S3Server(StorageServer):
    """`KEY` is both the access key and the secret key of its owner."""

    def url(self, prefix):
        return f"{self.url_without_keys(prefix)}&access-key={self.KEY}&secret-access-key={self.KEY}"

    def url_without_keys(self, prefix):
        return f"s3://{self.BUCKET}/{prefix}?endpoint=http://{self.addr}&region=us-east-1"

    def send(self, service, method, path, query, body, more_headers=()):
        """A request that the owner has signed; its answer."""
        return self.exchange(service, method, path, query, body, more_headers).decode()

    def fetch(self, name: str) -> bytes:
        return bytes(self.exchange("s3", "GET", f"/{self.BUCKET}/{name}", "", b""))

    def exchange(self, service, method, path, query, body, more_headers=()):
        path = urllib.parse.quote(path, safe="/%")
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
        scope, signed = f"{now[:8]}/us-east-1/{service}/aws4_request", "host;x-amz-content-sha256;x-amz-date"
        headers = f"host:{self.addr}\nx-amz-content-sha256:{digest}\nx-amz-date:{now}\n"
        request = f"{method}\n{path}\n{query}\n{headers}\n{signed}\n{digest}"
        text = f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"
        key = f"AWS4{self.KEY}".encode()
        for part in (*scope.split("/"), text):
            key = hmac.digest(key, part.encode(), "sha256")
        sign = f"AWS4-HMAC-SHA256 Credential={self.KEY}/{scope}, SignedHeaders={signed}, Signature={key.hex()}"
        headers = {"X-Amz-Date": now, "X-Amz-Content-Sha256": digest, "Authorization": sign, **dict(more_headers)}
        headers["Content-MD5"] = base64.b64encode(hashlib.md5(body).digest()).decode()
        url = f"http://{self.addr}{path}?{query}"
        with urllib.request.urlopen(urllib.request.Request(url, body, headers, method=method), timeout=ANSWER_SECONDS) as answer:
            return answer.read()

    def read_all(self, prefix):
        """The text objects whose names begin with the prefix, up to a thousand."""
        listed = self.send("s3", "GET", f"/{self.BUCKET}", f"list-type=2&prefix={urllib.parse.quote(prefix, safe='')}", b"")
        return [self.send("s3", "GET", f"/{self.BUCKET}/{name}", "", b"").encode() for name in re.findall("<Key>(.*?)</Key>", listed)]


class Minio(S3Server):
    """The S3 server of most tests."""

    NAME, GREETING = "minio", ("GET", "/minio/health/cluster")
    KEY = "miniotestkey"

    def command(self):
        drive = self.place.path("minio-drive")
        # MinIO takes a folder of its drive for a bucket.
        (drive / self.BUCKET).mkdir(parents=True, exist_ok=True)
        environment = {
            "MINIO_ROOT_USER": self.KEY, "MINIO_ROOT_PASSWORD": self.KEY,
            "MINIO_BROWSER": "off", "MINIO_UPDATE": "off", "MINIO_CI_CD": "1",
        }
        variables = (f"{k}={v}" for k, v in environment.items())
        return "env", *variables, self.program, "server", "--address", self.addr, drive

    def add_user(self, name: str) -> None:
        """`name` is both keys. Of MinIO's calls that add a user, only the import takes an unencrypted request."""
        archive = io.BytesIO()
        with zipfile.ZipFile(archive, "w") as files:
            files.writestr("iam-assets/users.json", json.dumps({name: {"secretKey": name, "status": "enabled"}}))
            files.writestr("iam-assets/user_mappings.json", json.dumps({name: {"version": 1, "policy": "readwrite"}}))
        self.send("s3", "PUT", "/minio/admin/v3/import-iam", "", archive.getvalue())

    def remove_user(self, name: str) -> None:
        self.send("s3", "DELETE", "/minio/admin/v3/remove-user", f"accessKey={name}", b"")

    def keep_deleted(self, kept=True):
        """From now on, what is deleted from the bucket is only hidden; or it is gone again."""
        status = "Enabled" if kept else "Suspended"
        body = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>".encode()
        self.send("s3", "PUT", f"/{self.BUCKET}", "versioning=", body)

    def forget_deleted_after(self, days):
        """A rule of the bucket that removes what is hidden."""
        rule = f"<NoncurrentVersionExpiration><NoncurrentDays>{days}</NoncurrentDays></NoncurrentVersionExpiration>"
        body = f"<LifecycleConfiguration><Rule><ID>r</ID><Status>Enabled</Status><Filter></Filter>{rule}</Rule></LifecycleConfiguration>"
        self.send("s3", "PUT", f"/{self.BUCKET}", "lifecycle=", body.encode())

    def versions(self, prefix=""):
        """All versions and delete markers of at most a thousand objects: names and versions."""
        query = f"prefix={urllib.parse.quote(prefix, safe='')}&versions="
        listed = self.send("s3", "GET", f"/{self.BUCKET}", query, b"")
        found = re.findall("<Key>(.*?)</Key>.*?<VersionId>(.*?)</VersionId>", listed, re.S)
        return [(urllib.parse.unquote(name), version) for name, version in found]

    def destroy(self, name):
        """Removes an object with all of its versions."""
        found = self.versions(name)
        if not found:
            raise Failure(f"there is no object {name}")
        for found_name, version in found:
            self.send("s3", "DELETE", f"/{self.BUCKET}/{found_name}", f"versionId={version}", b"")

    def keys_for(self, policy):
        """Temporary keys that may do what a policy allows, and no more, as environment variables: AssumeRole of STS."""
        form = {"Action": "AssumeRole", "Version": "2011-06-15", "DurationSeconds": "3600", "Policy": json.dumps(policy)}
        body = urllib.parse.urlencode(form).encode()
        told = self.send("sts", "POST", "/", "", body)
        names = {"AccessKeyId": "AWS_ACCESS_KEY_ID", "SecretAccessKey": "AWS_SECRET_ACCESS_KEY", "SessionToken": "AWS_SESSION_TOKEN"}
        return {variable: re.search(f"<{name}>(.*)</{name}>", told)[1] for name, variable in names.items()}

    def br_flags(self, prefix):
        """The same place as br's flags; the keys go by environment."""
        return [
            "--storage", f"s3://{self.BUCKET}/{prefix}", "--s3.endpoint", f"http://{self.addr}",
            "--s3.region", "us-east-1",
        ]
