"""The policy server's panel on the Grafana dashboard. Its alert rules are in rules.yml."""

from typing import Final

from raftcluster.internal.reporting.panels import Plot, rate

_DURATIONS: Final = f"sum by (node, le) ({rate('policy_duration_seconds_bucket')})"

ANSWER_TIME: Final = Plot("Time to answer Postfix, 99th percentile", f"histogram_quantile(0.99, {_DURATIONS})", "s")
