"""The greylist's panels on the Grafana dashboard. The alert rules are in rules.yml."""

from typing import Final

from raftcluster.internal.reporting.panels import Figure, Plot, latency_plot, now, rate

RECORDS: Final = Figure("Greylist records", f"max({now('greylist_records')})", {0: "text"})
CHECKS: Final = Plot("Checks", f"sum by (action, reason) ({rate('checks_total')})", "reqps", "{{action}}: {{reason}}")
CHECKS_PER_NODE: Final = Plot("Checks per node", f"sum by (node) ({rate('checks_total')})", "reqps")
CHECK_TIME: Final = latency_plot("Time to answer a check", "greylist_check_duration_seconds")
DEGRADED_CHECKS: Final = Plot("Checks answered without the cluster", rate("degraded_checks_total"), "reqps")
