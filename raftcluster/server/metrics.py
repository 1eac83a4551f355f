"""One node's metrics as plain values, which a node without `prometheus_client` can send to its workers."""

from collections.abc import Iterator, Mapping
from itertools import accumulate, chain
from typing import Any, Literal

from raftcluster.extension import Histogram
from raftcluster.node.alarms.health import NodeHealth
from raftcluster.node.backend import NodeBackend
from raftcluster.server.web.readiness import unready_reason
from raftcluster.status import NodeStatus, has_leader

Sample = tuple[str, dict[str, str], float]
"""The name, labels and value of one series."""
Family = tuple[str, str, str, list[Sample]]
"""The name, help text, type and samples of a metric. Workers of other releases rely on this format."""


def read_metrics(node: NodeBackend, status: NodeStatus) -> list[Family]:
    """Return the node's metrics. May be called from any thread except the tick thread."""
    node_labels = {"cluster": status["cluster"], "node": status["name"]}
    families = []
    for name, text, kind, samples in chain(_of_node(node, status), _of_members(status), _of_components(node)):
        labeled = [(series, node_labels | labels, value) for series, labels, value in samples]
        families.append((name, text, kind, labeled))
    return families


def _of_node(node: NodeBackend, status: NodeStatus) -> Iterator[Family]:
    disk = node.disk.space
    product = {row["product"]: 1 for row in status["members"] if row["id"] == status["id"]}
    health = NodeHealth.from_status(status)
    alarms = {(each.code, each.subject, each.level): 1 for each in health.alarms}
    days = status.get("certificate_days")
    yield _metric("build_info", "The program that runs the node.", product, "product")
    yield _metric("health", "The result of raftcluster health: 0 ok, 1 warning, 2 critical.", health.exit_code)
    yield _metric("alarm", "1 for each current alarm of the cluster.", alarms, "alarm", "subject", "level")
    yield _metric("ready", "1 if /ready succeeds.", not unready_reason(status))
    yield _metric("has_leader", "1 if the node is the leader or is linked to it.", has_leader(status))
    yield _metric("is_leader", "1 if the node is the leader.", status["role"] == "leader")
    yield _metric("term", "The Raft term, which rises with each election.", status["term"])
    yield _metric("commit_index", "The last log entry known to be committed.", status["commit_index"])
    yield _metric("applied_index", "The last applied log entry.", status["applied_index"])
    yield _metric("log_bytes", "The size of the Raft log entries kept in memory.", status["log_bytes"])
    yield _metric("config_revision", "The revision of the configuration.", status["config_revision"])
    yield _metric(
        "storage_ok",
        "0 if the disk is full, hung or has failed.",
        status["storage"] == "ok" and "storage" not in status["alarms"],
    )
    yield _metric("disk_free_bytes", "Free space for the data directory.", disk.free_bytes if disk else None)
    yield _metric(
        "disk_size_bytes", "The size of the data directory's file system.", disk.total_bytes if disk else None
    )
    yield _metric(
        "certificate_remaining_seconds",
        "Time until the certificates expire, rounded to whole days.",
        days and days * 86_400,
    )


def _of_members(status: NodeStatus) -> Iterator[Family]:
    rows = status["members"]
    voters = status["voters"]
    linked = sum(row["linked"] for row in rows if row["id"] in voters)
    yield _metric("voters", "Members that vote.", len(voters))
    yield _metric(
        "spare_voters", "Linked voters beyond the quorum; negative without one.", linked - len(voters) // 2 - 1
    )
    observers = {row["name"]: 1 for row in rows if row["role"] == "observer"}
    yield _metric("member_is_observer", "1 for each member that never votes.", observers, "member")

    def column(key: Literal["linked", "round_trip", "trails_by", "clock_skew"]) -> dict[str, float | None]:
        return {row["name"]: row[key] for row in rows}

    yield _metric("member_linked", "1 if the node has a link to the member.", column("linked"), "member")
    yield _metric(
        "member_round_trip_seconds",
        "The round-trip time of the last ping on the link.",
        column("round_trip"),
        "member",
    )
    yield _metric(
        "member_lag_entries",
        "Log entries that the member lacks; known to the leader.",
        column("trails_by"),
        "member",
    )
    yield _metric(
        "member_clock_skew_seconds",
        "The member's clock minus the median; known to the leader.",
        column("clock_skew"),
        "member",
    )


def _of_components(node: NodeBackend) -> Iterator[Family]:
    core = node.replication.histograms()
    for each in [*core, *node.extensions.metrics(taken=[histogram.name for histogram in core])]:
        if isinstance(each, Histogram):
            yield _histogram(each)
        else:
            yield _metric(each.name, each.help, each.values, *each.labels)


def _histogram(given: Histogram) -> Family:
    name = f"raftcluster_{given.name}"
    buckets = zip([*map(str, given.bounds), "+Inf"], accumulate(given.counts), strict=True)
    samples = [(f"{name}_bucket", {"le": bound}, float(count)) for bound, count in buckets]
    if min(given.bounds, default=0) >= 0:  # OpenMetrics forbids these two if observations can be negative.
        samples.append((f"{name}_count", {}, float(sum(given.counts))))
        samples.append((f"{name}_sum", {}, float(given.total)))
    return name, given.help, "histogram", samples


def _metric(name: str, text: str, values: float | Mapping[Any, float | None] | None, *labels: str) -> Family:
    """Return a gauge or a counter. The arguments are the fields of `raftcluster.extension.Metric`."""
    name = f"raftcluster_{name}"
    series = values.items() if isinstance(values, Mapping) else [((), values)]
    samples = []
    for key, value in series:
        if value is not None:
            own_labels = dict(zip(labels, [key] if isinstance(key, str) else key, strict=True))
            samples.append((name, own_labels, float(value)))
    kind = "counter" if name.endswith("_total") else "gauge"
    return name.removesuffix("_total"), text, kind, samples
