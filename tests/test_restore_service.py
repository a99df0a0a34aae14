"""`serve --restore-addr`: the recorded answers of a real TiKV, access rules, limits, and the rules for logs."""

import http.server
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import threading
import unittest
import uuid
import zlib
from concurrent.futures import ThreadPoolExecutor, as_completed
from typing import Any

import grpc  # type: ignore[import-untyped]

from harness import br_calls
from harness.import_client import WIRE, local, sst_meta
from harness.import_service import FILES, KEY, WorkerTest, cluster_answers, data_answers, put, recorded, row, stored_records, summary
from harness.parts import Cluster, Sidecar
from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import ANSWER_SECONDS, ROOT, TARGET, Failure, end, wait_until
from interop.launchers.certificates import Tls

DENIED = "PITR1540"


class OwnRocksDb(WorkerTest):
    def test_it_answers_as_tikv_and_its_writes_survive_a_kill(self) -> None:
        worker, driver = self.with_rocksdb()
        self.assertEqual(data_answers(driver), recorded()["data"])
        for line in 'ingest_bytes_count 3', 'rpc_count{type="apply"} 0', 'error_counter{error="epoch_not_match",type="apply"} 1':
            self.assertIn(f"tikv_import_{line}\n", worker.metrics())
        # An ingest may have flushed the earlier writes; this one is only in the write-ahead log.
        last = driver.apply(50, driver.one_row())
        worker.kill()
        reader = Cluster(self.place, "reader")
        shutil.copytree(self.place.path("db"), reader.data / "store")
        records = stored_records(reader.start().pd)
        self.assertIn(b"one".hex(), records["write"].pop(last.range.start.hex()))
        self.assertEqual(records, recorded()["records"])

    def test_the_calls_of_br_restore_point_store_what_they_stored_in_tikv(self) -> None:
        recording = br_calls.load()
        self.assertEqual({method for method, _ in recording["calls"]}, {"Download", "MultiIngest", "Apply"})
        self.assertEqual(br_calls.replay(self.place, recording), recording["records"])

    def test_a_directory_with_other_files_is_refused(self) -> None:
        self.place.path("db").mkdir()
        self.place.path("db/notes.txt").touch()
        with self.assertRaisesRegex(Failure, "contains no RocksDB"):
            self.with_rocksdb()

    def test_a_caller_cannot_clear_the_database_or_the_working_directories(self) -> None:
        _, driver = self.with_rocksdb()
        for prefix in "..", ".temp", "./.partial":
            self.assertIn("Invalid SST path", driver.call("ClearFiles", prefix=prefix).error.message)
        self.assert_ok(driver.download(2, "write")[1])

    def test_requests_above_the_limits_are_refused(self) -> None:
        _, driver = self.with_rocksdb()
        for metas in [driver.one_row()] * 1025, [driver.one_row(length=1 << 63)], [driver.one_row(name="n" * (2 << 20))]:
            with self.assertRaisesRegex(grpc.RpcError, "(?s)INVALID_ARGUMENT.*the limit is"):
                driver.apply(2, *metas)
        with open(driver.source / "sparse.sst", "wb") as file:
            file.truncate(5 << 30)
        response = driver.call("Download", name="sparse.sst", sst=sst_meta(driver.region, "write", bytes(16)), storage_backend=local(driver.source))
        self.assertIn("the limit is", response.error.message)

    def test_64_callers_stay_within_the_memory_budget(self) -> None:
        budget = 128 << 20
        worker, driver = self.with_rocksdb("--set", "restore.memory-budget=128MiB")

        def peak() -> int:
            return int(re.findall(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{worker.process.pid}/status").read_text())[0]) << 10

        self.assert_ok(driver.apply(2, driver.one_row()))
        idle = peak()
        shared = driver.log_slice("default", [(row(n, 10), b"v" * 8192) for n in range(512)])

        def call(number: int) -> Any:
            # Under another name it is not found in the cache. All calls together read twice the budget.
            meta = type(shared).FromString(shared.SerializeToString())
            meta.name = f"{number}.log"
            os.link(driver.source / shared.name, driver.source / meta.name)
            return driver.apply(100 + number, meta)

        with ThreadPoolExecutor(64) as pool:
            for response in pool.map(call, range(64)):
                self.assert_ok(response)
        self.assertLess(peak() - idle, budget)


class Access(WorkerTest):
    def empty_bucket(self) -> tuple[str, list[str]]:
        """The endpoint of a server without objects, and the headers that it receives."""
        received: list[str] = []

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                received.append(str(self.headers))
                self.send_error(404)

            def log_message(self, *_: Any) -> None:
                pass

        server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}", received

    def test_files_outside_the_configured_directories_are_not_read(self) -> None:
        _, driver = self.with_rocksdb()
        meta, outside = driver.one_row(), self.place.path("source-2")
        shutil.copytree(driver.source, outside)
        (driver.source / "link").symlink_to(outside)
        for root in outside, driver.source / "link", self.place.folder:
            self.assertIn(DENIED, driver.apply(2, meta, storage_backend=local(root)).error.message)
        self.assertTrue(driver.apply(2, meta, storage_backend=local(driver.source / "../source-2")).HasField("error"))
        for name in f"link/{meta.name}", f"../source-2/{meta.name}", str(outside / meta.name):
            self.assertIn("outside the directories", driver.apply(2, driver.one_row(name=name)).error.message)
        self.assertIn(DENIED, driver.apply(2, meta, master_keys=[{"file": {"path": str(outside / "key")}}]).error.message)
        self.assert_ok(driver.apply(2, meta))

    def test_its_credentials_go_only_to_the_configured_storage(self) -> None:
        (own, at_own), (other, at_other) = self.empty_bucket(), self.empty_bucket()
        identity = ["AWS_ACCESS_KEY_ID=WORKERKEY", "AWS_SECRET_ACCESS_KEY=secret", "AWS_SESSION_TOKEN=WORKERTOKEN", "NO_PROXY=127.0.0.1"]
        _, driver = self.with_rocksdb("--restore-from", f"s3://bucket/prod?endpoint={own}&force-path-style=true", environment=identity)

        def read(**changed: str) -> str:
            s3 = {"endpoint": own, "bucket": "bucket", "prefix": "prod/log", "force_path_style": True, **changed}
            return str(driver.apply(2, driver.one_row(), storage_backend={"s3": s3}).error.message)

        for changed in {"endpoint": other}, {"bucket": "another"}, {"prefix": "production"}, {"prefix": ""}:
            self.assertIn(DENIED, read(**changed))
        kms = {"vendor": "aws", "key_id": "key", "region": "us-east-1", "endpoint": other}
        self.assertIn(DENIED, driver.apply(2, driver.one_row(), master_keys=[{"kms": kms}]).error.message)
        self.assertEqual(at_own + at_other, [])
        read()
        self.assertIn("WORKERKEY", at_own[0])
        read(endpoint=other, access_key="CALLERKEY", secret_access_key="secret")
        self.assertIn("CALLERKEY", at_other[0])
        self.assertNotIn("WORKER", "".join(at_other))

    def test_the_same_rule_applies_to_azure_and_gcs(self) -> None:
        (own, at_own), (other, at_other) = self.empty_bucket(), self.empty_bucket()
        identity = ["AZURE_STORAGE_ACCOUNT=worker", "AZURE_STORAGE_KEY=c2VjcmV0", "NO_PROXY=127.0.0.1"]
        flags = "--restore-from", f"azure://bucket/prod?endpoint={own}", "--restore-from", f"gcs://bucket/prod?endpoint={own}"
        _, driver = self.with_rocksdb(*flags, environment=identity)

        def read(kind: str, **changed: str) -> str:
            storage = {"endpoint": own, "bucket": "bucket", "prefix": "prod/log", **changed}
            return str(driver.apply(2, driver.one_row(), storage_backend={kind: storage}).error.message)

        for kind in "azure_blob_storage", "gcs":
            for changed in {"endpoint": other}, {"bucket": "another"}, {"prefix": "production"}:
                self.assertIn(DENIED, read(kind, **changed))
        # Such credentials would make the worker send a local file.
        external = {"type": "external_account", "token_url": other, "credential_source": {"file": str(self.place.path("token"))}}
        self.assertIn(DENIED, read("gcs", endpoint=other, credentials_blob=json.dumps(external)))
        self.assertEqual(at_own + at_other, [])
        read("azure_blob_storage")
        self.assertIn("SharedKey worker:", at_own[0])
        read("azure_blob_storage", endpoint=other, account_name="worker", access_sig="sig=caller")
        self.assertNotIn("SharedKey", at_other[0])

    def test_it_decrypts_a_log_with_its_own_key(self) -> None:
        self.place.path("key").write_text(KEY.hex())
        _, driver = self.with_rocksdb("--set", f"encryption.data-key-file={self.place.path('key')}")
        self.assertEqual(driver.apply(1, driver.one_row(encrypted=True)).range.start, row(1, 11))

    def test_with_tls_a_caller_needs_a_certificate(self) -> None:
        tls = Tls(self.place)
        worker, driver = self.with_rocksdb(*tls.flags)
        ca, key, cert = ((tls.folder / f"{name}.pem").read_bytes() for name in ("ca", "key", "cert"))
        for channel in driver.channel, grpc.secure_channel(worker.address, grpc.ssl_channel_credentials(ca)):
            driver.channel = channel
            self.assertRaises(grpc.RpcError, driver.apply, 2, driver.one_row())
        driver.channel = grpc.secure_channel(worker.address, grpc.ssl_channel_credentials(ca, key, cert))
        self.assert_ok(driver.apply(2, driver.one_row()))


class BesideStore(WorkerTest):
    def setUp(self) -> None:
        super().setUp()
        self.cluster = Cluster(self.place, "target").start()
        self.worker, self.driver = self.beside(self.cluster.pd, self.cluster.store, "--set", "log-backup.max-flush-interval=1s")

    def log_start(self, *flags: str) -> None:
        self.place.tikv_pitr("log", "start", "-u", self.cluster.pd, "--task-name", "t", "-s", self.place.path("archive"), *flags)

    def test_it_answers_as_tikv(self) -> None:
        self.assertEqual(cluster_answers(self.place, self.worker.address, self.cluster.pd), recorded())

    def test_logged_keys_are_refused_and_an_older_archive_is_not_continued(self) -> None:
        driver = self.driver
        self.log_start()
        self.assertIn("PITR1511", driver.apply(2, driver.one_row()).error.message)
        self.assertIn("PITR1511", driver.ingest(driver.download(2, "write")[0]).error.message)
        self.assertEqual(stored_records(self.cluster.pd), {"default": {}, "write": {}})
        self.place.tikv_pitr("log", "stop", "--wait", "0s", "-u", self.cluster.pd, "--task-name", "t")
        self.assert_ok(driver.apply(2, driver.one_row()))
        end(self.worker.process, signal.SIGTERM)
        self.assertEqual(self.worker.process.returncode, 0)
        self.assertRaisesRegex(Failure, "ImportSST requests was restored", self.log_start)

    def test_records_from_the_future_of_pd_are_refused(self) -> None:
        driver, future = self.driver, 1 << 62
        meta = driver.log_slice("write", [(row(1, future), put(10, b"one"))], restore_ts=future)
        self.assertIn("PITR1504", driver.apply(2, meta).error.message)
        self.assertIn("PITR1504", driver.ingest(driver.download(2, "write", new_timestamp=future)[0]).error.message)
        self.assertEqual(stored_records(self.cluster.pd), {"default": {}, "write": {}})

    def test_no_log_starts_during_an_import(self) -> None:
        self.assert_ok(self.driver.apply(2, self.driver.one_row()))
        # Its registration then lasts for minutes instead of seconds.
        self.worker.kill()
        self.assertRaisesRegex(Failure, "PITR1308", self.log_start)

    def test_a_log_of_other_keys_is_no_obstacle(self) -> None:
        self.log_start("--prefix", "other")
        self.assert_ok(self.driver.apply(2, self.driver.one_row()))

    def test_refused_requests_do_not_keep_the_import_registered(self) -> None:
        self.log_start("--range", "748000000000000003:75")
        self.assert_ok(self.driver.apply(2, self.driver.one_row()))

        def starts_log() -> bool:
            self.assertIn("PITR1511", self.driver.apply(3, self.driver.one_row()).error.message)
            flags = "-u", self.cluster.pd, "--task-name", "second", "--prefix", "other", "-s", self.place.path("second")
            return bool(self.place.tikv_pitr("log", "start", *flags, ends=range(76)))

        wait_until("another log starts", ANSWER_SECONDS, starts_log)

    def test_the_log_advances_while_the_worker_is_full_and_refuses_requests(self) -> None:
        self.log_start("--prefix", "other")
        silent = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(silent.close)
        endpoint = f"http://127.0.0.1:{silent.getsockname()[1]}"
        s3 = {"endpoint": endpoint, "bucket": "bucket", "force_path_style": True, "access_key": "a", "secret_access_key": "b"}
        callers = 190
        pool = ThreadPoolExecutor(callers)
        self.addCleanup(pool.shutdown)
        self.addCleanup(self.worker.kill)
        # The running ones hold the worker's turns and memory while they wait for the storage.
        metas = [self.driver.one_row(length=12 << 20, range_length=12 << 20) for _ in range(callers)]
        calls = [pool.submit(self.driver.apply, 2, meta, storage_backend={"s3": s3}) for meta in metas]
        self.assertTrue(any("RESOURCE_EXHAUSTED" in str(call.exception()) for call in as_completed(calls)))

        client = TxnClient(self.cluster.pd)
        txn = client.begin()
        txn.prewrite(b"other-key", b"value", b"other-key")
        txn.commit([b"other-key"])
        scan = "scan", "-s", self.place.path("archive"), "--at", client.now()
        wait_until("the archive has the key", ANSWER_SECONDS, lambda: "other-key" in self.place.tikv_pitr(*scan, ends=range(76)))
        self.assertFalse(all(call.done() for call in calls))

    def test_a_file_of_another_writer_is_rewritten_even_without_a_rule(self) -> None:
        # The file has the ID of the column family `default`, so a store could not ingest it as it is.
        self.assert_ok(self.driver.ingest(self.driver.download(1, "write", old_key_prefix=b"", new_key_prefix=b"")[0]))
        self.assertIn(row(1, 11).hex(), stored_records(self.cluster.pd)["write"])

    def test_an_upload_is_checked_before_the_store_gets_it(self) -> None:
        def ingest(data: bytes, last_key: bytes) -> str:
            sst = sst_meta(self.driver.region, "write", uuid.uuid4().bytes, b"t", last_key, crc32=zlib.crc32(data))
            request = WIRE.type("import_sstpb.UploadRequest")
            upload = self.driver.channel.stream_unary("/import_sstpb.ImportSST/Upload", request.SerializeToString)
            upload(iter([request(meta=sst), request(data=data)]), timeout=ANSWER_SECONDS)
            return summary(self.driver.ingest(sst))

        data = (FILES / "write.sst").read_bytes()
        self.assertIn("Corruption", ingest(data[:-9], b"u"))
        self.assertIn("outside its declared range", ingest(data, row(2, 21)))
        self.assertEqual(list(self.cluster.data.glob("import/*.sst")), [])
        self.assertEqual(ingest(data, b"u"), "ok")
        self.assertEqual(len(stored_records(self.cluster.pd)["write"]), 4)


class Manifest(WorkerTest):
    def test_its_restore_section_gives_a_worker_that_restore_point_uses(self) -> None:
        source, target = (Cluster(self.place, name).start() for name in ("source", "target"))
        archive = f"local://{self.place.path('archive')}"
        sidecar = Sidecar(self.place, source, archive)
        sidecar.log_start()
        sidecar.start()
        txn = TxnClient(source.pd).begin()
        txn.prewrite(b"key", b"value", b"key")
        txn.commit([b"key"])
        sidecar.wait_checkpoint(ts := sidecar.now())

        config = re.findall(r"tikv-pitr.toml: \|\n((?:    .*\n)+)", (ROOT / "deploy/packaging/kubernetes.yaml").read_text())[0]
        places = {"pd:2379": target.pd, "POD.tikv:20160": target.store, "POD.tikv": "localhost", "0.0.0.0": "127.0.0.1", "s3://BUCKET/prod": archive}
        places |= {f":{port}": f":{free_port()}" for port in (20190, 20191, 20192)}
        config = re.sub("|".join(map(re.escape, places)), lambda found: places[found[0]], config)
        self.place.path("pod.toml").write_text(re.sub(r"#(?! )", "", config))
        self.place.spawn("pod", TARGET / "tikv-pitr", "serve", "--config", self.place.path("pod.toml"))
        wait_until("the worker is announced", ANSWER_SECONDS, lambda: "is announced in PD" in self.place.path("pod.log").read_text())
        target.restore(archive, ts, by_workers=True)
        self.assertEqual(target.scan_digest(ts), source.scan_digest(ts))


if __name__ == "__main__":
    unittest.main()
