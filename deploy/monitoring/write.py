#!/usr/bin/env python3
"""Writes docs/metrics.md from the table of metrics, and the dashboards from the panels."""

import json
import pathlib

from dashboard import dashboard, for_grafana_7
from metrics import SECTIONS

HERE = pathlib.Path(__file__).resolve().parent
PAGE = HERE.parent.parent / "docs" / "metrics.md"
DASHBOARD = HERE / "dashboard.json"
GRAFANA_7_DASHBOARD = HERE / "dashboard-grafana7.json"

HEAD = """\
# Metrics

Every `serve` process exposes Prometheus metrics at `/metrics`. Metrics that start with `tikv_log_backup_` have the same names, labels and buckets as in TiKV's
log backup, so its dashboards work. Metrics specific to this tool start with `tikv_pitr_`. As in TiKV, counters have no `_total` suffix. For alerting rules and
a dashboard, see [alerts](alerts.md).

The series of a task are removed when it is stopped. To convert a TSO to seconds since 1970, use `/ 262144 / 1000`. This page is generated from
`deploy/monitoring/metrics.py` by `deploy/monitoring/write.py`.
"""
NOTES = {
    "Restore worker": "Served with `--restore-addr`, from the first `ImportSST` request on. The partitions of `restore point` are not counted.\n\n",
    "Standby": "Served by `standby follow --status-addr`.\n\n",
    "Certificates": "Available only with TLS.\n\n",
}


def page():
    text = HEAD
    for title, metrics in SECTIONS.items():
        text += f"\n## {title}\n\n{NOTES.get(title, '')}| Name | Type | Unit | Labels | Meaning |\n|---|---|---|---|---|\n"
        for metric in metrics:
            labels = " ".join(f"`{label}`" for label in metric.labels) or "–"
            text += f"| `{metric.name}` | {metric.kind} | {metric.unit} | {labels} | {metric.meaning} |\n"
    return text


def written():
    """Every file with its text."""
    return {
        PAGE: page(),
        DASHBOARD: json.dumps(dashboard(), indent=1, ensure_ascii=False) + "\n",
        GRAFANA_7_DASHBOARD: json.dumps(for_grafana_7(dashboard()), ensure_ascii=False) + "\n",
    }


if __name__ == "__main__":
    for path, text in written().items():
        path.write_text(text)
