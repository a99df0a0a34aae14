"""Encrypted archives with a real tikv-server: it decrypts what we write, and we read what it encrypts."""

import json
import os
import pathlib
import random
import signal
import unittest
import urllib.request
from unittest import mock

from harness.import_client import WIRE, apply_request
from harness.import_client import new as message
from harness.parts import Cluster
from harness.txn_client import Mixture, TxnClient, encode_key
from harness.workplace import ANSWER_SECONDS, TARGET, end, wait_until
from interop.launchers.br import Br
from interop.launchers.fleet import regions_of
from interop.launchers.kms import Kms
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster, require_release
from interop.tikv.against_tikv import WithTikv

# A value of `backup.FileType`.
DELETE = 0
# Compression leaves it as it is.
PLANTED = random.Random(1).randbytes(40)
LOG_ENCRYPTION = (8, 4), "the encryption of logs"


class WithKeys(WithTikv):
    def setUp(self) -> None:
        super().setUp()
        # The AWS client of TiKV would ask the machine for its region.
        environment = mock.patch.dict(os.environ, AWS_EC2_METADATA_DISABLED="true", AWS_REGION="us-east-1")
        environment.start()
        self.addCleanup(environment.stop)

    def key_file(self, name: str) -> pathlib.Path:
        file = self.place.path(name)
        file.write_text(random.Random(name).randbytes(32).hex() + "\n")
        return file

    def write(self, name: str) -> None:
        """Transactions of all kinds, and the planted value in both column families."""
        mixture = Mixture(self.client, name.encode() + b"/", seed=7)
        for _ in range(60):
            mixture.step()
        for key, value in ((b"-short", PLANTED), (b"-long", PLANTED + os.urandom(1000))):
            txn = self.client.begin()
            txn.prewrite(name.encode() + key, value, name.encode() + key)
            txn.commit([name.encode() + key])

    def assert_no_plaintext(self, archive: str) -> None:
        files = [file for file in self.place.path(archive).rglob("*") if file.is_file()]
        self.assertLessEqual({".log", ".sst"}, {file.suffix for file in files})
        self.assertEqual([file for file in files if file.exists() and PLANTED in file.read_bytes()], [])

    def assert_restores(self, archive: str, ts: int, *flags: object) -> None:
        """The target downloads and decrypts the files of the snapshot itself."""
        target = TikvCluster(self.place, f"target-{len(self.place.processes)}").start()
        target.restore(self.archive(archive), ts, *flags)
        self.assertEqual(TxnClient(target.pd).checksum(ts), self.client.checksum(ts))
        with urllib.request.urlopen(f"http://{target.tikv.status}/metrics", timeout=ANSWER_SECONDS) as page:
            self.assertRegex(page.read().decode(), r'tikv_import_rpc_duration_count\{request="download",result="ok"\} [1-9]')
        target.destroy()


class WrittenByTikv(WithKeys):
    def protects(self, *keys: object, flags: tuple[str, ...] = ()) -> None:
        require_release(*LOG_ENCRYPTION)
        self.start(1, own_log_backup=True)
        for sidecar in self.fleet.sidecars:
            end(sidecar, signal.SIGTERM)
        self.write("older")
        url, copy = self.archive("archive"), self.archive("copy")
        settings = "--set", "copy.interval=1s", "--set", "verify-restore-interval=8s", "--status-addr", self.fleet.status[0]
        self.place.spawn("serve", TARGET / "tikv-pitr", "serve", "-u", self.fleet.pd, "-s", url, "--copy-to", copy, *settings, *keys, *flags)
        wait_until("the first snapshot", 120, lambda: list(self.place.path("archive/bases").glob("*/backupmeta")))
        self.write("newer")
        first = self.wait_logged("pitr", seconds=300)
        self.assert_restores("archive", first, *keys)

        self.place.tikv_pitr("snapshot", "create", "--from-archive", "-s", url, *keys)
        self.write("newest")
        last = self.wait_logged("pitr", seconds=300)
        self.place.tikv_pitr("log", "compact", "-s", url, *keys)
        catalog = self.place.path("archive/tikv-pitr/catalog/current")
        wait_until("serve has verified a restore", 120, lambda: b'"outcome":"passed"' in catalog.read_bytes())
        self.place.tikv_pitr("verify", "data", "-s", url, *keys)

        def copied() -> int:
            copies = self.fleet.verb("status", ends=(0, 21)).get("copies", [{}])
            return int((copies[0].get("latest") or {}).get("tso", 0))

        wait_until("the copy has everything", 120, lambda: copied() >= last)
        self.assertEqual(json.loads(self.place.tikv_pitr("gaps", "-s", copy, "--json"))["completeness"], "proven")
        for archive in ("archive", "copy"):
            self.assert_no_plaintext(archive)
        # It begins with the snapshot that we have encrypted.
        self.assert_restores("copy", last, *keys)

    def test_with_a_master_key_in_a_file(self) -> None:
        self.protects("--master-key", f"local://{self.key_file('master')}")

    def test_with_a_plain_data_key(self) -> None:
        self.protects("--log.crypter.method", "aes256-ctr", "--log.crypter.key-file", self.key_file("data"))

    def test_with_a_master_key_in_a_kms(self) -> None:
        self.protects("--master-key", Kms(self.place).new_key(), flags=("--allow-unsafe-version",))


class WrittenBySidecars(WithKeys):
    def applies(self, flags: tuple[object, ...], **keys: object) -> None:
        """A TiKV applies our slices with the keys that br would send."""
        self.start()
        self.log_start("archive", "--with-snapshot", *flags)
        self.fleet.wait_running("t")
        self.write("logged")
        ts = self.wait_logged()
        self.fleet.verb("snapshot", "create")
        later = self.wait_logged()
        self.assert_no_plaintext("archive")
        self.assert_restores("archive", later, *flags)

        require_release(*LOG_ENCRYPTION)
        target = TikvCluster(self.place, "target").start()
        client, archive = TxnClient(target.pd), self.place.path("archive")
        found = wait_until("the region has a leader", 60, lambda: (r := client.ask_pd("GetRegion", region_key=encode_key(b"l"))).leader.store_id and r)
        metas = [
            message(
                "import_sstpb.KVMeta", name=group.path, cf=info.cf, is_delete=info.type == DELETE, restore_ts=ts, length=info.length, sha256=info.sha256,
                range_offset=info.range_offset, range_length=info.range_length, compression_type=info.compression_type,
                file_encryption_info=info.file_encryption_info, start_key=found.region.start_key, end_key=found.region.end_key,
            )
            for path in sorted(archive.glob("v1/backupmeta/*.meta"))
            for group in WIRE.type("backup.Metadata").FromString(path.read_bytes()).file_groups
            for info in group.data_files_info
        ]

        def apply(**fields: object) -> bool:
            request = apply_request(archive, found.region, metas, **fields)
            return not client.unary(client.store(found.leader.store_id), "/import_sstpb.ImportSST/Apply", request).HasField("error")

        self.assertFalse(apply())
        self.assertTrue(apply(**keys))
        self.assertEqual(client.checksum(ts), self.client.checksum(ts))

    def test_with_a_master_key_in_a_file(self) -> None:
        file, key = self.key_file("master"), message("encryptionpb.MasterKey")
        key.file.path = str(file)
        self.applies(("--master-key", f"local://{file}"), master_keys=[key])

    def test_with_a_master_key_in_a_kms(self) -> None:
        kms, key = Kms(self.place), message("encryptionpb.MasterKey")
        url = kms.new_key()
        key.kms.vendor, key.kms.region, key.kms.endpoint = "aws", "us-east-1", kms.endpoint
        key.kms.key_id = url.removeprefix("aws-kms:///").partition("?")[0]
        key.kms.aws_kms.access_key, key.kms.aws_kms.secret_access_key = "id", "secret"
        self.applies(("--master-key", url), master_keys=[key])

    def test_with_a_plain_data_key(self) -> None:
        file = self.key_file("data")
        cipher = message("backup.CipherInfo", cipher_type=4, cipher_key=bytes.fromhex(file.read_text()))
        self.applies(("--log.crypter.method", "aes256-ctr", "--log.crypter.key-file", file), cipher_info=cipher)


class ReadByBr(WithKeys):
    def test_br_restores_a_standalone_snapshot_an_exported_one_and_one_inside_an_archive(self) -> None:
        program("br")
        self.start()
        self.write("older")
        file = self.key_file("data")
        crypter, of_log = ("--crypter.method", "aes256-ctr", "--crypter.key-file", file), ("--log.crypter.method", "aes256-ctr", "--log.crypter.key-file", file)
        other = "--crypter.method", "aes256-ctr", "--crypter.key-file", self.key_file("other")
        self.fleet.verb("backup", "txn", "-s", self.archive("standalone"), *crypter)
        self.log_start("archive", "--with-snapshot", *of_log)
        self.wait_logged()
        self.place.tikv_pitr("snapshot", "export", "-s", self.archive("archive"), "--to", self.archive("exported"), *of_log, *other)
        (inside,) = self.place.path("archive/bases").iterdir()
        for folder, flags in (("standalone", crypter), ("exported", other), (inside, crypter)):
            # This br finds regions that it splits itself by a call that this PD lacks, so it gets a playground's store.
            target = Cluster(self.place, f"target-{len(self.place.processes)}", real_pd=True).start()
            wait_until("PD has cut the first region", 60, lambda pd=target.pd: regions_of(pd) >= 5)
            Br(self.place, target.pd).run("restore", "txn", "--storage", self.archive(folder), *flags)
            ts = self.client.now()
            self.assertEqual(target.scan_digest(ts), self.fleet.scan_digest(ts), folder)
            target.destroy()


if __name__ == "__main__":
    unittest.main()
