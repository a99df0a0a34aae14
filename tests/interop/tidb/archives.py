"""Records the workload in each kind of archive."""

import pathlib
import shutil
import signal

from harness.ports import free_port
from harness.txn_client import TxnClient
from harness.workplace import TARGET, Workplace, end, say, wait_until
from interop.launchers.br import Br
from interop.launchers.tidb import TidbCluster
from interop.launchers.tikv_stores import LOG_START_FLAGS
from interop.tidb.table_workload import Selection, Workload

# A sidecar's log, TiKV's own log under `serve`, and a log and a full backup that no program of ours has touched.
KINDS = "sidecar", "own-log", "stock-br"
SECONDS = 900


def record(place: Workplace, kind: str, selection: Selection, folder: pathlib.Path) -> Workload:
    """Saves the archive and TiDB's answers in `folder`. The cluster is still running afterwards."""
    cluster = TidbCluster(place, "origin", own_log_backup=kind != "sidecar").start_storage().start_tidb()
    client, br, log = TxnClient(cluster.pd), Br(place, cluster.pd), place.path("log")
    workload = Workload(cluster.port, client, selection, KINDS.index(kind) % 2)
    workload.create()

    serve = None
    if kind == "stock-br":
        br.run("log", "start", "--task-name", "pitr", "--storage", f"local://{log}", timeout=SECONDS)
        workload.prepare()
        br.run("backup", "full", "--storage", f"local://{place.path('full')}", timeout=SECONDS)
        workload.answers.snapshot = "full"
    else:
        workload.prepare()
        flags = [f"--status-addr=127.0.0.1:{free_port()}", "--set=log-backup.max-flush-interval=10s", "--set=unlogged-check-interval=5s", *LOG_START_FLAGS]
        flags += ["--store-address", cluster.tikv.store] if kind == "sidecar" else []
        serve = place.spawn("serve", TARGET / "tikv-pitr", "serve", "-u", cluster.pd, "-s", f"local://{log}", "--temp-dir", place.path("temp"), *flags)
        wait_until("the first snapshot", SECONDS, lambda: any(log.glob("bases/*/backupmeta")))
    say("the backup is complete")

    workload.change()
    last = client.now()
    workload.ask()
    checkpoints = log / "v1/global_checkpoint"
    wait_until("the log is complete", SECONDS, lambda: any(int.from_bytes(file.read_bytes(), "little") > last for file in checkpoints.glob("*.ts")))
    if serve:
        end(serve, signal.SIGTERM)
    # TiKV must not write while the log is copied.
    cluster.tikv.process.send_signal(signal.SIGSTOP)
    try:
        for name in filter(None, ("log", workload.answers.snapshot)):
            shutil.copytree(place.path(name), folder / name)
    finally:
        cluster.tikv.process.send_signal(signal.SIGCONT)
    workload.ask_dropped()
    workload.answers.save(folder)
    say(f"{kind} is recorded")
    return workload
