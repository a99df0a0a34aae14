"""The identities that only the program supports, and keys that change while it runs. Every service is a stand-in on this machine."""

import json
import os
import re
import tempfile
import unittest
import urllib.parse
from unittest import mock

from harness.counting_bucket import CountingBucket, Handler, Response, error
from harness.life_cycle import WithBucket
from harness.workplace import Failure, Workplace

ROLE = "arn:aws:iam::123456789012:role/backup"
# `reqsign` requires 16 characters, as AWS has.
ISSUED_ID = "ASIAISSUED0000000000"
ISSUED = {"AccessKeyId": ISSUED_ID, "SecretAccessKey": "secret", "SessionToken": "token", "Expiration": "2099-01-01T00:00:00Z"}


def profile(key_id: str, name: str = "default") -> str:
    return f"[{name}]\naws_access_key_id = {key_id}\naws_secret_access_key = secret\n"


class KeyedHandler(Handler):
    """A bucket, and below `/identity` the services that issue its credentials."""

    server: KeyedBucket

    def respond(self, key: str, query: dict[str, str], body: bytes) -> Response:
        authorization = self.headers.get("authorization", "")
        caller = match[1] if (match := re.search(r"(?:Credential=|Bearer )(\w+)", authorization)) else authorization
        if self.path.startswith("/identity/"):
            form = json.loads(body) if body.startswith(b"{") else dict(urllib.parse.parse_qsl(body.decode()))
            return self.issue(key.rstrip("/"), caller, query | form)
        if caller not in self.server.valid:
            return error(403, "InvalidAccessKeyId")
        self.server.last_caller = caller
        return super().respond(key, query, body)

    def issue(self, service: str, caller: str, form: dict[str, str]) -> Response:
        if service == "sts" and caller == "base" and form["RoleArn"] == ROLE:
            keys = "".join(f"<{name}>{value}</{name}>" for name, value in ISSUED.items())
            return Response(body=f"<AssumeRoleResponse><AssumeRoleResult><Credentials>{keys}</Credentials></AssumeRoleResult></AssumeRoleResponse>".encode())
        if service == "agent" and caller == "proof":
            return Response(body=json.dumps(ISSUED | {"Token": "token"}).encode())
        if service == "google" and "proof" in (form.get("refresh_token"), form.get("subject_token")):
            return Response(body=json.dumps({"access_token": ISSUED_ID, "expires_in": 3600, "token_type": "Bearer"}).encode())
        return error(403, "AccessDenied")


class KeyedBucket(CountingBucket):
    def __init__(self, *valid: str) -> None:
        self.valid, self.last_caller = set(valid), ""
        super().__init__(KeyedHandler)
        self.endpoint = f"http://127.0.0.1:{self.server_port}"

    def url_of(self, prefix: str) -> str:
        return f"s3://bucket/{prefix}?endpoint={self.endpoint}&region=us-east-1"

    def variables(self, place: Workplace) -> dict[str, str]:
        """A home of its own, and no way to the services of a real cloud."""
        place.path(".aws").mkdir()
        return {
            "PATH": os.environ["PATH"],
            "HOME": str(place.folder),
            # The bucket refuses to act as a proxy for TLS, so a request for any other host ends there.
            "HTTPS_PROXY": self.endpoint,
            "NO_PROXY": "127.0.0.1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ENDPOINT_URL_STS": f"{self.endpoint}/identity/sts",
            "GCE_METADATA_HOST": f"127.0.0.1:{self.server_port}",
            "GCE_METADATA_IP": f"127.0.0.1:{self.server_port}",
        }


class Identities(unittest.TestCase):
    def setUp(self) -> None:
        self.place = Workplace(self.enterContext(tempfile.TemporaryDirectory(prefix="tikv-pitr-identities-")))
        self.bucket = KeyedBucket(ISSUED_ID)
        self.addCleanup(self.bucket.close)
        self.enterContext(mock.patch.dict(os.environ, self.bucket.variables(self.place), clear=True))

    def read(self, url: str = "", **variables: str) -> str:
        """Returns the error of a command, because the bucket has no archive."""
        self.bucket.last_caller = ""
        with mock.patch.dict(os.environ, variables), self.assertRaises(Failure) as raised:
            self.place.tikv_pitr("log", "metadata", "-s", url or self.bucket.url_of("prod"))
        return str(raised.exception)

    def assert_authorized(self, url: str = "", **variables: str) -> None:
        message = self.read(url, **variables)
        self.assertEqual(self.bucket.last_caller, ISSUED_ID, message)

    def test_a_profile_may_assume_a_role(self) -> None:
        self.place.path(".aws/config").write_text(f"[profile backup]\nrole_arn = {ROLE}\nsource_profile = default\n")
        self.place.path(".aws/credentials").write_text(profile("base"))
        self.assert_authorized(AWS_PROFILE="backup")

        self.place.path(".aws/credentials").write_text(profile("stranger"))
        message = self.read(AWS_PROFILE="backup")
        self.assertRegex(message, 'PITR1202.*the AWS profile "backup".*AccessDenied')
        self.assertNotIn("<Code>", message)

    def test_a_profile_may_run_a_program(self) -> None:
        self.place.path("keys.json").write_text(json.dumps(ISSUED | {"Version": 1}))
        self.place.path(".aws/config").write_text(f"[default]\ncredential_process = cat {self.place.path('keys.json')}\n")
        self.assert_authorized()

    def test_a_missing_profile_is_named(self) -> None:
        self.assertRegex(self.read(AWS_PROFILE="backup"), r'"backup" in \S+/.aws/credentials')

    def test_an_agent_gets_the_token_of_a_variable_or_a_file(self) -> None:
        self.place.path("token").write_text("proof\n")
        agent = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{self.bucket.endpoint}/identity/agent"}
        self.assert_authorized("", **agent, AWS_CONTAINER_AUTHORIZATION_TOKEN="proof")
        self.assert_authorized("", **agent, AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE=str(self.place.path("token")))

    def test_google_takes_a_login_from_anywhere_and_a_federated_identity_only_from_its_own_file(self) -> None:
        url, tokens = f"gcs://bucket/prod?endpoint={self.bucket.endpoint}", f"{self.bucket.endpoint}/identity/google"
        file = self.place.path("google.json")
        file.write_text(json.dumps({"type": "authorized_user", "client_id": "c", "client_secret": "s", "refresh_token": "proof", "token_uri": tokens}))
        self.assert_authorized(url, GOOGLE_APPLICATION_CREDENTIALS=str(file))
        self.assert_authorized(f"{url}&credentials-file={file}")

        self.place.path("token").write_text("proof")
        source = {"credential_source": {"file": str(self.place.path("token"))}, "subject_token_type": "urn:ietf:params:oauth:token-type:jwt"}
        file.write_text(json.dumps({"type": "external_account", "audience": "pool", "token_url": tokens} | source))
        self.assert_authorized(url, GOOGLE_APPLICATION_CREDENTIALS=str(file))
        self.assertIn("only from the file", self.read(f"{url}&credentials-file={file}"))


class Rotation(WithBucket):
    def setUp(self) -> None:
        super().setUp()
        self.bucket = KeyedBucket("old")
        self.addCleanup(self.bucket.close)
        self.enterContext(mock.patch.dict(os.environ, self.bucket.variables(self.place)))
        self.credentials = self.place.path(".aws/credentials")
        self.credentials.write_text(profile("old"))
        self.start_source(self.bucket.url_of, lambda _: [])

    def test_serve_follows_its_profile(self) -> None:
        # The playground has no keys of its own, so its snapshot shows that those of the profile were sent.
        self.start_serve()
        self.wait_restorable()

        self.credentials.write_text(profile("ne"))
        self.wait_restorable()
        self.credentials.write_text(profile("new"))
        self.bucket.valid = {"new"}
        self.wait_restorable()

    def test_commands_work_although_the_keys_of_the_task_are_revoked(self) -> None:
        self.log_start(self.source)
        self.bucket.valid = {"new"}
        create = "snapshot", "create", "-u", self.source.pd
        with self.assertRaisesRegex(Failure, r"permission denied: InvalidAccessKeyId \(HTTP 403\): cannot "):
            self.json(*create)
        self.credentials.write_text(profile("new"))
        self.json(*create)

    def test_the_flag_is_refused_without_keys_to_send(self) -> None:
        self.credentials.write_text(profile("base", "user"))
        self.place.path(".aws/config").write_text(f"[default]\nrole_arn = {ROLE}\nsource_profile = user\n")
        with self.assertRaisesRegex(Failure, '--send-credentials-to-tikv has no keys to send.*the AWS profile "default"'):
            self.log_start(self.source)
