"""The Grafana dashboard: the layout of the panels in `panels.py`.

It has Grafana's classic model, which every version from 8 on imports; `for_grafana_7` converts it for the Grafana of TiUP. The data source is
chosen on the dashboard."""

import copy

from panels import FIRST_SCREEN, GREEN, NEUTRAL, ROWS, Chart, Stat

DATASOURCE = {"type": "prometheus", "uid": "${datasource}"}
WIDTH = 24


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


def stat_panel(stat: Stat) -> dict:
    options = {
        "reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False}, "textMode": "name" if stat.unit == "string" else "auto",
        "colorMode": "value", "graphMode": "none", "justifyMode": "auto", "orientation": "auto", "wideLayout": True,
        "showPercentChange": False, "percentChangeColorMode": "standard",
    }
    texts = {str(value): {"text": text, "color": color, "index": index} for index, (value, text, color) in enumerate(stat.texts)}
    mappings = [{"type": "value", "options": texts}] if texts else []
    return panel("stat", stat.title, stat.description, [(stat.query, stat.legend)], stat.unit, stat.steps, options, mappings=mappings)


def chart_panel(chart: Chart) -> dict:
    options = {
        "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True, "calcs": []},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    custom = {"drawStyle": "line", "lineWidth": 1, "fillOpacity": 10, "showPoints": "never", "spanNulls": False}
    return panel("timeseries", chart.title, chart.description, chart.queries.items(), chart.unit, options=options, custom=custom)


def placed(lines: list[list[Stat | Chart]], y: int) -> list[dict]:
    """The panels of each line share its width."""
    panels = []
    for line in lines:
        width, height = WIDTH // len(line), 4 if isinstance(line[0], Stat) else 8
        for index, each in enumerate(line):
            made = stat_panel(each) if isinstance(each, Stat) else chart_panel(each)
            panels.append({**made, "gridPos": {"x": index * width, "y": y, "w": width, "h": height}})
        y += height
    return panels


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
    panels = placed(FIRST_SCREEN, 0)
    y = panels[-1]["gridPos"]["y"] + panels[-1]["gridPos"]["h"]
    for title, charts in ROWS.items():
        inside = placed([charts[at:at + 3] for at in range(0, len(charts), 3)], y + 1)
        panels.append({
            "type": "row", "title": title, "collapsed": True, "gridPos": {"x": 0, "y": y, "w": 24, "h": 1}, "panels": inside,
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
            # Not a metric that TiKV has too: its job would be selected, and its series mixed with ours.
            choice("job", "Cluster (job)", "label_values(tikv_pitr_tasks, job)"),
            choice("instance", "Process", 'label_values(tikv_log_backup_enabled{job=~"$job"}, instance)'),
        ]},
        "panels": panels,
    }


def for_grafana_7(current: dict) -> dict:
    """Grafana 7.5 names a data source by a string, and has an older form of value mappings, which has no colors."""
    old = copy.deepcopy(current) | {"schemaVersion": 27}
    panels = [part for top in old["panels"] for part in (top, *top.get("panels", ())) if part["type"] != "row"]
    for user in (*panels, *old["templating"]["list"]):
        if "datasource" in user:
            user["datasource"] = DATASOURCE["uid"]
    for each in panels:
        for target in each["targets"]:
            del target["datasource"]
        defaults = each["fieldConfig"]["defaults"]
        steps = [(step["value"], step["color"]) for step in defaults["thresholds"]["steps"]]
        if defaults.get("mappings"):
            texts = sorted((int(value), shown["text"], shown["color"]) for value, shown in defaults["mappings"][0]["options"].items())
            defaults["mappings"] = [{"id": at, "type": 1, "value": str(value), "text": text} for at, (value, text, _) in enumerate(texts)]
            # Special values are lower than all ordinary ones, so thresholds can color them.
            special = [(value if at else None, color) for at, (value, _, color) in enumerate(texts)]
            steps = [*special, (texts[-1][0] + 1, steps[0][1]), *steps[1:]]
        defaults["thresholds"]["steps"] = [{"value": value, "color": "blue" if color == NEUTRAL else color} for value, color in steps]
    return old
