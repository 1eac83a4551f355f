"""The fields of node.json that every member has, regardless of how it became a member."""

from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final

from raftcluster.internal.host import PRODUCT
from raftcluster.internal.system.launcher import SOME_APP, Launcher
from raftcluster.membership.state.records import ClusterFacts, product_name
from raftcluster.transport.ports import Address

REJOINED: Final = "rejoined"
"""Field of node.json that is present only on a member created by `rejoin`. Such a member starts from a snapshot."""
JOINED_WITH: Final = "joined_with"
"""Field of node.json with the token id and the other arguments of the `join` that created the node.

It is used to recognize a retry of a `join` or `rejoin` that has already succeeded.
"""
FORMER_BACKUP: Final = "former_backup"
"""Field of node.json with the backup that a join with `keep_data` has left, relative to the data directory."""
REPLACED_SUFFIX: Final = ".replaced.json"
"""Appended to the name of that backup for the file with `Joined.replaced`, which a repeated join returns again."""
TWO_HOSTS: Final = "two_hosts"
"""Field of node.json that is present only on the founder of a cluster that is meant to have two voters."""
LEFT: Final = "left"
"""Field of node.json after leaving a cluster with the data: the "event_id", and the other "members" by name.

Since 4.0, it also has the former "cluster_id".
"""
WAITED_FOR: Final = "waited_for"
"""Field of node.json with the event id of a dismantling in which the node has waited for the others' reports.

It is not in leave.json, because the command line of 3.0 reads that file, and refuses further fields.
"""
SUCCEEDS: Final = "succeeds"
"""Field of node.json with the id of the host's former cluster, if none of that cluster's records were lost on the way.

They were brought along by a join, or divided among the hosts, or stayed in a cluster that goes on.
"""
WANTS_FIREWALL: Final = "wants_firewall"
"""Field of node.json with the administrator's choice. The field `firewall` says whether the node has a table.

They differ for a node that listens on loopback. A directory of 1.0 does not have the choice.
"""
NO_TABLE_YET: Final[Mapping[str, Any]] = MappingProxyType({})
"""Stands for the result of the firewall's pre-installation check if the node wants a table, but needs none so far."""


def own_fields(
    name: str, listen: Address, product: str, firewall: Mapping[str, Any] | None, *, mail: bool = True
) -> dict[str, Any]:
    """Return the fields of node.json that the node knows without asking the cluster."""
    own = {"name": name, "listen": list(listen), "product": product, **mail_field(mail)}
    return {**own, **firewall_fields(firewall)}


def firewall_fields(firewall: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the fields of node.json for the result of the firewall's pre-installation check."""
    is_wanted = firewall is not None
    has_table = is_wanted and firewall is not NO_TABLE_YET
    return {WANTS_FIREWALL: is_wanted, "firewall": has_table, "before": dict(firewall or {})}


def mail_field(mail: bool) -> dict[str, bool]:
    """Return the field that marks a cluster without mail in node.json and in the hello, or `{}` if it has mail."""
    return {} if mail else {"mail": False}


def has_mail(fields: Mapping[str, Any]) -> bool:
    """Return False if `fields`, from node.json or a hello, describe a cluster that was created without mail."""
    return fields.get("mail") is not False


def cluster_fields(info: ClusterFacts, node_id: str, advertise: Address) -> dict[str, Any]:
    """Return the fields of node.json that are also in the cluster's tables."""
    cluster = {"cluster_id": info.cluster_id, "cluster": info.name, "founder": info.founder}
    return {**cluster, "realm": info.realm, "lab": info.lab, "node_id": node_id, "advertise": list(advertise)}


def stored_launcher(path: Path, node: Mapping[str, Any], *, has_app: bool = False) -> Launcher:
    """Return the launcher for the node in `path`. `node` is the content of its node.json.

    A product other than raftcluster is assumed to be an embedding application, as if `has_app` were set.
    """
    has_app = has_app or product_name(node["product"]) != product_name(PRODUCT)
    return Launcher.find(path, node["name"], app=SOME_APP if has_app else "")
