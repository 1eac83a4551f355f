"""The policy server's panel on the Grafana dashboard. Its alert rules are in rules.yml."""

from typing import Final

from raftcluster.internal.reporting.panels import latency_plot

ANSWER_TIME: Final = latency_plot("Time to answer Postfix", "policy_duration_seconds")
