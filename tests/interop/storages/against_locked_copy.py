"""The second copy in a bucket with object lock survives an attacker who has the credentials of the cluster."""

import json
import os
import signal
import tempfile
import unittest
import urllib.error

from harness.parts import Cluster, Sidecar
from harness.txn_client import Mixture, TxnClient
from harness.workplace import TARGET, Failure, Workplace, end, wait_until
from interop.launchers.storages import Minio

RULE = "<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>"


def allow(*grants: tuple[list[str], str]) -> dict[str, object]:
    statements = [{"Effect": "Allow", "Action": actions, "Resource": [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]} for actions, bucket in grants]
    return {"Version": "2012-10-17", "Statement": statements}


def variables(keys: dict[str, str], prefix: str = "") -> list[str]:
    return [f"{prefix}{name}={value}" for name, value in keys.items()]


class LockedCopy(unittest.TestCase):
    peer = "minio"

    def test_the_archive_is_deleted_and_the_cluster_is_restored_from_the_copy(self) -> None:
        place = Workplace(tempfile.mkdtemp(prefix="tikv-pitr-locked-copy-"))
        self.addCleanup(place.stop_all)
        minio = Minio(place).start()
        minio.send("s3", "PUT", "/vault", "", b"", {"X-Amz-Bucket-Object-Lock-Enabled": "true"})
        lock = f"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>{RULE}</ObjectLockConfiguration>"
        minio.send("s3", "PUT", "/vault", "object-lock=", lock.encode())
        of_cluster = variables(minio.keys_for(allow((["s3:*"], minio.BUCKET))))
        read = ["s3:GetObject", "s3:ListBucket"]
        of_source = variables(minio.keys_for(allow((read, minio.BUCKET))))
        of_vault = minio.keys_for(allow(([*read, "s3:PutObject", "s3:AbortMultipartUpload"], "vault")))
        archive = minio.url_without_keys("prod")
        vault = archive.replace(f"s3://{minio.BUCKET}/", "s3://vault/") + "&object-lock-enabled=true"
        key = place.path("master.key")
        key.write_text(os.urandom(32).hex() + "\n")
        program = TARGET / "tikv-pitr"

        source = Cluster(place, "source").start()
        mixture, sidecar = Mixture(TxnClient(source.pd), b"bank/", seed=3), Sidecar(place, source, archive)
        for _ in range(50):
            mixture.step()
        flags = "-s", minio.url("prod"), "--send-credentials-to-tikv", "--master-key", f"local://{key}"
        serve = place.spawn("serve", program, "serve", "--config", sidecar.config, *flags)
        wait_until("the first snapshot", 120, lambda: "a snapshot was taken" in place.path("serve.log").read_text())
        copying = "env", *of_source, *variables(of_vault, "TIKV_PITR_COPY_"), program, "archive", "copy", "-s", archive, "--to", vault
        for number in range(3):
            copier = place.spawn("copier", *copying, "--follow", "--interval", "1s", "--json")
            for _ in range(50):
                mixture.step()
            if number < 2:
                end(copier, signal.SIGKILL)
        ts = sidecar.now()

        def has_arrived() -> bool:
            lines = [line for line in place.path("copier.log").read_text().splitlines() if '"restorable":[{' in line and line.endswith("}")]
            return bool(lines) and json.loads(lines[-1])["restorable"][-1]["to"]["tso"] >= ts

        wait_until("the copy has everything", 120, has_arrived)
        expected = source.scan_digest(ts)
        end(serve, signal.SIGKILL)
        source.destroy()

        for name, _ in minio.versions("prod/"):
            minio.send("s3", "DELETE", f"/{minio.BUCKET}/{name}", "", b"")
        self.assertEqual(minio.versions("prod/"), [])
        wait_until("the copier notices", 60, lambda: "holds no archive" in place.path("copier.log").read_text())
        end(copier, signal.SIGTERM)
        with self.assertRaisesRegex(Failure, "PITR12"):
            place.run("env", *of_cluster, program, "log", "truncate", "-s", vault, "--until", "latest", "--yes")

        minio.BUCKET = "vault"
        names = [name for name, _ in minio.versions()]
        self.assertEqual(len(names), len(set(names)), "an object was overwritten")
        with self.assertRaises(urllib.error.HTTPError):
            minio.destroy("prod/backupmeta")
        target = Cluster(place, "target").start()
        place.run("env", *variables(of_vault), program, "restore", "point", "-u", target.pd, "-s", vault, "--at", ts, "--master-key", f"local://{key}")
        self.assertEqual(target.scan_digest(ts), expected)


if __name__ == "__main__":
    unittest.main()
