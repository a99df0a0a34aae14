"""The alerts and the dashboard on a real Prometheus: each alert by promtool, and for real where its fault can be staged soon;
a healthy cluster, in which every query finds its series and nothing fires."""

import base64
import hashlib
import json
import math
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest
import urllib.parse

from harness.import_service import Driver, Worker, data_answers
from harness.parts import Cluster
from harness.ports import free_port
from harness.standby import Standby
from harness.txn_client import TxnClient
from harness.workplace import ROOT, TARGET, Workplace, end, wait_until
from interop.launchers.certificates import Plain, Tls
from interop.launchers.fleet import Fleet, http
from interop.launchers.programs import program
from interop.launchers.tikv_stores import TikvCluster, server

MONITORING = ROOT / "deploy" / "monitoring"
sys.path.insert(0, str(MONITORING))
from dashboard import dashboard  # noqa: E402
from metrics import SECTIONS  # noqa: E402
from panels import ROWS  # noqa: E402

RULES = MONITORING / "alerts.yml"
JOB = "tikv-pitr"
DAY = 86400
SECOND = 262144 * 1000
TABLE = {metric.name: metric for metrics in SECTIONS.values() for metric in metrics}
REACHED, INTERVAL = 'tikv_pitr_coordinator_checkpoint_ts{task="t"}', "tikv_pitr_flush_interval_seconds"
PROOF = 'tikv_pitr_last_proof_ts{{task="t",outcome="{}"}}'
PROTECTED, WARNING = 'tikv_pitr_protected{{task="t",cause="{}"}}', 'tikv_pitr_warning{{task="t",cause="{}"}}'
# When a case is judged, in minutes.
AT = 120


def behind(seconds):
    """A checkpoint that moves, always so far behind the clock."""
    return f"{-seconds * SECOND}+{60 * SECOND}x{AT}"


Series = dict[str, str]
# For each alert: series with which it fires, and series with which it does not, in promtool's notation. Time begins at 0 there, so a
# moment long ago is below 0.
CASES: dict[str, list[tuple[Series, Series]]] = {
    "TikvPitrNotProtected": [
        ({PROTECTED.format("inexact"): "0"}, {PROTECTED.format("pinned"): "1"}),
        ({'tikv_pitr_protected{cause="no_task"}': "0"}, {PROTECTED.format("none"): "1"}),
    ],
    # Of two clusters in one job, one loses all its processes.
    "TikvPitrNobody": [(
        {'tikv_pitr_cluster{cluster_id="1"}': "1x30", 'tikv_pitr_cluster{cluster_id="2"}': "1"},
        {'tikv_pitr_cluster{cluster_id="1"}': "1", 'tikv_pitr_cluster{cluster_id="2"}': "1"},
    )],
    "TikvPitrStoreDown": [({WARNING.format("stores_down"): "1"}, {PROTECTED.format("stores_down"): "0"})],
    "TikvPitrGcAhead": [({'tikv_pitr_gc_margin_seconds{task="t"}': "-1"}, {'tikv_pitr_gc_margin_seconds{task="t"}': "0"})],
    "TikvPitrLag": [
        ({REACHED: behind(101), INTERVAL: "5", PROTECTED.format("none"): "1"}, {REACHED: behind(101), INTERVAL: "180", PROTECTED.format("none"): "1"}),
        ({REACHED: behind(451), INTERVAL: "180", PROTECTED.format("none"): "1"}, {REACHED: behind(451), INTERVAL: "5", PROTECTED.format("paused"): "0"}),
    ],
    "TikvPitrNeedsAttention": [
        ({WARNING.format("job_overdue"): "1"}, {WARNING.format("index_repair"): "1"}),
        ({PROOF.format("restored, but not proved"): "7"}, {PROOF.format("restored"): "7"}),
        (
            {'tikv_pitr_recoverable_from_ts{task="t"}': str(-DAY * SECOND)},
            {'tikv_pitr_recoverable_from_ts{task="t"}': str(-DAY * SECOND), PROOF.format("proven"): "0"},
        ),
        ({'tikv_pitr_long_term_verified_ts{task="t"}': str(-31 * DAY * SECOND)}, {'tikv_pitr_long_term_verified_ts{task="t"}': str(-28 * DAY * SECOND)}),
        (
            {'tikv_pitr_restore_seconds{task="t"}': "3601", "tikv_pitr_restore_time_limit_seconds": "3600"},
            {'tikv_pitr_restore_seconds{task="t"}': "3601", "tikv_pitr_restore_time_limit_seconds": "0"},
        ),
        ({"tikv_pitr_gc_driver_stuck": "1"}, {"tikv_pitr_gc_driver_stuck": "0"}),
    ],
    "TikvPitrProcess": [
        ({'up{job="tikv-pitr"}': "0"}, {'up{job="tikv-pitr"}': "1", 'up{job="node"}': "0"}),
        # The job of TiUP.
        ({'up{job="overwritten-cluster",instance="a:20190"}': "0"}, {'up{job="overwritten-cluster",instance="pushgateway:9091"}': "0"}),
        (
            {"tikv_log_backup_heap_memory": "91", "tikv_pitr_memory_budget_bytes": "100"},
            {"tikv_log_backup_heap_memory": "90", "tikv_pitr_memory_budget_bytes": "100"},
        ),
        (
            {"tikv_pitr_temp_files_bytes": "1", "tikv_pitr_temp_files_quota_bytes": "100", "tikv_pitr_temp_disk_free_bytes": "1000"},
            {"tikv_pitr_temp_files_bytes": "0", "tikv_pitr_temp_files_quota_bytes": "0", "tikv_pitr_temp_disk_free_bytes": "99000000"},
        ),
        ({"tikv_pitr_certificate_expiry_timestamp_seconds": str(13 * DAY)}, {"tikv_pitr_certificate_expiry_timestamp_seconds": str(15 * DAY)}),
        ({"tikv_pitr_certificate_files_unusable": "1"}, {"tikv_pitr_certificate_files_unusable": "0"}),
    ],
    "TikvPitrCopy": [
        ({'tikv_pitr_copy_lag_seconds{copy="c"}': "1000"}, {'tikv_pitr_copy_lag_seconds{copy="c"}': "400"}),
        ({'tikv_pitr_copy_failures{copy="c"}': "1"}, {'tikv_pitr_copy_failures{copy="c"}': "0"}),
    ],
    "TikvPitrStandbyBehind": [
        (
            {"tikv_pitr_standby_lag_seconds": "601", "tikv_pitr_standby_delay_seconds": "0"},
            {"tikv_pitr_standby_lag_seconds": "4000", "tikv_pitr_standby_delay_seconds": "3600"},
        ),
        ({'tikv_pitr_standby_phase{phase="following"}': "1x30"}, {'tikv_pitr_standby_phase{phase="following"}': "1"}),
        ({'tikv_pitr_standby_phase{phase="blocked"}': "1"}, {'tikv_pitr_standby_phase{phase="blocked"}': "0"}),
    ],
    "TikvPitrStandbyUnusable": [
        ({"tikv_pitr_standby_diverged": "1"}, {"tikv_pitr_standby_diverged": "0"}),
        ({"tikv_pitr_standby_obstacles": "1", "tikv_pitr_standby_position_ts": "1"}, {"tikv_pitr_standby_obstacles": "1"}),
    ],
}
# One character for every 15 s. The processes report a cause, `.` for protected, or nothing; the last line is the cause of the alert.
CAUSES = {"f": "failing", "p": "paused", "l": "loading", ".": "none"}
HISTORIES = {
    "a short pause pages nobody": ("....ppp.....", "            "),
    "neither does a start": ("lll.....", "        "),
    "the cause changes": ("..ffffffppllff......", "      ffppllffff    "),
    "a task is resumed in vain": ("ffffff.fff.....", "    ffffffff   "),
    "the coordinator moves": ("ffffff                ", "            llfff.....", "    ffffffffllfffff   "),
    "processes disagree": ("ffffffff", "ffffffff", "pppppppp", "    ffff"),
}


def case(alert: str, series: Series, fires: bool) -> dict[str, object]:
    """A test of promtool: an alert, as the series that Prometheus makes of it."""
    values = {name: value if "x" in value else f"{value}x{AT}" for name, value in series.items()}
    return {
        "name": f"{alert} {'fires' if fires else 'does not fire'}: {series}",
        "interval": "1m",
        "input_series": [{"series": name, "values": value} for name, value in values.items()],
        "promql_expr_test": [{
            "expr": f'count(ALERTS{{alertname="{alert}",alertstate="firing"}})',
            "eval_time": f"{AT}m",
            "exp_samples": [{"labels": "{}", "value": 1}] if fires else [],
        }],
    }


def history(name: str, processes: list[str], alerts: str) -> dict[str, object]:
    series = [
        {
            "series": f'tikv_pitr_protected{{job="j",instance="{instance}",task="t",cause="{cause}"}}',
            "values": " ".join(str(int(letter == ".")) if reported == letter else "stale" for reported in reports),
        }
        for instance, reports in enumerate(processes) for letter, cause in CAUSES.items()
    ]
    expected = [
        {
            "expr": 'count by (cause) (ALERTS{alertname="TikvPitrNotProtected",alertstate="firing"})',
            "eval_time": f"{15 * step}s",
            "exp_samples": [] if letter == " " else [{"labels": f'{{cause="{CAUSES[letter]}"}}', "value": 1}],
        }
        for step, letter in enumerate(alerts)
    ]
    return {"name": name, "interval": "15s", "input_series": series, "promql_expr_test": expected}


class Workshop(unittest.TestCase):
    peer = "prometheus"

    def setUp(self):
        self.prometheus = pathlib.Path(program("prometheus"))
        folder = tempfile.mkdtemp(prefix="tikv-pitr-interop-")
        self.place = Workplace(folder)
        self.addCleanup(shutil.rmtree, folder)
        self.addCleanup(self.place.stop_all)


class Rules(Workshop):
    def run_promtool(self, tests: list[dict[str, object]], interval: str) -> None:
        # JSON is YAML too.
        file = self.place.path("cases.yml")
        file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": interval, "tests": tests}))
        self.place.run(self.prometheus.with_name("promtool"), "test", "rules", file)

    def test_each_alert_fires_for_its_fault_and_not_without_it(self) -> None:
        self.place.run(self.prometheus.with_name("promtool"), "check", "rules", RULES)
        self.run_promtool([case(alert, series, series is pair[0]) for alert, pairs in CASES.items() for pair in pairs for series in pair], "5m")
        self.assertEqual(list(CASES), re.findall(r"- alert: (\w+)", RULES.read_text()))
        # TiUP replaces these with the name of its cluster.
        self.assertNotRegex(RULES.read_text(), r"env: |cluster: \S*,")

    def test_an_unprotected_task_has_one_alert_until_it_is_protected(self) -> None:
        self.run_promtool([history(name, processes, alerts) for name, (*processes, alerts) in HISTORIES.items()], "15s")


class Dashboard(unittest.TestCase):
    peer = "prometheus"

    def test_grafana_knows_all_that_it_asks_for(self):
        read = subprocess.run([program("grafana"), MONITORING / "dashboard.json"], capture_output=True, text=True)
        self.assertEqual((read.returncode, read.stderr), (0, ""))


class Scraped(Workshop):
    """A cluster whose sidecars a Prometheus asks every second."""

    def begin(self, stores, security=Plain, **more):
        self.fleet = Fleet(self.place, stores=stores, flush="1s", fronts=False, security=security, **more)
        self.fleet.pd_server.start()
        self.fleet.start_stores()
        self.start_prometheus(self.fleet.status, security)

    def start_prometheus(self, targets, security=Plain):
        rules = self.place.path("alerts.yml")
        # Without the patience that keeps an operator's night quiet.
        rules.write_text(re.sub(r"\n +(for|interval): .*", "", RULES.read_text()).replace("[75s:15s]", "[5s:1s]").replace("[30s]", "[2s]"))
        scraped = {"job_name": JOB, "scheme": security.scheme, "static_configs": [{"targets": targets}]}
        if security is not Plain:
            # Copies, for a test that spoils the sidecar's.
            own = shutil.copytree(security.folder, self.place.path("prometheus-tls"))
            ca, cert, key = (str(own / name) for name in ("ca.pem", "cert.pem", "key.pem"))
            scraped["tls_config"] = {"ca_file": ca, "cert_file": cert, "key_file": key}
        self.other_targets = self.place.path("targets.json")
        others = {"job_name": "others", "file_sd_configs": [{"files": [str(self.other_targets)], "refresh_interval": "1s"}]}
        config = self.place.path("prometheus.yml")
        config.write_text(json.dumps({
            "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(rules)], "scrape_configs": [scraped, others],
        }))
        self.addr = f"127.0.0.1:{free_port()}"
        self.place.spawn(
            "prometheus", self.prometheus, f"--config.file={config}", f"--storage.tsdb.path={self.place.path('tsdb')}",
            f"--web.listen-address={self.addr}",
        )
        wait_until("Prometheus is ready", 30, lambda: self.answers("/-/ready"))

    def answers(self, path):
        try:
            return http(f"http://{self.addr}{path}")
        except OSError:
            return None

    def query(self, expression):
        answer = http(f"http://{self.addr}/api/v1/query?{urllib.parse.urlencode({'query': expression})}")
        return json.loads(answer)["data"]["result"]

    def values(self, target):
        query = target["expr"].replace("$__rate_interval", "5m").replace("$job", JOB).replace("$instance", ".*")
        return [float(series["value"][1]) for series in self.query(query)]

    def panel(self, title):
        (panel,) = (panel for panel in dashboard()["panels"] if panel["title"] == title)
        return max(self.values(panel["targets"][0]), default=None)

    def wait_for_panel(self, title, expected):
        wait_until(f"{title} shows {expected}", 300, lambda: self.panel(title) == expected)

    def assert_panels_have_data(self, rows):
        """Every query of the first screen and of these rows returns numbers."""
        tops = [panel for panel in dashboard()["panels"] if panel["type"] != "row" or panel["title"] in rows]
        empty = [target for top in tops for panel in top.get("panels", [top]) for target in panel["targets"]]
        for _ in range(120):
            empty = [target for target in empty if not all(map(math.isfinite, self.values(target) or [math.nan]))]
            if not empty:
                return
            time.sleep(1)
        self.fail(f"no data: {[target['expr'] for target in empty]}")

    def firing(self):
        """The summary of each alert that fires, by its cause, or by its name if it has none."""
        alerts = json.loads(http(f"http://{self.addr}/api/v1/alerts"))["data"]["alerts"]
        return {alert["labels"].get("cause") or alert["labels"]["alertname"].removeprefix("TikvPitr"): alert["annotations"]["summary"] for alert in alerts}

    def wait_for(self, *alerts, seconds=120):
        def all_fire():
            self.seen = self.firing()
            return set(alerts) <= set(self.seen)

        try:
            wait_until(f"{alerts} fire", seconds, all_fire)
        except Exception as failure:
            raise AssertionError(f"{failure}; these do: {self.seen}") from failure
        for summary in self.seen.values():
            self.assertNotRegex(summary, r"error|no value|task  |\{\{")

    def log_start(self, task, *flags):
        archive = self.place.path(f"archive-{task}")
        self.place.tikv_pitr("log", "start", "-u", self.fleet.pd, "--task-name", task, "-s", f"local://{archive}", *flags, *self.fleet.security.flags)
        return archive

    def exported(self, at=0):
        """What a sidecar says: the kind and the labels of each metric."""
        return self.kinds_in(http(f"{self.fleet.security.scheme}://{self.fleet.status[at]}/metrics", context=self.fleet.security.context))

    @staticmethod
    def kinds_in(text):
        kinds = dict(re.findall(r"^# TYPE (\w+) (\w+)$", text, re.M))
        labels = {name: set() for name in kinds}
        for series, named in re.findall(r"^(\w+)(?:\{(.*)\})? [^ ]+$", text, re.M):
            name = series if series in kinds else re.sub(r"_(bucket|sum|count)$", "", series)
            labels[name] |= set(re.findall(r'(\w+)="', named)) - {"le"}
        return {name: (kind, labels[name]) for name, kind in kinds.items()}


class Healthy(Scraped):
    NEW = ("openssl", "req", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=test")

    def found_authority(self):
        """Where `Tls` looks for a triple before it makes one."""
        self.tls = self.place.path("tls")
        self.tls.mkdir()
        self.place.run(*self.NEW, "-x509", "-addext", "keyUsage=keyCertSign", "-days", 30, "-keyout", self.tls / "ca.key", "-out", self.tls / "ca.pem")

    def issue(self, days):
        """A certificate that ends then."""
        asked, names = self.tls / "asked", self.tls / "names"
        names.write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth\n")
        self.place.run(*self.NEW, "-keyout", self.tls / "key.pem", "-out", asked)
        self.place.run(
            "openssl", "x509", "-req", "-in", asked, "-CA", self.tls / "ca.pem", "-CAkey", self.tls / "ca.key", "-CAcreateserial",
            "-days", days, "-extfile", names, "-out", self.tls / "cert.pem",
        )

    def test_every_metric_is_in_the_table_and_every_query_finds_its_series(self):
        self.found_authority()
        self.issue(days=10)
        self.begin(1, Tls(self.place))
        self.fleet.start_sidecar(0)
        # What an archive costs is measured once its log is an hour long.
        archive = self.log_start("daily", "--start-ts=-2h")
        self.fleet.wait_running("daily")
        self.fleet.wait_checkpoint("daily", self.fleet.now())
        wait_until("the archive's cost is measured", 90, (archive / "tikv-pitr/cost.json").exists)
        end(self.fleet.sidecars[0], signal.SIGTERM)
        self.place.tikv_pitr("gaps", "-s", f"local://{archive}")
        self.place.tikv_pitr("verify", "restore", "-s", f"local://{archive}")
        self.place.tikv_pitr("keep", "audit", "--only", "-s", f"local://{archive}")
        self.fleet.lines += f'\nstorage.url = "local://{archive}"\ncopy.url = "local://{self.place.path("copy")}"'
        # It looks for the last proof when it begins.
        self.fleet.start_sidecar(0)

        follower = f"127.0.0.1:{free_port()}"
        standby = Standby(self.place, Cluster(self.place, "standby").start(), f"local://{archive}")
        standby.follow("--status-addr", follower)
        standby.wait_for(1)
        worker = Worker(self.place, "--restore-to", f"rocksdb:{self.place.path('db')}")
        data_answers(Driver(self.place, worker.address))
        self.other_targets.write_text(json.dumps([{"targets": [follower, worker.status]}]))

        declared = {name: (metric.kind, set(metric.labels)) for name, metric in TABLE.items()}
        # A healthy cluster has no series of it.
        warning = {"tikv_pitr_warning": declared["tikv_pitr_warning"]}

        def complete():
            self.said = warning | self.kinds_in(worker.metrics()) | self.exported() | self.kinds_in(http(f"http://{follower}/metrics"))
            return set(self.said) >= set(declared)

        self.fleet.wait_running("daily")
        wait_until("all metrics have a value", 40, complete)
        self.assertEqual(self.said, declared)

        made = dashboard()
        panels = [part for panel in made["panels"] for part in (panel, *panel.get("panels", ()))]
        queries = {target["expr"]: panel for panel in panels for target in panel.get("targets", ())}
        rules = re.findall(r"expr: (?:>-)?(.*?)\n +(?:for|labels):", RULES.read_text(), re.S)
        for query in (*queries, *rules):
            for name, matchers in re.findall(r"\b(tikv_\w+)(?:\{([^}]*)\})?", query):
                kind, labels = self.said[re.sub(r"_sum$", "", name)]
                self.assertEqual(name.endswith("_sum"), kind == "histogram", query)
                self.assertLessEqual(set(re.findall(r"(\w+)[=!]", matchers)), labels | {"job", "instance"}, query)
        self.wait_for("certificate_expires")
        self.assert_panels_have_data(ROWS)
        broken = {"failing", "no_task", "GcAhead", "check_failed", "refused", "earlier_loss", "Nobody"}
        self.assertFalse(broken & set(self.firing()))

        (self.tls / "cert.pem").write_text("half a file")
        self.wait_for("certificate_files")
        self.issue(days=20)
        wait_until("the new certificate ends both alerts", 40, lambda: not {"certificate_expires", "certificate_files"} & set(self.firing()))


class WithTikv(Scraped):
    peer = "tikv"

    def check(self, own_log_backup, row):
        server()
        cluster, status = TikvCluster(self.place, "source", own_log_backup=own_log_backup).start(), f"127.0.0.1:{free_port()}"
        self.start_prometheus([status])
        flags = ["-u", cluster.pd, "-s", self.place.path("archive"), "--status-addr", status, "--set", "log-backup.max-flush-interval=10s"]
        # The panel of long-term states has data only with a policy.
        flags += ["--retention", "7d", "--keep-monthly", "1"]
        serve = self.place.spawn("serve", TARGET / "tikv-pitr", "serve", *flags, *([] if own_log_backup else ["--store-address", cluster.store]))
        self.wait_for_panel("Protected", 1)
        self.assert_panels_have_data(["Archive and coordinator", row])
        for verb, protected, finding in ("pause", 0, 2), ("resume", 1, 0):
            self.place.tikv_pitr("log", verb, "-u", cluster.pd, "--task-name", "pitr")
            self.wait_for_panel("Protected", protected)
            self.wait_for_panel("What is wrong", finding)
        end(serve, signal.SIGKILL)
        self.wait_for_panel("Protected", -1)

    def test_the_dashboard_with_a_sidecar(self):
        self.check(False, "Sidecars")

    def test_the_dashboard_with_the_log_of_tikv(self):
        self.check(True, "TiKV's own log")


class Faults(Scraped):
    def write(self, client, *keys, size=9):
        for key in keys:
            txn = client.begin()
            txn.prewrite(key.encode(), os.urandom(size), key.encode())
            txn.commit([key.encode()])

    def test_alerts_fire_for_real_faults(self):
        self.begin(2, lines='memory-budget = "32MiB"\ntemp-file-quota = "16MiB"\n[gc-driver]\nenable = true\nrun-interval = "1s"\n')
        self.wait_for("down", "Nobody")
        self.fleet.start_sidecar(0)
        self.wait_for("no_task")

        archives = {task: self.log_start(task, "--prefix", task) for task in ("away", "damaged", "holed", "old")}
        self.wait_for("no_sidecar")
        client = TxnClient(self.fleet.pd)
        self.write(client, *(f"{task}-1" for task in archives))
        for task in archives:
            self.fleet.wait_checkpoint(task, self.fleet.now())
        self.place.tikv_pitr("log", "pause", "-u", self.fleet.pd, "--task-name", "old")
        self.wait_for("paused")

        # A file where a folder was takes nothing. What is written fills memory and disk, and no more: the rest would be given back.
        metas, kept = archives["away"] / "v1" / "backupmeta", self.place.path("kept")
        metas.rename(kept)
        metas.touch()
        self.write(client, *(f"away-{at}" for at in range(45)), size=1 << 20)
        self.wait_for("failing", "memory", "disk")
        client.ask_pd("UpdateGCSafePoint", safe_point=client.now())
        self.wait_for("GcAhead")

        end(self.fleet.sidecars[0], signal.SIGTERM)
        metas.unlink()
        kept.rename(metas)
        # All of them, because no meta refers to the file of a failed flush. The values are random, so a fixed byte might change nothing.
        for log in archives["damaged"].rglob("*.log"):
            log.write_bytes(bytes(byte ^ 1 for byte in log.read_bytes()))
        # The flush that brought the change: an empty one is not missed.
        max(archives["holed"].rglob("*.meta"), key=lambda meta: meta.stat().st_size).unlink()
        found = range(1, 64)
        self.place.tikv_pitr("verify", "data", "-s", f"local://{archives['damaged']}", ends=found)
        self.place.tikv_pitr("gaps", "-s", f"local://{archives['holed']}", ends=found)
        catalog = archives["old"] / "tikv-pitr" / "catalog" / "current"
        header, _, stored = catalog.read_bytes()[: -hashlib.sha256().digest_size].partition(b"\n")
        listing = {"verb": "gaps", "at": client.now() - 2 * DAY * SECOND, "until": 0, "outcome": "proven"}
        changed = header + b"\n" + json.dumps(json.loads(stored) | {"evidence": {"listing": listing}}).encode()
        catalog.write_bytes(changed + hashlib.sha256(changed).digest())
        self.fleet.start_sidecar(0)
        self.wait_for("unchecked")
        # The missing sidecar stays the first cause. Whether `serve` has already taken a snapshot decides how the damage is reported.
        wait_until("the damage is reported", 300, lambda: {"check_failed", "earlier_loss"} & set(self.firing()))
        # GC is a TiDB's own, once there is one.
        key, value = (base64.b64encode(text).decode() for text in (b"/topology/tidb/10.0.0.1:4000/info", b"{}"))
        self.fleet.etcd("kv/put", {"key": key, "value": value})
        self.wait_for("gc_stuck")


if __name__ == "__main__":
    unittest.main()
