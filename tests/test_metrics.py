"""The table of metrics has every metric of the sources, with its labels, and no other; what comes from it is written anew; each
alert has its section. Read from the sources: what a running sidecar says is compared by tests/interop/prometheus/against_prometheus.py."""

import json
import pathlib
import re
import sys
import unittest

ROOT = pathlib.Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "deploy" / "monitoring"))
import write  # noqa: E402

OBSERVER = ROOT / "core" / "env" / "src" / "metrics.rs"
SIDECAR = ROOT / "sidecar" / "daemon" / "src" / "admin" / "metrics.rs"
# Labels of the metrics that these functions of the observer make.
LABELS = {"stages": {"stage"}, "counters": {"type"}, "gauges": {"task"}, "float_gauges": {"task"}}
PREFIXES = {"log": "tikv_log_backup_", "own": "tikv_pitr_"}


def code(path):
    return path.read_text().split("#[cfg(test)]")[0]


def served():
    """Names and labels, as the sources declare them."""
    found = {}
    for family, kind, name in re.findall(r'\b(log|own)\s*\.(\w+)\(\s*"(\w+)"', code(OBSERVER)):
        found[PREFIXES[family] + name] = LABELS.get(kind, set())
    labelled = "".join(code(SIDECAR.with_name(f"{kind}metrics.rs")) for kind in ("", "health_", "import_", "long_term_"))
    # A list of labels follows the help text of those that have any.
    for name, labels in re.findall(r'"(tikv_\w+)",\s*"[^"]*",?\s*\)?,?\s*(?:&\[([^\]]*)\])?', labelled):
        found[name] = set(re.findall(r'"(\w+)"', labels))
    for name in re.findall(r'"(tikv_\w+)"', code(SIDECAR.with_name("copy_metrics.rs"))):
        found[name] = {"copy"}
    standby = code(SIDECAR.with_name("standby_metrics.rs"))
    for name in re.findall(r'\(\s*(?:&registry,\s*)?"(?:tikv_pitr_standby_)?(\w+)",\s*"[^"]*\."', standby):
        found[f"tikv_pitr_standby_{name}"] = {"phase"} & {name}
    return found


class Metrics(unittest.TestCase):
    def test_the_table_has_every_metric_with_its_labels_and_no_other(self):
        declared = {metric.name: set(metric.labels) for metrics in write.SECTIONS.values() for metric in metrics}
        self.assertGreater(len(served()), 30)
        self.assertEqual(declared, served())

    def test_the_page_and_the_dashboard_are_as_the_table_has_them(self):
        for path, text in write.written().items():
            self.assertEqual(path.read_text(), text, f"run deploy/monitoring/write.py: {path.name} is old")

    def test_each_alert_leads_to_its_section_and_each_section_has_an_alert(self):
        rules = (ROOT / "deploy" / "monitoring" / "alerts.yml").read_text()
        alerts = re.findall(r"- alert: (\w+).*?runbook_url: (\S+)", rules, re.S)
        self.assertEqual([link for _, link in alerts], [f"docs/alerts.md#{name.lower()}" for name, _ in alerts])
        self.assertLessEqual(len(alerts), 10)
        sections = re.findall(r"^## (TikvPitr\w+)$", (ROOT / "docs" / "alerts.md").read_text(), re.M)
        self.assertEqual(sections, list(dict.fromkeys(name for name, _ in alerts)))

    def test_the_first_screen_is_one_and_no_data_source_is_wired_in(self):
        made = write.dashboard()
        first = [panel for panel in made["panels"] if panel["type"] != "row"]
        self.assertLessEqual(len(first), 12)
        self.assertTrue(all(panel["fieldConfig"]["defaults"]["unit"] for panel in first))
        text = write.written()[write.DASHBOARD]
        self.assertEqual(set(re.findall(r'"uid": "([^"]*)"', text)), {"${datasource}", "tikv-pitr"})

    def test_the_dashboard_for_grafana_7_has_the_same_queries_and_colors_in_the_older_model(self) -> None:
        current, old = (write.written()[path] for path in (write.DASHBOARD, write.GRAFANA_7_DASHBOARD))
        queries = re.compile(r'"expr": "(?:[^"\\]|\\.)*"')
        self.assertEqual(queries.findall(old), queries.findall(current))
        self.assertEqual(set(re.findall(r'"datasource": ([^,]*)', old)), {'"${datasource}"'})
        protected = json.loads(old)["panels"][0]["fieldConfig"]["defaults"]
        self.assertEqual([(each["value"], each["text"]) for each in protected["mappings"]], [("-1", "no process responds"), ("0", "no"), ("1", "yes")])
        self.assertEqual([(each["value"], each["color"]) for each in protected["thresholds"]["steps"][:3]], [(None, "red"), (0, "red"), (1, "green")])


if __name__ == "__main__":
    unittest.main()
