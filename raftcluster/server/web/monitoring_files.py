"""The core's alert rules for Prometheus and its dashboard for Grafana. `assembly` adds those of the mail features."""

import json
import textwrap
from collections.abc import Sequence
from importlib.resources import files
from typing import Final

from raftcluster.codec import Value
from raftcluster.internal.reporting.panels import Figure, Plot, latency_plot, now

_RULE_INDENT: Final = " " * 6
_RULES_PLACEHOLDER: Final = f"{_RULE_INDENT}# The rules of the extensions go here.\n"

_SOURCE: Final = {"type": "prometheus", "uid": "${source}"}
_GOOD: Final = "green"
_FAIR: Final = "orange"
_BAD: Final = "red"
_OF_NODE: Final = f"* on (job, instance) group_left (node) {now('build_info')}"

_FIGURES: Final = (
    Figure("Health", f"max({now('health')})", {0: _GOOD, 1: _FAIR, 2: _BAD}, words=("OK", "Warning", "Critical")),
    Figure("Leader", f"{now('is_leader')} == 1", {0: "text"}, show="name"),
    Figure("Voters that may fail", f"max({now('spare_voters')})", {-1: _BAD, 0: _FAIR, 1: _GOOD}),
    Figure("Alarms", f"count(count by (alarm, subject) ({now('alarm')})) or vector(0)", {0: _GOOD, 1: _FAIR}),
    Figure("Certificate days", f"min({now('certificate_remaining_seconds')}) / 86400", {0: _BAD, 21: _GOOD}),
)
_PLOTS: Final = (
    Plot("Linked members", f"sum by (node) ({now('member_linked')})", "short"),
    Plot("Round trips", now("member_round_trip_seconds"), "s", "{{node}} to {{member}}"),
    Plot("Entries behind the leader", f"max by (member) ({now('member_lag_entries')})", "short", "{{member}}"),
    Plot("Elections in 15 minutes", f"changes({now('term')}[15m])", "short"),
    Plot("Alarms over time", f"max by (alarm, subject) ({now('alarm')})", "short", "{{alarm}} {{subject}}"),
    Plot("Free disk space", now("disk_free_bytes"), "bytes"),
    Plot("CPU", f"rate(process_cpu_seconds_total[$__rate_interval]) {_OF_NODE}", "percentunit"),
    Plot("Memory", f"process_resident_memory_bytes {_OF_NODE}", "bytes"),
    latency_plot("Time to answer a command", "command_duration_seconds"),
    latency_plot("Time to sync the log", "log_fsync_duration_seconds"),
    latency_plot("Time to apply an entry", "apply_duration_seconds"),
)


def rules_with(added: Sequence[str]) -> str:
    """Return the rule file including the `added` rules. Each string in `added` is a YAML list."""
    core = (files("raftcluster.server.web") / "rules.yml").read_text("utf-8")
    return core.replace(_RULES_PLACEHOLDER, textwrap.indent("\n".join(added), _RULE_INDENT))


def dashboard_with(added_figures: Sequence[Figure], first_plots: Sequence[Plot], last_plots: Sequence[Plot]) -> str:
    """Return the dashboard as JSON. `added_figures` follow the core's figures, and the given plots surround its own.

    Links to a panel contain its number, so released panels keep their order.
    """
    figures = [_figure(each) for each in (*_FIGURES, *added_figures)]
    plots = [_plot(each) for each in (*first_plots, *_PLOTS, *last_plots)]
    for n, panel in enumerate(figures):
        panel["gridPos"] = {"x": 4 * n, "y": 0, "w": 4, "h": 4}
    for n, panel in enumerate(plots):
        panel["gridPos"] = {"x": 8 * (n % 3), "y": 4 + 7 * (n // 3), "w": 8, "h": 7}
    clusters = {"datasource": _SOURCE, "query": "label_values(raftcluster_health, cluster)", "refresh": 2}
    variables = [
        {"name": "source", "label": "Data source", "type": "datasource", "query": "prometheus"},
        {"name": "cluster", "label": "Cluster", "type": "query", **clusters},
    ]
    document = {
        "uid": "raftcluster",
        "title": "raftcluster",
        "schemaVersion": 39,
        "refresh": "30s",
        "graphTooltip": 1,
        "time": {"from": "now-6h", "to": "now"},
        "templating": {"list": variables},
        "panels": [{"id": n, "datasource": _SOURCE, **panel} for n, panel in enumerate(figures + plots, 1)],
    }
    return json.dumps(document, indent=2) + "\n"


def _figure(figure: Figure) -> dict[str, Value]:
    colours = figure.colours.items()
    steps = [{"value": value if n else None, "color": colour} for n, (value, colour) in enumerate(colours)]
    mapping = {"type": "value", "options": {str(n): {"text": word} for n, word in enumerate(figure.words)}}
    return {
        "type": "stat",
        "title": figure.title,
        "targets": [{"refId": "A", "expr": figure.query, "instant": True, "legendFormat": "{{node}}"}],
        "options": {
            "textMode": figure.show,
            "graphMode": "none",
            "colorMode": "value",
            "justifyMode": "auto",
            "orientation": "auto",
            "wideLayout": True,
            "showPercentChange": False,
            "percentChangeColorMode": "standard",
            "reduceOptions": {"calcs": ["lastNotNull"]},
        },
        "fieldConfig": {
            "defaults": {"thresholds": {"mode": "absolute", "steps": steps}, "mappings": [mapping]},
            "overrides": [],
        },
    }


def _plot(plot: Plot) -> dict[str, Value]:
    return {
        "type": "timeseries",
        "title": plot.title,
        "targets": [{"refId": "A", "expr": plot.query, "legendFormat": plot.legend}],
        "fieldConfig": {
            "defaults": {"unit": plot.unit, "min": 0, "custom": {"fillOpacity": 8, "showPoints": "never"}},
            "overrides": [],
        },
        "options": {
            "legend": {"showLegend": True, "displayMode": "list", "placement": "bottom", "calcs": []},
            "tooltip": {"mode": "multi", "sort": "desc"},
        },
    }
