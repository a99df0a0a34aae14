"""`tables export` on a recorded archive of a real TiDB: values that need care, and damaged objects."""

import itertools
import json
import os
import pathlib
import stat
import subprocess
import tarfile
import tempfile
import unittest
from typing import Any

from harness.import_client import new
from harness.workplace import ROOT, TARGET

DAMAGED_ARCHIVE, UNVERIFIED = 20, 23
BITS = 0x01, 0x80


class Recorded(unittest.TestCase):
    kind = "sidecar"

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory(prefix="tikv-pitr-export-")
        self.addCleanup(folder.cleanup)
        self.folder = pathlib.Path(folder.name)
        with tarfile.open(ROOT / f"tests/golden/tidb/{self.kind}.tar.xz") as packed:
            packed.extractall(self.folder)
        self.log, self.runs = self.folder / self.kind / "log", 0

    def export(self, name: str, *flags: str, accepts_doubts: bool = True) -> tuple[int, str, dict[str, bytes]]:
        """Returns the exit code, the messages and the files. A recording has ended and has built an index, so it is unproven."""
        flags += ("--accept-doubts",) * accepts_doubts
        self.runs += 1
        to = self.folder / f"export-{self.runs}"
        command = [str(TARGET / "tikv-pitr"), "tables", "export", name, "--to", str(to), "-s", f"local://{self.log}", *flags]
        done = subprocess.run(command, capture_output=True, text=True, timeout=600)
        return done.returncode, done.stderr, {file.name: file.read_bytes() for file in to.rglob("*") if file.is_file()}


class Export(Recorded):
    def test_a_table_that_was_not_dropped_gets_a_note_with_the_start_of_the_search(self) -> None:
        code, messages, _ = self.export("types.vectors")
        self.assertEqual(code, 0, messages)
        self.assertIn("was not dropped or truncated since", messages)

    def test_the_result_names_the_zone_of_timestamps(self) -> None:
        for number, (flags, zone) in enumerate([((), "UTC"), (("--time-zone", "+08:00"), "+08:00")]):
            export = "tables", "export", "types.times", "--format", "csv", "--to", self.folder / f"zone-{number}", "--accept-doubts", *flags
            done = subprocess.run([TARGET / "tikv-pitr", *map(str, export), "-s", self.log], capture_output=True, text=True, timeout=600)
            self.assertIn(f"TIMESTAMP values are in the time zone {zone};", done.stdout, done)

    def test_the_export_of_a_database_names_the_tables_that_it_has_lost(self) -> None:
        for database in "ddl_drop_table", "ddl_truncate":
            _, messages, _ = self.export(database)
            self.assertRegex(messages, rf"{database}\.t\b.*--at 0?\d{{18}}")

    def test_an_ingest_that_is_attributed_to_an_index_build_is_reported(self) -> None:
        code, messages, files = self.export("shop.orders", "--at", "latest", accepts_doubts=False)
        self.assertEqual(code, UNVERIFIED, messages)
        self.assertIn(b"Not verified", files["metadata"])
        self.assertIn("If an unregistered import also ran then, its rows are missing", messages)

        # This table was dropped before the index was built.
        code, messages, _ = self.export("ddl_drop_table.t")
        self.assertEqual(code, 0, messages)
        self.assertNotIn("unregistered import", messages)

    def test_accounts_are_private_and_other_tables_are_closed_to_others(self) -> None:
        self.addCleanup(os.umask, os.umask(0o022))
        for name, modes in ("mysql.user", {0o700, 0o600}), ("shop.orders", {0o750, 0o640}):
            code, messages, _ = self.export(name)
            self.assertEqual(code, 0, messages)
            to = self.folder / f"export-{self.runs}"
            self.assertEqual({stat.S_IMODE(path.stat().st_mode) for path in (to, *to.iterdir())}, modes, name)

    def test_an_export_of_the_present_is_unverified_if_the_log_has_ended(self) -> None:
        code, messages, files = self.export("ddl_drop_table.t", accepts_doubts=False)
        self.assertEqual(code, UNVERIFIED, messages)
        self.assertIn("the last changes may be missing", messages)
        self.assertIn(b"INSERT", b"".join(files.values()))

    def test_json_values_that_lose_their_types_are_reported(self) -> None:
        code, messages, files = self.export("types.documents")
        self.assertEqual(code, UNVERIFIED, messages)
        self.assertIn(b"Not verified", files["metadata"])
        self.assertIn("JSON values are written as strings", messages)

    def test_the_largest_element_of_a_vector_has_digits_that_tidb_accepts(self) -> None:
        code, messages, files = self.export("types.vectors")
        self.assertEqual(code, 0, messages)
        self.assertIn(b"[3.4028234663852886e38,", b"".join(files.values()))

    def test_without_a_log_file_the_export_is_unchanged_or_writes_nothing(self) -> None:
        code, messages, expected = self.export("shop")
        self.assertEqual(code, 0, messages)
        refusals = 0
        for file in sorted(self.log.glob("v1/**/*.log")):
            hidden = file.rename(self.folder / "hidden")
            code, messages, files = self.export("shop")
            hidden.rename(file)
            with self.subTest(file=file.name):
                self.assertIn((code, files), [(0, expected), (DAMAGED_ARCHIVE, {})], messages)
            refusals += code != 0
        self.assertGreater(refusals, 0)


class StockBr(Recorded):
    kind = "stock-br"

    def export_with_backup(self, name: str, *flags: str) -> tuple[int, str, dict[str, bytes]]:
        code, messages, files = self.export(name, "--snapshot", f"local://{self.log.parent / 'full'}", *flags)
        return code, messages, {name: content for name, content in files.items() if name != "metadata"}

    def test_without_a_meta_the_export_is_unchanged_or_fails(self) -> None:
        for name in "shop", "ddl_drop_table.t":
            code, messages, expected = self.export_with_backup(name)
            self.assertEqual(code, 0, messages)
            codes = []
            for file in sorted(self.log.glob("v1/backupmeta/*")):
                hidden = file.rename(self.folder / "hidden")
                code, messages, files = self.export_with_backup(name)
                hidden.rename(file)
                with self.subTest(name=name, file=file.name):
                    self.assertTrue(code != 0 or files == expected, messages)
                codes.append(code)
            self.assertIn(UNVERIFIED, codes)

    def test_damage_that_hides_the_job_of_a_new_table_is_reported_as_damage(self) -> None:
        source = ["-s", f"local://{self.log}", "--snapshot", f"local://{self.log.parent / 'full'}"]
        listed = subprocess.check_output([str(TARGET / "tikv-pitr"), "tables", "ls", "shop.orders", "--json", "--accept-doubts", *source], timeout=600)
        # The job has not ended at this time, so the export searches the later log for it.
        created = json.loads(listed)["created"]["tso_str"]
        code, messages, _ = self.export_with_backup("shop.orders", "--at", created)
        self.assertEqual(code, 0, messages)

        lost = max(self.log.glob("v1/**/schema-meta/*.log"))
        lost.unlink()
        code, messages, files = self.export_with_backup("shop.orders", "--at", created)
        self.assertEqual((code, files), (DAMAGED_ARCHIVE, {}), messages)
        self.assertIn("the backup does not contain shop.orders", messages)
        self.assertIn(lost.name, messages)

    def plain_meta(self) -> Any:
        """The `backupmeta` of a released BR, which lists the files and schemas itself, without a checksum."""
        full, meta = self.log.parent / "full", new("backup.BackupMeta")
        meta.ParseFromString((full / "backupmeta").read_bytes())
        for node in *meta.file_index.meta_files, *meta.schema_index.meta_files:
            leaf = new("backup.MetaFile")
            leaf.ParseFromString((full / node.name).read_bytes())
            meta.files.extend(leaf.data_files)
            meta.schemas.extend(leaf.schemas)
        for member in "file_index", "schema_index", "version":
            meta.ClearField(member)
        return meta

    def test_a_later_backup_of_one_database_does_not_hide_the_others(self) -> None:
        code, messages, expected = self.export_with_backup("shop")
        self.assertEqual(code, 0, messages)
        meta, backups = self.plain_meta(), self.folder / "backups"
        schemas = [it for it in meta.schemas if json.loads(it.db)["db_name"]["L"] == "ddl_truncate"]
        meta.ClearField("files")
        meta.ClearField("schemas")
        meta.schemas.extend(schemas)
        meta.end_version += 1
        (backups / "db").mkdir(parents=True)
        (backups / "db/backupmeta").write_bytes(meta.SerializeToString())
        (self.log.parent / "full").rename(backups / "full")
        code, messages, files = self.export("shop", "--snapshot", f"local://{backups}")
        files.pop("metadata", None)
        self.assertEqual((code, files), (0, expected), messages)

    def test_no_flipped_bit_in_the_bounds_of_a_file_hides_rows(self) -> None:
        meta, self.log = self.plain_meta(), self.log.parent / "full"

        def export() -> tuple[int, str, dict[str, bytes]]:
            (self.log / "backupmeta").write_bytes(meta.SerializeToString())
            return self.export("ddl_truncate.t")

        code, messages, expected = export()
        self.assertEqual((code, b"INSERT" in b"".join(expected.values())), (0, True), messages)
        (table,) = (json.loads(it.table) for it in meta.schemas if it.table and json.loads(it.db)["db_name"]["L"] == "ddl_truncate")
        rows = b"t" + (table["id"] | 1 << 63).to_bytes(8, "big") + b"_r"
        (file,) = (it for it in meta.files if it.cf == "write" and it.start_key <= rows + b"\x80" < it.end_key)
        for member in "start_key", "end_key":
            key = getattr(file, member)
            for position, bit in itertools.product(range(7, len(key)), BITS):
                setattr(file, member, key[:position] + bytes([key[position] ^ bit]) + key[position + 1 :])
                code, messages, files = export()
                with self.subTest(member=member, position=position, bit=bit):
                    self.assertIn((code, files), [(0, expected), (DAMAGED_ARCHIVE, {})], messages)
            setattr(file, member, key)

    def test_a_changed_time_of_the_backup_is_damage(self) -> None:
        file = self.log.parent / "full/backupmeta"
        content = bytearray(file.read_bytes())
        # A byte in the middle of `end_version`, which moves the time within the log.
        content[23] ^= 1
        file.write_bytes(content)
        code, messages, files = self.export_with_backup("types")
        self.assertEqual((code, files), (DAMAGED_ARCHIVE, {}), messages)


if __name__ == "__main__":
    unittest.main()
