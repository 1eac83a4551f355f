"""The fields of node.json that every member has, however it has become one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from raftcluster.membership.records import ClusterFacts
from raftcluster.transport.ports import Address


def own_fields(name: str, listen: Address, product: str, firewall: Mapping[str, Any] | None) -> dict[str, Any]:
    """The part that the node knows by itself."""
    own = {"name": name, "listen": list(listen), "product": product}
    return {**own, "firewall": firewall is not None, "before": dict(firewall or {})}


def cluster_fields(facts: ClusterFacts, node_id: str, advertise: Address) -> dict[str, Any]:
    """The part that is in the cluster's tables, too."""
    cluster = {"cluster_id": facts.cluster_id, "cluster": facts.name, "founder": facts.founder}
    return {**cluster, "realm": facts.realm, "lab": facts.lab, "node_id": node_id, "advertise": list(advertise)}
