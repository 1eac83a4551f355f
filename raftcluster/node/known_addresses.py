"""Keeps the members' last known IP addresses in node.json, for a restart while DNS is down."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from raftcluster.errors import RaftclusterError
from raftcluster.internal.arguments import is_address
from raftcluster.storage.directory import DataDirectory
from raftcluster.transport.resolver import MemberResolver

_FIELD: Final = "known_addresses"


def stored(metadata: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the IP addresses of each host name in `metadata`, the content of node.json. Ignore malformed ones."""
    known = metadata.get(_FIELD)
    if not isinstance(known, dict):
        return {}
    return {host: addresses for host, addresses in known.items() if _is_address_list(addresses)}


def _is_address_list(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) and is_address(each) for each in value)


def save(directory: DataDirectory, resolver: MemberResolver, member_hosts: list[str]) -> None:
    """Store the addresses of `member_hosts` and of the host that this node listens on, and forget all others."""
    with suppress(RaftclusterError):  # The next call retries. Disk errors have their own alarm.
        metadata = directory.read_node()
        known = resolver.last_known([*member_hosts, metadata["listen"][0]])
        if known != stored(metadata):
            directory.update_node(**{_FIELD: known})
