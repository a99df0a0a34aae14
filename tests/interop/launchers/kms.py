"""Starts moto, an emulator of AWS KMS."""

import json
import sys
import urllib.request

from harness.ports import free_port
from harness.workplace import START_SECONDS, Workplace, wait_until
from interop.launchers.programs import program


class Kms:
    def __init__(self, place: Workplace) -> None:
        port = free_port()
        self.endpoint = f"http://127.0.0.1:{port}"
        place.spawn("moto", "env", f"PYTHONPATH={program('moto')}", sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", port)

    def new_key(self) -> str:
        """The URL of a new master key."""
        headers = {
            "X-Amz-Target": "TrentService.CreateKey", "Content-Type": "application/x-amz-json-1.1",
            "Authorization": "AWS4-HMAC-SHA256 Credential=id/20260101/us-east-1/kms/aws4_request, SignedHeaders=host, Signature=0",
        }

        def create() -> str | None:
            try:
                with urllib.request.urlopen(urllib.request.Request(self.endpoint, b"{}", headers), timeout=30) as answer:
                    return str(json.load(answer)["KeyMetadata"]["KeyId"])
            except OSError:
                return None

        key = wait_until("the KMS creates a key", START_SECONDS, create)
        return f"aws-kms:///{key}?REGION=us-east-1&ENDPOINT={self.endpoint}&AWS_ACCESS_KEY_ID=id&AWS_SECRET_ACCESS_KEY=secret"
