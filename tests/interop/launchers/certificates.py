"""How a fleet's parts speak with each other: in the clear, or with one triple of certificates for all."""

import json
import signal
import ssl
from collections.abc import Sequence

from harness.workplace import TARGET, Workplace, end, wait_until


class Plain:
    """In the clear."""

    scheme, context = "http", None
    # What each program is told of the certificates: our verbs and br, PD, the playground, JuiceFS.
    flags, pd_flags, playground_flags = [], [], []
    query, section = "", ""


class Given:
    """The files of a triple that exists already. PD accepts only members with one of the allowed common names, if there are any."""

    scheme = "https"

    def __init__(self, place: Workplace, ca: object, cert: object, key: object, allowed_names: Sequence[str] = ()) -> None:
        self.flags = ["--ca", ca, "--cert", cert, "--key", key]
        self.pd_flags = [f"--cacert={ca}", f"--cert={cert}", f"--key={key}"]
        if allowed_names:
            # PD has no flag for them.
            config = place.path("pd-security.toml")
            config.write_text(f"[security]\ncert-allowed-cn = {json.dumps(allowed_names)}\n")
            self.pd_flags.append(f"--config={config}")
        self.query = f"?ca={ca}&cert={cert}&key={key}"
        self.section = f'[security]\nca-path = "{ca}"\ncert-path = "{cert}"\nkey-path = "{key}"\n'
        self.context = ssl.create_default_context(cafile=str(ca))
        self.context.load_cert_chain(str(cert), str(key))


class Tls(Given):
    """A triple for this machine, as the playground makes it."""

    def __init__(self, place):
        self.folder = place.path("tls")
        self.playground_flags = ["--tls-dir", self.folder]
        maker = place.spawn(
            "certificates", TARGET / "tikv-pitr-playground", "--data-dir", place.path("maker"),
            "--pd-addr", "127.0.0.1:0", "--store-addr", "127.0.0.1:0", *self.playground_flags,
        )
        said = place.path("certificates.log")
        wait_until("certificates are made", 30, lambda: b"pd_addr" in said.read_bytes())
        end(maker, signal.SIGTERM)
        super().__init__(place, *(self.folder / name for name in ("ca.pem", "cert.pem", "key.pem")))
