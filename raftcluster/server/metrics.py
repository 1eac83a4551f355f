"""One node's metrics as plain values, which a node without `prometheus_client` can send to its workers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Any, Literal

from raftcluster.extension import Histogram
from raftcluster.node.alarms.health import NodeHealth
from raftcluster.node.node import CoreNode
from raftcluster.server.web.readiness import obstacle
from raftcluster.status import NodeStatus, has_leader

Sample = tuple[str, dict[str, str], float]
"""The name, labels and value of one series."""
Family = tuple[str, str, str, list[Sample]]
"""The name, help text, type and samples of a metric. Workers of other releases rely on this format."""


def read_metrics(node: CoreNode, status: NodeStatus) -> list[Family]:
    """Return the node's metrics. May be called from any thread except the tick thread."""
    return list(_Scrape(node, status).collect())


class _Scrape:
    def __init__(self, node: CoreNode, status: NodeStatus) -> None:
        self._node = node
        self._status = status
        self._labels = {"cluster": status["cluster"], "node": status["name"]}

    def collect(self) -> Iterator[Family]:
        yield from self._of_node()
        yield from self._of_members()
        yield from self._of_components()

    def _of_node(self) -> Iterator[Family]:
        status = self._status
        metric = self._metric
        disk = self._node.disk.space
        product = {row["product"]: 1 for row in status["members"] if row["id"] == status["id"]}
        health = NodeHealth.from_status(status)
        alarms = {(each.code, each.subject, each.level): 1 for each in health.alarms}
        days = status.get("certificate_days")
        yield metric("build_info", "The program that runs the node.", product, "product")
        yield metric("health", "The result of raftcluster health: 0 ok, 1 warning, 2 critical.", health.exit_code)
        yield metric("alarm", "1 for each current alarm of the cluster.", alarms, "alarm", "subject", "level")
        yield metric("ready", "1 if /ready succeeds.", not obstacle(status))
        yield metric("has_leader", "1 if the node is the leader or is linked to it.", has_leader(status))
        yield metric("is_leader", "1 if the node is the leader.", status["role"] == "leader")
        yield metric("term", "The Raft term, which rises with each election.", status["term"])
        yield metric("commit_index", "The last log entry known to be committed.", status["commit_index"])
        yield metric("applied_index", "The last applied log entry.", status["applied_index"])
        yield metric("log_bytes", "The size of the Raft log entries kept in memory.", status["log_bytes"])
        yield metric("config_revision", "The revision of the configuration.", status["config_revision"])
        yield metric(
            "storage_ok",
            "0 if the disk is full, hung or has failed.",
            status["storage"] == "ok" and "storage" not in status["alarms"],
        )
        yield metric("disk_free_bytes", "Free space for the data directory.", disk.free_bytes if disk else None)
        yield metric(
            "disk_size_bytes", "The size of the data directory's file system.", disk.total_bytes if disk else None
        )
        yield metric(
            "certificate_remaining_seconds",
            "Time until the certificates expire, rounded to whole days.",
            days and days * 86_400,
        )

    def _of_members(self) -> Iterator[Family]:
        rows = self._status["members"]
        voters = self._status["voters"]
        linked = sum(row["linked"] for row in rows if row["id"] in voters)
        yield self._metric("voters", "Members that vote.", len(voters))
        yield self._metric(
            "spare_voters", "Linked voters beyond the quorum; negative without one.", linked - len(voters) // 2 - 1
        )
        observers = {row["name"]: 1 for row in rows if row["role"] == "observer"}
        yield self._metric("member_is_observer", "1 for each member that never votes.", observers, "member")

        def column(key: Literal["linked", "round_trip", "trails_by", "clock_skew"]) -> dict[str, float | None]:
            return {row["name"]: row[key] for row in rows}

        yield self._metric("member_linked", "1 if the node has a link to the member.", column("linked"), "member")
        yield self._metric(
            "member_round_trip_seconds",
            "The round-trip time of the last ping on the link.",
            column("round_trip"),
            "member",
        )
        yield self._metric(
            "member_lag_entries",
            "Log entries that the member lacks; known to the leader.",
            column("trails_by"),
            "member",
        )
        yield self._metric(
            "member_clock_skew_seconds",
            "The member's clock minus the median; known to the leader.",
            column("clock_skew"),
            "member",
        )

    def _of_components(self) -> Iterator[Family]:
        core = self._node._replication.histograms()  # noqa: SLF001 - A public name of a node would be released API.
        # An application's extension may have used one of these names before the core did, and then keeps it.
        by_name = {each.name: each for each in [*core, *self._node.extensions.metrics()]}
        for each in by_name.values():
            if isinstance(each, Histogram):
                yield self._histogram(each)
            else:
                yield self._metric(each.name, each.help, each.values, *each.labels)

    def _histogram(self, given: Histogram) -> Family:
        name = f"raftcluster_{given.name}"
        buckets = zip([*map(str, given.bounds), "+Inf"], accumulate(given.counts), strict=True)
        samples = [(f"{name}_bucket", {**self._labels, "le": bound}, float(count)) for bound, count in buckets]
        if min(given.bounds, default=0) >= 0:  # OpenMetrics forbids these two if observations can be negative.
            samples.append((f"{name}_count", self._labels, float(sum(given.counts))))
            samples.append((f"{name}_sum", self._labels, float(given.total)))
        return name, given.help, "histogram", samples

    def _metric(self, name: str, text: str, values: float | Mapping[Any, float | None] | None, *labels: str) -> Family:
        """Return a gauge or a counter. The arguments are the fields of `raftcluster.extension.Metric`."""
        name = f"raftcluster_{name}"
        series = values.items() if isinstance(values, Mapping) else [((), values)]
        samples = []
        for key, value in series:
            if value is not None:
                own_labels = dict(zip(labels, [key] if isinstance(key, str) else key, strict=True))
                samples.append((name, self._labels | own_labels, float(value)))
        kind = "counter" if name.endswith("_total") else "gauge"
        return name.removesuffix("_total"), text, kind, samples
