"""A certificate authority made with openssl, as operators make theirs."""

import pathlib
import subprocess

from harness.workplace import Workplace
from interop.launchers.certificates import Given

NEW_KEY = "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"


def openssl(*arguments: object) -> None:
    subprocess.run(["openssl", *map(str, arguments)], check=True, capture_output=True)


class Authority:
    def __init__(self, place: Workplace, name: str = "ca") -> None:
        self.place = place
        self.certificate = place.path(f"{name}.pem")
        self.key = place.path(f"{name}.key")
        usage = "-addext", "keyUsage=keyCertSign"
        openssl("req", "-x509", *NEW_KEY, "-subj", f"/CN={name}", *usage, "-keyout", self.key, "-out", self.certificate)

    def issue(self, name: str, usage: str = "serverAuth,clientAuth", trusted: pathlib.Path | None = None) -> Given:
        """Writes or replaces the certificate and the key of `name`, for this machine."""
        certificate = self.place.path(f"{name}.pem")
        key = self.place.path(f"{name}.key")
        extensions = "basicConstraints=CA:FALSE", "subjectAltName=IP:127.0.0.1", f"extendedKeyUsage={usage}"
        flags = [word for extension in extensions for word in ("-addext", extension)]
        issuer = "-CA", self.certificate, "-CAkey", self.key
        openssl("req", "-x509", *NEW_KEY, "-subj", f"/CN={name}", *flags, *issuer, "-keyout", f"{key}.new", "-out", f"{certificate}.new")

        for file in key, certificate:
            pathlib.Path(f"{file}.new").replace(file)
        return Given(self.place, trusted or self.certificate, certificate, key)
