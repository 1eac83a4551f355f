"""Detection of clones: hosts whose data directory is a copy of a member on another host.

A clone has the member's identity, and must never be started alongside the original. A host is considered a clone if the
member's address is not one of its own, its node has no links, and the original is visible elsewhere. The address alone
proves nothing, because members may reach each other through NAT or over another network.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from raftcluster.errors import Refusal
from raftcluster.hosts.addresses import canonical
from raftcluster.hosts.discovery.host_checks import CheckedHost
from raftcluster.hosts.installation.enrolment import MemberCommand, statuses_of
from raftcluster.hosts.remote.facts import HostFacts
from raftcluster.transport import sockets


def find_clones(
    hosts: Sequence[CheckedHost], here: HostFacts | None, commands: Mapping[str, MemberCommand], directory: str
) -> dict[str, Refusal]:
    """Return an error for each clone among `hosts`, by host name. Read-only.

    `here` holds the local host's facts. `commands` has a command runner for each host's node, by host name, and one for
    the local node.
    """
    away = [host for host in hosts if host.node is not None and not _has_members_address(host, host.node)]
    statuses = statuses_of(commands) if away else {}
    all_facts = [facts for facts in (here, *(host.facts for host in hosts)) if facts is not None]
    errors = {}
    for host in away:
        assert host.facts is not None
        assert host.node is not None
        node_id = host.node.get("node_id")
        holders = {facts.identity for facts in all_facts if facts.node and facts.node.get("node_id") == node_id}
        is_linked = any(node_id in _linked_peers(status) for status in statuses.values())
        has_links = host.name in statuses and bool(_linked_peers(statuses[host.name]))
        if not has_links and (len(holders) > 1 or is_linked):
            errors[host.name] = Refusal(
                f"{host.name} is a clone: it has the data and the identity of the member {host.node.get('name')}, "
                "which is also on another host",
                subject=host.name,
                remedy=f"on {host.name}, stop the node and delete {directory}; it can then join as a new member",
            )
    return errors


def _has_members_address(host: CheckedHost, node: Mapping[str, Any]) -> bool:
    """Return whether the advertised address of `node` belongs to `host`."""
    match node.get("advertise"):
        case [str(name), _]:
            return not set(host.candidate.addresses).isdisjoint(map(canonical, sockets.addresses(name)))
        case _:
            return False


def _linked_peers(status: Mapping[str, Any]) -> set[str]:
    return {row["id"] for row in status["members"] if row["linked"] and row["id"] != status["id"]}
