"""Imitates on a playground what TiDB writes for `ADD INDEX`, and what a store reports of the ingest."""

import http.server
import json
import threading
import urllib.request
from collections.abc import Iterable
from typing import Any

from harness.import_client import encode_key, new
from harness.parts import Cluster
from harness.polling import commit
from harness.ports import free_port
from harness.txn_client import PUT, TxnClient, must
from harness.workplace import ANSWER_SECONDS

DATABASE_ID = 2
# The id of `mysql.tidb_ddl_job`, and that of its column `job_meta`.
JOB_TABLE_ID, JOB_COLUMN_ID = (1 << 48) - 2, 5
# TiDB's numbers for a type of job, a type of reorganization, a state of a schema object, and two states of a job.
ADD_INDEX, INGEST, PUBLIC, RUNNING, SYNCED = 7, 2, 5, 1, 6
# TiKV's change stream omits transactions with this source, as it omits ingested files.
UNLOGGED_SOURCE = 1 << 16
SCHEMA_VERSION_KEY: bytes = b"m" + encode_key(b"SchemaVersionKey") + b"\0\0\0\0\0\0\0s"
Record = dict[str, Any]


def comparable(number: int) -> bytes:
    return (number + (1 << 63)).to_bytes(8, "big")


def row_key(table: int, row: int) -> bytes:
    return b"t" + comparable(table) + b"_r" + comparable(row)


def index_key(table: int, index: int, row: int) -> bytes:
    return b"t" + comparable(table) + b"_i" + comparable(index) + 2 * (b"\x03" + comparable(row))


def row_value(data: bytes, column: int = 2) -> bytes:
    """Row format 2 with one column of less than 64 KiB."""
    return bytes([0x80, 0, 1, 0, 0, 0, column]) + len(data).to_bytes(2, "little") + data


def catalog_key(hash_name: bytes, field: bytes) -> bytes:
    return bytes(b"m" + encode_key(hash_name) + b"\0\0\0\0\0\0\0h" + encode_key(field))


def name(text: str) -> Record:
    return {"O": text, "L": text.lower()}


def commit_unlogged(client: TxnClient, pairs: dict[bytes, bytes]) -> None:
    """Writes keys of one region past the log."""
    keys, start = list(pairs), client.now()
    must(client.call(
        "KvPrewrite", keys[0], mutations=[new("kvrpcpb.Mutation", op=PUT, key=key, value=value) for key, value in pairs.items()],
        primary_lock=keys[0], start_version=start, lock_ttl=ANSWER_SECONDS * 1000, context=new("kvrpcpb.Context", txn_source=UNLOGGED_SOURCE),
    ))
    must(client.call("KvCommit", keys[0], keys=keys, start_version=start, commit_version=client.now()))


class IngestCounter(http.server.ThreadingHTTPServer):
    """Adds TiKV's counter of ingests to the metrics of a playground with one store. Create it before the playground starts."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(("127.0.0.1", 0), StatusHandler)
        self.ingests, self.store_status = 0, f"127.0.0.1:{free_port()}"
        cluster.playground_flags += "--status-addr", self.store_status, "--advertise-status-addr", f"127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def page(self, path: str) -> bytes:
        with urllib.request.urlopen(f"http://{self.store_status}{path}", timeout=ANSWER_SECONDS) as response:
            page: bytes = response.read()
        return page + b"tikv_import_ingest_count_count %d\n" % self.ingests if path.startswith("/metrics") else page

    def close(self) -> None:
        self.shutdown()
        self.server_close()


class StatusHandler(http.server.BaseHTTPRequestHandler):
    server: IngestCounter

    def log_message(self, format: str, *args: object) -> None:
        pass

    def do_GET(self) -> None:
        try:
            page = self.server.page(self.path)
        except OSError:
            self.send_error(502)
            return
        self.send_response(200)
        self.send_header("content-length", str(len(page)))
        self.end_headers()
        self.wfile.write(page)


class Tidb:
    """Creates the database `shop`, with a table `tID` for each id. No job explains that, so do it before the first snapshot."""

    def __init__(self, client: TxnClient, counter: IngestCounter, tables: Iterable[int]) -> None:
        self.client, self.counter, self.version = client, counter, 0
        self.indexes: dict[int, list[int]] = {table: [] for table in tables}
        database = {"id": DATABASE_ID, "db_name": name("shop"), "state": PUBLIC}
        commit(client, {catalog_key(b"DBs", b"DB:%d" % DATABASE_ID): json.dumps(database).encode()})
        for table in self.indexes:
            self.publish(table, {})

    def definition(self, table: int) -> Record:
        binary = {"Charset": "binary", "Collate": "binary"}
        columns = [
            {"id": 1, "name": name("id"), "offset": 0, "state": PUBLIC, "type": {"Tp": 8, "Flag": 4099, "Flen": 20} | binary},
            {"id": 2, "name": name("note"), "offset": 1, "state": PUBLIC, "type": {"Tp": 252, "Flen": 65535} | binary},
        ]
        on_id = {"state": PUBLIC, "index_type": 1, "idx_cols": [{"name": name("id"), "offset": 0, "length": -1}]}
        indexes = [{"id": index, "idx_name": name(f"i{index}"), **on_id} for index in self.indexes[table]]
        return {"id": table, "name": name(f"t{table}"), "state": PUBLIC, "pk_is_handle": True, "cols": columns, "index_info": indexes}

    def publish(self, table: int, changes: dict[bytes, bytes | None]) -> int:
        self.version += 1
        key = catalog_key(b"DB:%d" % DATABASE_ID, b"Table:%d" % table)
        return commit(self.client, {key: json.dumps(self.definition(table)).encode(), SCHEMA_VERSION_KEY: b"%d" % self.version, **changes})

    def ingest(self, pairs: dict[bytes, bytes]) -> None:
        """Writes keys of one region past the log, and counts an ingest. Outside a job, this is an unregistered import."""
        commit_unlogged(self.client, pairs)
        self.counter.ingests += 1

    def begin_add_index(self, table: int, rows: Iterable[int]) -> Record:
        """Queues a job and ingests its entries. Returns the job, which runs until `finish`. One job runs at a time."""
        index = len(self.indexes[table]) + 1
        job: Record = {
            "id": self.version, "type": ADD_INDEX, "state": RUNNING, "version": 2, "start_ts": self.client.now(),
            "schema_id": DATABASE_ID, "schema_name": "shop", "table_id": table, "table_name": f"t{table}",
            "query": f"ALTER TABLE t{table} ADD INDEX i{index} (id)",
            "reorg_meta": {"reorg_tp": INGEST}, "raw_args": {"index_args": [{"index_id": index}]},
        }
        self.publish(table, {row_key(JOB_TABLE_ID, job["id"]): row_value(json.dumps(job).encode(), JOB_COLUMN_ID)})
        self.ingest({index_key(table, index, row): b"0" for row in rows})
        self.indexes[table].append(index)
        return job

    def finish(self, job: Record) -> int:
        """Publishes the index, moves the job into the history, and returns when."""
        result = {"SchemaVersion": self.version + 1, "FinishedTS": self.client.now(), "TableInfo": self.definition(job["table_id"])}
        record = json.dumps(job | {"state": SYNCED, "binlog": result}).encode()
        return self.publish(job["table_id"], {catalog_key(b"DDLJobHistory", job["id"].to_bytes(8, "big")): record, row_key(JOB_TABLE_ID, job["id"]): None})

    def add_index(self, table: int, rows: Iterable[int]) -> int:
        return self.finish(self.begin_add_index(table, rows))
