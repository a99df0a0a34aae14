"""The Grafana dashboard. Its first screen answers "could I restore, and how far back?"; below, folded, is a panel for each
metric of the table.

Grafana's classic model, which every version from 8 on imports. The data source is chosen on the dashboard."""

from metrics import SECTIONS, Metric

DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
# Milliseconds since 1970, of a TSO.
MOMENT = "/ 262144"
AGE = "/ 262144 / 1000"
JOB = '{job=~"$job"}'
# How Grafana names the units of the table, as values and per second; others are plain numbers.
UNITS = {"seconds": ("s", "percentunit"), "TSO": ("s", "s"), "unix time": ("s", "s"), "bytes": ("bytes", "binBps")}
GREEN, ORANGE, RED = "green", "orange", "red"


def panel(kind, title, description, queries, unit, steps=((None, GREEN),), options=None, custom=None, **defaults):
    """`queries`: expression and legend of each. `steps`: from which value on which colour."""
    return {
        "type": kind,
        "title": title,
        "description": description,
        "datasource": DATASOURCE,
        "fieldConfig": {
            "defaults": {
                "unit": unit,
                "color": {"mode": "palette-classic" if kind == "timeseries" else "thresholds"},
                "thresholds": {"mode": "absolute", "steps": [{"value": value, "color": color} for value, color in steps]},
                "custom": custom or {},
                **defaults,
            },
            "overrides": [],
        },
        "options": options or {},
        "targets": [
            {
                "refId": chr(ord("A") + at), "datasource": DATASOURCE, "editorMode": "code", "expr": expression, "legendFormat": legend,
                "instant": kind == "stat", "range": kind != "stat",
            }
            for at, (expression, legend) in enumerate(queries)
        ],
    }


def figure(title, description, expression, unit, steps=((None, GREEN),), legend="{{task}}", text="auto", **defaults):
    options = {
        "reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False},
        "colorMode": "value", "graphMode": "none", "justifyMode": "auto", "orientation": "auto", "textMode": text, "wideLayout": True,
        "showPercentChange": False, "percentChangeColorMode": "standard",
    }
    return panel("stat", title, description, [(expression, legend)], unit, steps, options, **defaults)


def curve(title, description, queries, unit, **defaults):
    options = {
        "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    custom = {"drawStyle": "line", "lineWidth": 1, "fillOpacity": 10, "showPoints": "never", "spanNulls": False}
    return panel("timeseries", title, description, queries, unit, options=options, custom=custom, **defaults)


def by_task(metric, which="max"):
    return f"{which} by (task) ({metric}{JOB})"


def first_screen():
    """Rows of panels, each with its width; the height of the row stands before them."""
    begin, end = by_task("tikv_pitr_recoverable_from_ts"), f"({by_task('tikv_pitr_coordinator_checkpoint_ts')} > 0)"
    # By the clock, as the alert has it: what a sidecar tells stands still while its task is paused or fails.
    told, finished = by_task("tikv_pitr_checkpoint_lag_seconds"), 'tikv_pitr_store_state{job=~"$job",state="finished"}'
    lag, interval = f"(time() - {end} {AGE} or {told}) unless on (task) {finished} == 1", f"2 * max(tikv_pitr_flush_interval_seconds{JOB})"
    proof = f"max by (task, outcome) (tikv_pitr_last_proof_ts{JOB})"
    unserved = 'tikv_pitr_store_state{job=~"$job",state="no_sidecar"}'
    # Nothing, and no reassuring 0, where no sidecar is scraped.
    none = f"0 * max(tikv_pitr_tasks{JOB})"
    need = [(None, GREEN), (1, RED)]
    return [
        (4, [
            (6, figure("Restorable from", "The earliest point in time to which the archive can be restored.",
                       f"{begin} {MOMENT}", "dateTimeAsIso")),
            (6, figure("Restorable to", "The checkpoint: every change up to this time is in the archive.",
                       f"{end} {MOMENT}", "dateTimeAsIso")),
            (6, figure("Recovery window", "The time between the earliest and the latest restorable point in time.",
                       f"({end} - {begin}) {AGE}", "s")),
            (6, figure("Data at risk", "How far the archive is behind the cluster. Red: more than 10 minutes.",
                       lag, "s", [(None, GREEN), (360, ORANGE), (600, RED)], noValue="no task")),
        ]),
        (4, [
            (6, figure("Last check", "Age and outcome of the last check of the archive by `gaps`, `verify data` or `restore point`.",
                       f"time() - {proof} {AGE}", "s", [(None, GREEN), (86400, ORANGE)], "{{task}}: {{outcome}}", "value_and_name",
                       noValue="never")),
            (5, figure("GC margin", "How far GC is behind the checkpoint. If negative, GC may have removed history that is not archived yet.",
                       f"{by_task('tikv_pitr_gc_margin_seconds', 'min')} < 1e9", "s", [(None, RED), (0, GREEN)], noValue="no GC yet")),
            (3, figure("Tasks", "Registered tasks. 0 means that nothing is captured.",
                       f"max(tikv_pitr_tasks{JOB})", "none", [(None, RED), (1, GREEN)], "tasks")),
            (5, figure("Paused or failed tasks", "These tasks capture no changes.",
                       f"count({by_task('tikv_log_backup_task_status')} > 0) or {none}", "none", need, "tasks")),
            (5, figure("Stores without a sidecar", "Another sidecar has to capture their changes.",
                       f"count(max by (store) ({unserved}) > 0) or {none}", "none", need, "stores")),
        ]),
        (9, [
            (6, figure("Firing alerts", "Each alert has a runbook in docs/alerts.md.",
                       'max by (alertname, task) (ALERTS{alertname=~"TikvPitr.*",alertstate="firing"})', "none", [(None, RED)],
                       "{{alertname}} {{task}}", "name", noValue="none")),
            (9, curve("Lag", "How far the archive is behind the cluster. It should stay below two flush intervals.",
                      [(lag, "{{task}}"), (interval, "two intervals")], "s", min=0)),
            (9, curve("Memory budget usage", "Approaches 100 % when the storage does not keep up with the writes. Changes then spill to disk.",
                      [(f"tikv_log_backup_heap_memory{JOB} / tikv_pitr_memory_budget_bytes{JOB}", "{{instance}}")],
                      "percentunit", min=0, max=1)),
        ]),
    ]


def of_metric(metric: Metric):
    """The panel of one metric: counters per second, histograms by their 99th percentile, moments as the time since then."""
    # The variables list only sidecars, and other processes serve these.
    is_of_sidecar = not metric.name.startswith(("tikv_pitr_copy_", "tikv_pitr_standby_"))
    chosen = f'{metric.name}{{job=~"$job",instance=~"$instance"}}' if is_of_sidecar else metric.name
    legend = " ".join(f"{{{{{label}}}}}" for label in ("instance", *metric.labels))
    unit, rate = UNITS.get(metric.unit, ("short", "cps"))
    title = metric.name.removeprefix("tikv_").removeprefix("log_backup_").removeprefix("pitr_").replace("_", " ")
    if metric.kind == "counter":
        expression, unit = f"rate({chosen}[$__rate_interval])", rate
    elif metric.kind == "histogram":
        buckets = chosen.replace("{", "_bucket{", 1)
        labels = ", ".join(("le", "instance", *metric.labels))
        expression, title = f"histogram_quantile(0.99, sum by ({labels}) (rate({buckets}[$__rate_interval])))", f"{title}, 99th percentile"
    elif metric.unit == "TSO":
        expression, title = f"time() - ({chosen} > 0) {AGE}", f"{title}, time since"
    elif metric.unit == "unix time":
        expression, title = f"{chosen} - time()", f"{title}, time until"
    else:
        expression = chosen
    return curve(title, f"`{metric.name}`: {metric.meaning}", [(expression, legend)], unit)


def placed(rows, y):
    """Panels with their places, from the line `y` on."""
    for height, panels in rows:
        x = 0
        for width, made in panels:
            yield {**made, "gridPos": {"x": x, "y": y, "w": width, "h": height}}
            x += width
        y += height


def variable(name, label, **more):
    return {"name": name, "label": label, "hide": 0, "skipUrlSync": False, **more}


def choice(name, label, query):
    """Values of a label, all of them at first."""
    asked = {"query": query, "refId": f"PrometheusVariableQueryEditor-{name}"}
    everything = {"selected": True, "text": ["All"], "value": ["$__all"]}
    return variable(
        name, label, type="query", datasource=DATASOURCE, definition=query, query=asked, refresh=2, sort=1, regex="",
        includeAll=True, multi=True, current=everything, options=[],
    )


def dashboard():
    panels = list(placed(first_screen(), 0))
    y = sum(height for height, _ in first_screen())
    for title, metrics in SECTIONS.items():
        each = [(8, of_metric(metric)) for metric in metrics]
        inside = placed([(7, each[at:at + 3]) for at in range(0, len(each), 3)], y + 1)
        panels.append({
            "type": "row", "title": title, "collapsed": True, "gridPos": {"x": 0, "y": y, "w": 24, "h": 1}, "panels": list(inside),
        })
        y += 1
    for number, each in enumerate((part for top in panels for part in (top, *top.get("panels", ()))), 1):
        each["id"] = number
    return {
        "uid": "tikv-pitr", "title": "tikv-pitr", "description": "Recovery window and backup health of a TiKV cluster", "tags": ["tikv", "backup"],
        "schemaVersion": 39, "version": 1, "id": None, "editable": True, "graphTooltip": 1, "timezone": "browser", "refresh": "30s",
        "time": {"from": "now-6h", "to": "now"}, "timepicker": {}, "annotations": {"list": []}, "links": [],
        "templating": {"list": [
            variable("datasource", "Data source", type="datasource", query="prometheus", refresh=1, regex="", options=[],
                     includeAll=False, multi=False),
            choice("job", "Cluster (job)", "label_values(tikv_log_backup_enabled, job)"),
            choice("instance", "Sidecar", 'label_values(tikv_log_backup_enabled{job=~"$job"}, instance)'),
        ]},
        "panels": panels,
    }
