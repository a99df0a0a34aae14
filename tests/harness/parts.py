"""The parts of the demo and of many tests: a cluster, a sidecar, a JuiceFS volume."""

import json
import re
import shutil
import signal
import socket
import time
import urllib.parse
import urllib.request

from harness.ports import free_port
from harness.restore_worker import is_by_workers
from harness.workplace import ANSWER_SECONDS, JUICEFS, TARGET, Failure, end, say, wait_until
from interop.launchers.pd import RealPd


class Cluster:
    """A playground: PD and TiKV in one process, or TiKV alone at a real PD."""

    program = TARGET / "tikv-pitr-playground"
    log_start_flags = ()
    playground_flags: tuple[object, ...] = ()

    def __init__(self, place, name, real_pd=False):
        self.place, self.name = place, name
        self.real_pd = RealPd(place, name) if real_pd else None
        self.pd = self.real_pd.addr if real_pd else f"127.0.0.1:{free_port()}"
        self.store = f"127.0.0.1:{free_port()}"
        self.data = place.path(name)

    def start(self):
        if self.real_pd:
            self.real_pd.start()
        self.process = self.place.spawn(
            self.name, self.program, "--data-dir", self.data,
            *(["--pd", f"http://{self.pd}"] if self.real_pd else ["--pd-addr", self.pd]),
            "--store-addr", self.store, *self.playground_flags,
        )
        wait_until(f"playground {self.name} serves", ANSWER_SECONDS, self.answers)
        kind = "real PD" if self.real_pd else "PD"
        say(f"playground {self.name}: {kind} {self.pd}, store {self.store}")
        return self

    def answers(self):
        if self.process.poll() is not None:
            raise Failure(f"playground {self.name} ended; see {self.place.path(self.name)}.log")
        try:
            socket.create_connection(self.pd.split(":"), 0.2).close()
            socket.create_connection(self.store.split(":"), 0.2).close()
            return True
        except OSError:
            return False

    def destroy(self):
        end(self.process, signal.SIGKILL)
        shutil.rmtree(self.data)
        if self.real_pd:
            self.real_pd.destroy()

    def scan_digest(self, ts):
        out = self.place.tikv_pitr("verify", "scan", "-u", self.pd, "--at", ts, "--json")
        report = json.loads(out)
        return f"{report['digest']} over {report['keys']} keys"

    def restore(self, archive, ts, *flags, by_workers=False):
        began = time.monotonic()
        out = self.place.tikv_pitr(
            "restore", "point", "-u", self.pd, "-s", archive,
            "--restored-ts", ts, "--json", *flags,
        )
        report, seconds = json.loads(out), time.monotonic() - began
        if by_workers and not is_by_workers(report):
            raise Failure(f"the workers did not restore everything: {report.get('workers')}")
        mb = report["bytes_written"] / 1e6
        return (
            f"restored {report['records_written']} records, {mb:.2f} MB in {seconds:.1f} s "
            f"({mb / seconds:.1f} MB/s, one process start and proof included)"
        )


class View:
    """`tikv-pitr view`: an archive as a read-only cluster of a moment."""

    def __init__(self, place, archive, ts, *flags, listen=None):
        self.pd = listen or f"127.0.0.1:{free_port()}"
        self.process = place.spawn(
            "view", TARGET / "tikv-pitr", "view", "-s", archive, "--at", ts, "--listen", self.pd, *flags,
        )
        wait_until("the view answers", 30, self.answers)

    def answers(self):
        if self.process.poll() is not None:
            raise Failure("the view ended; see view.log")
        try:
            socket.create_connection(self.pd.split(":"), 0.2).close()
            return True
        except OSError:
            return False


class Sidecar:
    """`tikv-pitr serve` beside the store of a cluster."""

    program = TARGET / "tikv-pitr"

    def __init__(self, place, cluster, archive, flush_interval="2s"):
        self.place, self.cluster, self.archive = place, cluster, archive
        self.status_addr = f"127.0.0.1:{free_port()}"
        self.config = place.path("sidecar.toml")
        self.config.write_text(
            f'pd-endpoints = ["{cluster.pd}"]\n'
            f'store-address = "{cluster.store}"\n'
            f'status-addr = "{self.status_addr}"\n\n'
            f'[log-backup]\nmax-flush-interval = "{flush_interval}"\n'
        )

    def use_defaults(self) -> None:
        """Protects the archive as the command of the README does."""
        base = self.config.read_text().partition("[log-backup]")[0]
        self.config.write_text(f'{base}retention = "7d"\n\n[storage]\nurl = "{self.archive}"\n')

    def log_start(self):
        # The sidecar has no credentials of its own.
        share = ["--send-credentials-to-tikv"] if re.search("access-key=|account-key=|credentials-file=", self.archive) else []
        self.place.tikv_pitr(
            "log", "start", "-u", self.cluster.pd, "--task-name", "demo",
            "-s", self.archive, *share, *self.cluster.log_start_flags,
        )
        say(f"task demo registered; archive {self.archive.partition('?')[0]}")

    def start(self):
        self.process = self.place.spawn(
            "sidecar", self.program, "serve", "--config", self.config
        )

    def status(self):
        with urllib.request.urlopen(f"http://{self.status_addr}/status.json", timeout=ANSWER_SECONDS) as r:
            return json.load(r)

    def wait_running(self):
        def running():
            try:
                tasks = self.status()["tasks"]
            except OSError:
                return False
            return tasks and tasks[0]["state"] == "running" and tasks[0]["lag_seconds"] is not None

        wait_until("the sidecar runs the task", 30, running)

    def show(self):
        task = self.status()["tasks"][0]
        say(
            f"sidecar: {task['events']} events, {task['bytes'] / 1e6:.2f} MB, "
            f"checkpoint lag {task['lag_seconds']:.1f} s, {task['state']}"
        )

    def log_status(self):
        # 21: it is shown, and nothing captures what is written now.
        out = self.place.tikv_pitr("log", "status", "-u", self.cluster.pd, "--json", ends=(0, 21))
        return json.loads(out)

    def now(self):
        return self.log_status()["now"]

    def checkpoint(self):
        return self.log_status()["tasks"][0]["checkpoint"]

    def wait_checkpoint(self, ts):
        wait_until(f"checkpoint {ts}", 60, lambda: self.checkpoint() >= ts)

    def stop(self):
        end(self.process, signal.SIGTERM)
        if self.process.returncode != 0:
            raise Failure(f"sidecar ended with {self.process.returncode}; see sidecar.log")


class Volume:
    """A JuiceFS volume whose metadata is in a cluster."""

    def __init__(self, place, cluster, name, query=""):
        self.place, self.name = place, name
        self.url = f"tikv://{cluster.pd}/{name}{query}"

    def juicefs(self, *args):
        return self.place.run(JUICEFS, *args, timeout=300)

    def format(self, trash_days=400):
        self.juicefs(
            "format", "--storage", "file", "--bucket", f"{self.place.path('objects')}/",
            "--trash-days", trash_days, self.url, self.name,
        )
        say(f"JuiceFS volume {self.name} formatted")

    def mdtest(self, folder, files):
        self.juicefs(
            "mdtest", "--threads", 4, "--dirs", 3, "--depth", 2, "--files", files,
            "--no-usage-report", self.url, folder,
        )

    def webdav(self, work, *flags):
        port, metrics = free_port(), free_port()
        process = self.place.spawn(
            "webdav", JUICEFS, "webdav", "--no-usage-report", "--metrics", f"127.0.0.1:{metrics}",
            "--log", self.place.path("webdav-access.log"), "--cache-dir", self.place.path("cache"), *flags,
            self.url, f"127.0.0.1:{port}",
        )
        dav = Dav(f"http://127.0.0.1:{port}/")
        try:
            wait_until("webdav answers", 30, lambda: dav.call("OPTIONS", "") is not None)
            work(dav)
        finally:
            end(process, signal.SIGTERM)

    def webdav_round(self, folder):
        def work(dav):
            dav.must("MKCOL", folder)
            for i in range(20):
                dav.must("PUT", f"{folder}/file-{i}", f"{folder} {i}\n".encode() * (1 + i * 50))
            for i in range(0, 20, 5):
                dav.must("DELETE", f"{folder}/file-{i}")
            for i in range(1, 20, 5):
                dav.must("MOVE", f"{folder}/file-{i}", to=f"{folder}/moved-{i}")

        self.webdav(work)

    def webdav_wreck(self, folder):
        def work(dav):
            dav.must("PUT", f"{folder}/file-2", b"overwritten after T")
            dav.must("MOVE", f"{folder}/file-3", to=f"{folder}/renamed-after-T")
            dav.must("DELETE", "before-0")
            dav.must("DELETE", f"{folder}/moved-1")

        self.webdav(work)

    def tree(self, label):
        dump = self.place.path(f"{label}.json")
        self.juicefs("dump", self.url, dump)
        return json.loads(dump.read_text())["FSTree"]


class Dav:
    """The few WebDAV methods the load uses."""

    def __init__(self, base):
        self.base = base

    def call(self, method, path, body=None, to=None):
        request = urllib.request.Request(self.base + path, data=body, method=method)
        if to is not None:
            request.add_header("Destination", self.base + to)
        try:
            with urllib.request.urlopen(request, timeout=30) as answer:
                return answer.status
        except OSError as e:
            self.last_error = e
            return None

    def read(self, path):
        with urllib.request.urlopen(self.base + path, timeout=ANSWER_SECONDS) as answer:
            return answer.read()

    def must(self, method, path, body=None, to=None):
        if self.call(method, path, body, to) is None:
            raise Failure(f"WebDAV {method} {path}: {self.last_error}")
