"""A tikv-server with small regions, few threads and slow ticks, so that several clusters fit on two cores."""

from chaos.settings import PROGRESS_SECONDS
from harness.workplace import Workplace
from interop.launchers.tikv_stores import TikvServer

OPTIONS = {
    # Printing all metrics is the largest cost of an unoptimized build.
    "server": ["grpc-concurrency = 1", "background-thread-count = 2", "simplify-metrics = true"],
    "storage": ["scheduler-worker-pool-size = 1", "scheduler-concurrency = 4096"],
    "readpool.unified": ["max-thread-count = 2"],
    "coprocessor": ['region-split-size = "4MB"', 'region-max-size = "6MB"', "region-split-keys = 4000", "region-max-keys = 6000"],
    "raftstore": ["store-pool-size = 1", "apply-pool-size = 1", 'region-split-check-diff = "256KB"', 'pd-heartbeat-tick-interval = "10s"'],
    "rocksdb": ["max-background-jobs = 2"],
    # Small enough that reads meet SST files as well as memtables.
    "rocksdb.defaultcf": ['write-buffer-size = "4MB"'],
    "rocksdb.writecf": ['write-buffer-size = "1MB"'],
    "resource-control": ["enabled = false"],
    "memory": ["enable-heap-profiling = false"],
    "import": ["num-threads = 2"],
    "backup": ["num-threads = 1", "enable-auto-tune = false"],
    "log-backup": ["num-threads = 1", 'min-ts-interval = "5s"'],
}


class SmallTikv(TikvServer):
    start_seconds = PROGRESS_SECONDS

    def __init__(self, place: Workplace, name: str, pd: str, own_log_backup: bool = False) -> None:
        super().__init__(place, name, pd, own_log_backup)
        text = self.config.read_text()
        for section, options in OPTIONS.items():
            header = f"\n[{section}]\n"
            before, _, after = text.partition(header)
            text = before + header + "\n".join(options) + "\n" + after
        self.config.write_text(text)
