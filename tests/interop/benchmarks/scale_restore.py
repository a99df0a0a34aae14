"""The case `restore` of `make bench-scale`: `restore point` of one row for each partition, on a machine that seems to have 128 processors."""

import contextlib
import dataclasses
import json
import pathlib
import signal
import subprocess

from harness.workplace import Failure
from interop.benchmarks.scale_cases import Cases
from interop.benchmarks.scale_cluster import ScaleCluster, Settings, Usage

MAX_PARTITIONS = 16_384
PROCESSORS = 128
# With less, some processors get no partition. It is only reserved.
MEMORY = "8GiB"
SOURCE_STORES = 5
# Rust counts the processors of the affinity mask, and limits them to the quota of the cgroup.
MANY_PROCESSORS = r"""
#include <errno.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

int sched_getaffinity(int process, size_t size, void *mask) {
    if (size < PROCESSORS / 8) {
        errno = EINVAL;
        return -1;
    }
    memset(mask, 0, size);
    memset(mask, 0xFF, PROCESSORS / 8);
    return 0;
}

int open64(const char *path, int flags, int mode) {
    const int current_directory = -100;
    if (strcmp(path, "/proc/self/cgroup") == 0) {
        errno = ENOENT;
        return -1;
    }
    return syscall(SYS_openat, current_directory, path, flags, mode);
}
"""


class Target(ScaleCluster):
    """A cluster whose commands see many processors."""

    def start(self) -> None:
        self.library = self.folder / "many-processors.so"
        compiler = "cc", "-shared", "-fPIC", f"-DPROCESSORS={PROCESSORS}", "-x", "c", "-o", self.library, "-"
        subprocess.run(compiler, input=MANY_PROCESSORS, text=True, check=True)
        super().start()

    def command(self, client: int, *arguments: object) -> list[str]:
        return ["env", f"LD_PRELOAD={self.library}", *super().command(client, *arguments)]


def write_archive(source: ScaleCluster, rows: int) -> str:
    """Returns the URL of an archive whose log has a slice for each row."""
    cases = Cases(source)
    cases.protect("builtin")
    assert cases.task

    source.send({"log_rows": rows})
    # One flush writes the rows, the checkpoint passes them with the next, and the third stores it in the archive.
    for _ in range(3):
        source.wait_for_checkpoint()
    source.stop("coordinator", signal.SIGKILL)
    return source.archive(cases.task)


def restore(folder: pathlib.Path, settings: Settings, usage: Usage) -> None:
    """Restores as many partitions as `settings` has regions, into a cluster with one region."""
    rows = settings.regions
    source_settings = dataclasses.replace(settings, stores=SOURCE_STORES, regions=SOURCE_STORES, flush_seconds=2)

    with contextlib.ExitStack() as stack:
        source = stack.enter_context(contextlib.closing(ScaleCluster(folder / f"source-{rows}", source_settings)))
        source.start()
        archive = write_archive(source, rows)
        target = stack.enter_context(contextlib.closing(Target(folder / f"target-{rows}", dataclasses.replace(settings, regions=1))))
        target.start()

        before = source.counts()
        with target.measure(usage):
            # The stores cannot download files.
            report = json.loads(target.run("restore", "point", "-s", archive, "--memory", MEMORY, "--send-snapshot", "--json"))
        reading = Usage()
        source.add_counts(reading, before, None)
        usage.totals |= {name: count for name, count in reading.totals.items() if name.startswith("storage")}

        found = json.loads(target.send({"restored": rows})) | {name: report[name] for name in ("verified", "keys")}

    # A restore works on one partition more than it has processors.
    expected = {"has_all_rows": True, "partitions": rows, "partitions_at_once": min(rows, PROCESSORS + 1), "verified": True, "keys": rows}
    if found != expected:
        raise Failure(f"the restore shows {found} instead of {expected}")
